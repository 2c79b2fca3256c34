package state

import (
	"bytes"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

var (
	openACL      = []znode.ACL{{Permissions: znode.PermAll, Identity: znode.Anyone}}
	passwordHash = bytes.Repeat([]byte{1}, SessionHashBytes)
)

// zkSession submits the commands of one ZooKeeper connection.
type zkSession struct {
	h    *history
	id   catalog.ClientID
	next uint64
	ids  []znode.Identity
}

func (h *history) attach(id catalog.ClientID, ids ...znode.Identity) *zkSession {
	h.t.Helper()
	res := h.must(AttachSession{ID: id, PasswordHash: passwordHash, TTL: 10_000})
	return &zkSession{h: h, id: res.Client, next: res.NextSequence, ids: ids}
}

// The "at" method applies a command under the given sequence number. It does not acknowledge any
// results.
func (s *zkSession) at(sequence uint64, cmd catalog.Command) (catalog.Result, *catalog.Event) {
	s.h.t.Helper()
	before := s.h.env
	defer func() { s.h.env = before }()
	s.h.env.Client = s.id
	s.h.env.Sequence = sequence
	s.h.env.Actor = ZooKeeperActor
	return s.h.try(cmd)
}

func (s *zkSession) try(cmd catalog.Command) (catalog.Result, *catalog.Event) {
	s.h.t.Helper()
	s.next++
	return s.at(s.next-1, cmd)
}

// write applies the operations and returns the error code of the failed operation, or 0 on success.
func (s *zkSession) write(ops ...znode.Op) znode.Code {
	s.h.t.Helper()
	res, _ := s.try(WriteZnodes{Identities: s.ids, Ops: ops})
	if res.Rejection.Code != catalog.Done {
		s.h.t.Fatalf("WriteZnodes: %v", res.Err())
	}
	return res.Znodes[0].Code
}

func (s *zkSession) must(ops ...znode.Op) {
	s.h.t.Helper()
	if code := s.write(ops...); code != 0 {
		s.h.t.Fatalf("WriteZnodes failed with code %d", code)
	}
}

func createOp(path string, mode znode.CreateMode, acl ...znode.ACL) znode.Op {
	if acl == nil {
		acl = openACL
	}
	return znode.Op{Type: znode.Create, Path: path, Mode: mode, ACL: acl}
}

func deleteOp(path string) znode.Op {
	return znode.Op{Type: znode.Delete, Path: path, Version: znode.AnyVersion}
}

func setOp(path string, size int) znode.Op {
	return znode.Op{Type: znode.SetData, Path: path, Data: make([]byte, size), Version: znode.AnyVersion}
}

// wantZnodes compares the paths of all znodes except the system znodes.
func (h *history) wantZnodes(want ...string) {
	h.t.Helper()
	var got []string
	for z := range h.last.Znodes() {
		if !znode.IsSystem(z.Path) {
			got = append(got, z.Path)
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		h.t.Errorf("znodes = %q, want %q", got, want)
	}
}

func TestWriteZnodes_ErrorCodes(t *testing.T) {
	ann := znode.Identity{Scheme: znode.SchemeDigest, ID: "ann:secret"}
	h := newHistory(t)
	s := h.attach(0, znode.Identity{Scheme: znode.SchemeIP, ID: "10.1.2.3"})
	s.must(
		createOp("/a", znode.ModePersistent),
		createOp("/a/e", znode.ModeEphemeral),
		createOp("/ann", znode.ModePersistent, znode.ACL{Permissions: znode.PermAll, Identity: ann}),
		createOp("/near", znode.ModePersistent,
			znode.ACL{Permissions: znode.PermWrite, Identity: znode.Identity{Scheme: znode.SchemeIP, ID: "10.1.0.0/16"}}),
		createOp("/far", znode.ModePersistent,
			znode.ACL{Permissions: znode.PermWrite, Identity: znode.Identity{Scheme: znode.SchemeIP, ID: "10.2.0.0/16"}}),
	)
	withACL := func(scheme, id string) znode.Op {
		return createOp("/x", znode.ModePersistent,
			znode.ACL{Permissions: znode.PermRead, Identity: znode.Identity{Scheme: scheme, ID: id}})
	}

	for name, c := range map[string]struct {
		op   znode.Op
		want znode.Code
	}{
		"existing":            {createOp("/a", znode.ModePersistent), znode.NodeExists},
		"root":                {createOp("/", znode.ModePersistent), znode.NodeExists},
		"no parent":           {createOp("/b/c", znode.ModePersistent), znode.NoNode},
		"ephemeral parent":    {createOp("/a/e/c", znode.ModePersistent), znode.NoChildrenForEphemerals},
		"relative":            {createOp("a", znode.ModePersistent), znode.BadArguments},
		"empty path":          {createOp("", znode.ModePersistent), znode.BadArguments},
		"trailing slash":      {createOp("/a/", znode.ModePersistent), znode.BadArguments},
		"double slash":        {createOp("//b", znode.ModePersistent), znode.BadArguments},
		"dot":                 {createOp("/a/..", znode.ModePersistent), znode.BadArguments},
		"control character":   {createOp("/a\x01", znode.ModePersistent), znode.BadArguments},
		"surrogate pair":      {createOp("/\U0001F600", znode.ModePersistent), znode.BadArguments},
		"long path":           {createOp("/"+strings.Repeat("x", znode.MaxPathBytes), znode.ModePersistent), znode.BadArguments},
		"unknown mode":        {createOp("/x", 7), znode.BadArguments},
		"TTL mode, no TTL":    {createOp("/x", znode.ModeTTL), znode.BadArguments},
		"TTL, no TTL mode":    {znode.Op{Type: znode.Create, Path: "/x", ACL: openACL, TTL: 1}, znode.BadArguments},
		"no ACL":              {znode.Op{Type: znode.Create, Path: "/x"}, znode.InvalidACL},
		"unknown scheme":      {withACL("custom", "ann"), znode.InvalidACL},
		"superuser":           {withACL("super", ""), znode.InvalidACL},
		"two realms":          {withACL("sasl", "a@b@c"), znode.InvalidACL},
		"auth, no identity":   {withACL(znode.SchemeAuth, ""), znode.InvalidACL},
		"digest, no hash":     {withACL(znode.SchemeDigest, "ann"), znode.InvalidACL},
		"invalid address":     {withACL(znode.SchemeIP, "10.0.0.0/33"), znode.InvalidACL},
		"create denied":       {createOp("/ann/x", znode.ModePersistent), znode.NoAuth},
		"delete denied":       {deleteOp("/ann/missing"), znode.NoAuth},
		"address denied":      {setOp("/far", 1), znode.NoAuth},
		"address allowed":     {setOp("/near", 1), 0},
		"check denied":        {znode.Op{Type: znode.Check, Path: "/near", Version: znode.AnyVersion}, znode.NoAuth},
		"set ACL denied":      {znode.Op{Type: znode.SetACL, Path: "/near", ACL: openACL}, znode.NoAuth},
		"ACL version":         {znode.Op{Type: znode.SetACL, Path: "/a", ACL: openACL, Version: 1}, znode.BadVersion},
		"data version":        {znode.Op{Type: znode.SetData, Path: "/a", Version: 1}, znode.BadVersion},
		"delete version":      {znode.Op{Type: znode.Delete, Path: "/a", Version: 1}, znode.BadVersion},
		"delete with a child": {deleteOp("/a"), znode.NotEmpty},
		"delete system znode": {deleteOp("/zookeeper/config"), znode.BadArguments},
		"large data":          {setOp("/a", znode.MaxDataBytes+1), znode.BadArguments},
		"unknown operation":   {znode.Op{Path: "/a"}, znode.BadArguments},
	} {
		if got := s.write(c.op); got != c.want {
			t.Errorf("%s: code = %d, want %d", name, got, c.want)
		}
	}

	h.wantZnodes("/a", "/a/e", "/ann", "/far", "/near")
	h.mustReject(catalog.ErrInvalidArgument, WriteZnodes{Ops: []znode.Op{deleteOp("/far")}}, "ZooKeeper session")
}

// The sequence suffix counts only creations. The child version also counts deletions.
func TestWriteZnodes_SequenceAndChildVersion(t *testing.T) {
	h := newHistory(t)
	s := h.attach(0)
	s.must(createOp("/q", znode.ModePersistent), createOp("/q/plain", znode.ModePersistent),
		createOp("/q/n-", znode.ModeSequential))
	s.must(deleteOp("/q/plain"), createOp("/q/", znode.ModeEphemeralSequential))
	h.wantZnodes("/q", "/q/0000000002", "/q/n-0000000001")
	q, _ := h.last.Znode("/q")
	zxid := h.last.Zxid()
	want := znode.Stat{
		Czxid: zxid - 1, Mzxid: zxid - 1, Pzxid: zxid, CreateTime: 1_000, UpdateTime: 1_000, ChildVersion: 4, Children: 2,
	}

	if diff := cmp.Diff(want, q.Stat()); diff != "" {
		t.Errorf("Stat (-want +got):\n%s", diff)
	}
}

// Random multi-operation writes preserve the invariants. A write that fails changes nothing. The
// children that ZnodeChildren lists match a full scan.
func TestWriteZnodes_Random(t *testing.T) {
	testkit.Slow(t)
	name := rapid.SampledFrom([]string{"/a", "/a-", "/a0", "/b"})
	op := rapid.Custom(func(t *rapid.T) znode.Op {
		path := strings.Join(rapid.SliceOfN(name, 1, 3).Draw(t, "path"), "")
		create := createOp(path, znode.CreateMode(rapid.Int32Range(0, 6).Draw(t, "mode")))
		if create.Mode >= znode.ModeTTL {
			create.TTL = 5
		}
		choices := []znode.Op{create, createOp(path, znode.ModeContainer), deleteOp(path), setOp(path, 3)}
		return rapid.SampledFrom(choices).Draw(t, "op")
	})

	rapid.Check(t, func(rt *rapid.T) {
		h := newHistory(t)
		s := h.attach(0)
		for _, ops := range rapid.SliceOfN(rapid.SliceOfN(op, 1, 3), 20, 40).Draw(rt, "multis") {
			before := slices.Collect(h.last.Znodes())
			res, event := s.try(WriteZnodes{Ops: ops})
			if res.FailedOp != 0 && (event != nil || !slices.Equal(before, slices.Collect(h.last.Znodes()))) {
				rt.Fatalf("operation %d failed, but the write changed the state", res.FailedOp)
			}
			h.env.Wall++
			h.must(ExpireZnodes{ContainerRetention: 5})
		}

		for z := range h.last.Znodes() {
			descendants := -1
			for other := range h.last.Znodes() {
				if other == z || strings.HasPrefix(other.Path, strings.TrimSuffix(z.Path, "/")+"/") {
					descendants++
				}
			}
			children := slices.Collect(h.last.ZnodeChildren(z.Path, ""))
			if got := h.last.ZnodeDescendants(z); got != descendants || len(children) != int(z.Children) {
				rt.Fatalf("%s lists %d children and %d descendants, want %d and %d", z.Path, len(children), got,
					z.Children, descendants)
			}
		}
		h.must(syscmd.UnregisterClient{ID: s.id})
	})
}

func TestWriteZnodes_Quota(t *testing.T) {
	h := newHistory(t)
	s := h.attach(0)
	s.must(createOp("/a", znode.ModePersistent), setOp("/a", 1000))
	h.must(catalog.SetLimits{Limits: catalog.Limits{ZnodeBytes: uint64(h.last.Usage().Data + 300)}})
	for _, ops := range [][]znode.Op{
		{setOp("/a", 1301)}, {createOp("/b", znode.ModePersistent), createOp("/c", znode.ModePersistent)},
	} {
		if code := s.write(ops...); code != znode.QuotaExceeded {
			t.Errorf("code = %d, want ZnodeQuotaExceeded", code)
		}
	}
	s.must(setOp("/a", 0), createOp("/b", znode.ModePersistent), createOp("/c", znode.ModePersistent))
}

func TestWriteZnodesPart_ExecutesOnlyCompleteWrites(t *testing.T) {
	h := newHistory(t)
	s := h.attach(0)
	ops := []znode.Op{createOp("/a", znode.ModePersistent), setOp("/a", 2*znodePartBytes.Get())}
	parts, err := WriteZnodes{Ops: ops}.Split()
	if err != nil || len(parts) != 3 {
		t.Fatalf("Split returned %d parts and error %v, want 3 parts", len(parts), err)
	}

	s.try(parts[0])
	if res, _ := s.try(parts[2]); res.Rejection.Code == catalog.Done {
		t.Error("a write with a missing part was accepted")
	}

	s.try(parts[0])
	s.try(parts[1])
	s = h.attach(s.id)
	if res, _ := s.try(parts[2]); res.Rejection.Code == catalog.Done {
		t.Error("a write was completed with the parts of the previous connection")
	}

	h.wantZnodes()
	for _, part := range parts {
		s.try(part)
	}

	h.wantZnodes("/a")
	if used := h.last.Usage().Clients; used > 4096 {
		t.Errorf("client records use %d bytes after the write, want the parts to be released", used)
	}
}

func TestExpireZnodes(t *testing.T) {
	h := newHistory(t)
	s := h.attach(0)
	for _, path := range []string{"/ttl", "/ttl-parent", "/ttl-updated"} {
		op := createOp(path, znode.ModeTTL)
		op.TTL = 100
		s.must(op)
	}

	s.must(createOp("/ttl-parent/child", znode.ModePersistent), createOp("/unused", znode.ModeContainer))
	for _, path := range []string{"/emptied", "/refilled"} {
		s.must(createOp(path, znode.ModeContainer), createOp(path+"/child", znode.ModePersistent), deleteOp(path+"/child"))
	}

	s.must(createOp("/refilled/child", znode.ModePersistent))
	h.env.Wall += 99
	h.mustNotChange(ExpireZnodes{ContainerRetention: 100})
	s.must(setOp("/ttl-updated", 1))
	h.env.Wall++
	h.must(ExpireZnodes{ContainerRetention: 100})
	h.wantZnodes("/refilled", "/refilled/child", "/ttl-parent", "/ttl-parent/child", "/ttl-updated", "/unused")
	h.env.Wall += 2 * MaxClockStep // a clock jump suspends deletion
	if res := h.must(ExpireZnodes{}); res.Changed {
		t.Error("a znode expired right after a clock jump")
	}
}

// Adding a child must not hash the parent's data again. Otherwise, one multi-operation write could
// stall every node.
func BenchmarkWriteZnodes_LargeParent(b *testing.B) {
	for _, size := range []int{0, znode.MaxDataBytes} {
		b.Run(fmt.Sprint(size), func(b *testing.B) {
			h := newHistory(b)
			s := h.attach(0)
			s.must(createOp("/a", znode.ModePersistent), setOp("/a", size))
			write := WriteZnodes{Ops: []znode.Op{createOp("/a/", znode.ModeSequential)}}
			for b.Loop() {
				h.rev++
				s.next++
				h.tx.Apply(h.rev, Envelope{Client: s.id, Sequence: s.next - 1, Ack: s.next - 2, Actor: ZooKeeperActor}, write)
			}
		})
	}
}

func TestWriteZnodes_Boundaries(t *testing.T) {
	withTTL := func(ttl int64) znode.Op {
		op := createOp("/ttl", znode.ModeSequentialTTL)
		op.TTL = ttl
		return op
	}
	readers := func(n int) []znode.ACL {
		return numbered(n, func(name string) znode.ACL {
			return znode.ACL{Permissions: znode.PermRead, Identity: znode.Identity{Scheme: znode.SchemeDigest, ID: name + ":h"}}
		})
	}
	sequential := func(acl ...znode.ACL) znode.Op { return createOp("/s", znode.ModeSequential, acl...) }
	own := znode.ACL{Permissions: znode.PermAll, Identity: znode.Identity{Scheme: znode.SchemeAuth}}
	digest := func(id string) znode.Identity { return znode.Identity{Scheme: znode.SchemeDigest, ID: id} }

	session := newHistory(t).attach(0, digest("a:h"), digest("b:h"))
	for i, c := range []struct {
		op   znode.Op
		want znode.Code
	}{
		{withTTL(znode.MaxTTL), 0},
		{withTTL(znode.MaxTTL + 1), znode.BadArguments},
		{createOp("/a", znode.ModePersistent-1), znode.BadArguments},
		{createOp("/a\x00/b", znode.ModePersistent), znode.BadArguments},
		{deleteOp("a"), znode.BadArguments},
		{setOp("/", znode.MaxDataBytes), 0},
		{setOp("/", znode.MaxDataBytes+1), znode.BadArguments},
		{sequential(openACL[0], openACL[0]), 0},
		{sequential(readers(znode.MaxACL)...), 0},
		{sequential(append(readers(znode.MaxACL), readers(1)...)...), znode.InvalidACL},
		{sequential(append(readers(znode.MaxACL-1), own)...), znode.InvalidACL},
	} {
		if got := session.write(c.op); got != c.want {
			t.Errorf("case %d: code = %d, want %d", i, got, c.want)
		}
	}
}

func packedSample() WriteZnodes {
	a := []znode.ACL{
		{Permissions: znode.PermAll, Identity: znode.Anyone},
	}
	b := []znode.ACL{
		{Permissions: znode.PermRead, Identity: znode.Identity{Scheme: znode.SchemeIP, ID: "::1"}},
	}

	return WriteZnodes{Identities: []znode.Identity{{Scheme: znode.SchemeDigest, ID: "u:x"}}, Ops: []znode.Op{
		{Type: znode.Create, Path: "/é", Data: []byte{0xff}, ACL: a, Mode: znode.ModeTTL, TTL: 1 << 40},
		{Type: znode.Delete, Path: "/é", Version: znode.AnyVersion},
		{Type: znode.Create, NullData: true, ACL: a},
		{Type: znode.SetACL, NullData: true, ACL: b, Version: 7},
		{Type: znode.Create, ACL: a, Mode: -1},
	}}
}

func TestWriteZnodes_PackKeepsEveryField(t *testing.T) {
	if n := reflect.TypeFor[znode.Op]().NumField(); n != 8 {
		t.Errorf("ZnodeOp has %d fields, but pack knows 8", n)
	}

	want := packedSample()
	data, err := want.pack()
	var got WriteZnodes
	if err != nil || !got.unpack(data) || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v and the error %v, want %+v", got, err, want)
	}

	for n := range data {
		if new(WriteZnodes).unpack(data[:n]) {
			t.Errorf("the first %d of %d bytes are valid", n, len(data))
		}
	}

	if _, err := (WriteZnodes{Ops: []znode.Op{{Path: "/\xff"}}}).Split(); err == nil {
		t.Error("a path that is not UTF-8 was packed")
	}
}

// A command that cannot be encoded would create rows that no snapshot can hold.
func FuzzWriteZnodes_Unpack(f *testing.F) {
	data, _ := new(packedSample()).pack()
	f.Add(data)
	f.Fuzz(func(t *testing.T, data []byte) {
		if c := new(WriteZnodes); c.unpack(data) {
			if _, err := codec.Marshal(c); err != nil {
				t.Error(err)
			}
		}
	})
}

func TestWriteZnodes_RejectsInvalidCommand(t *testing.T) {
	h := newHistory(t)
	h.mustReject(catalog.ErrInvalidArgument, WriteZnodes{})
	h.mustReject(catalog.ErrInvalidArgument, WriteZnodesPart{})

	session := h.attach(0)
	cases := []struct {
		cmd  catalog.Command
		want catalog.Code
	}{
		{WriteZnodes{Identities: make([]znode.Identity, znode.MaxIdentities)}, catalog.Done},
		{WriteZnodes{Identities: make([]znode.Identity, znode.MaxIdentities+1)}, catalog.ErrTooLarge},
		{WriteZnodes{Ops: make([]znode.Op, znode.MaxOps)}, catalog.Done},
		{WriteZnodes{Ops: make([]znode.Op, znode.MaxOps+1)}, catalog.ErrTooLarge},
		{WriteZnodesPart{Reserve: maxReserve}, catalog.Done},
		{WriteZnodesPart{Reserve: maxReserve + 1}, catalog.ErrTooLarge},
		{WriteZnodesPart{Reserve: 1, Data: []byte("more")}, catalog.ErrTooLarge},
		{WriteZnodesPart{Reserve: 1000, Data: []byte("garbage"), Last: true}, catalog.ErrCorruptMessage},
	}
	for i, c := range cases {
		if res, _ := session.try(c.cmd); res.Rejection.Code != c.want {
			t.Errorf("case %d: %s = %v, want %v", i, c.cmd.Kind(), res.Err(), c.want)
		}
	}
}

// Events keep a replaced row in memory, except for what the new row shares with it.
func TestWriteZnodes_SharedDataIsNotReplaced(t *testing.T) {
	const size = 100_000
	h := newHistory(t)
	session := h.attach(0)
	session.must(createOp("/a", znode.ModePersistent), setOp("/a", size))
	env := Envelope{Client: session.id, Sequence: session.next, Actor: ZooKeeperActor}

	for isShared, op := range map[bool]znode.Op{true: createOp("/a/child", 0), false: setOp("/a", size)} {
		tx := h.last.Begin()
		tx.Apply(h.rev+1, env, WriteZnodes{Ops: []znode.Op{op}})
		wantEqual(t, "data counts as replaced", tx.Replaced() > size, !isShared)
		wantEqual(t, "data counts as work", tx.Work() > size, !isShared)
	}
}
