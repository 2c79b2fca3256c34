package state

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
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

func TestZooKeeperSession_ExecutesInOrderOnce(t *testing.T) {
	h := newHistory(t)
	s := h.attach(0)
	create := func(name string) catalog.Command {
		return WriteZnodes{Ops: []znode.Op{createOp(name, znode.ModeSequential)}}
	}
	if res, _ := s.at(2, create("/b")); res.Rejection.Code != catalog.ErrBusy {
		t.Errorf("sequence 2 before sequence 1: error = %v, want BUSY", res.Err())
	}

	for range 2 {
		s.at(1, create("/a"))
		s.at(2, create("/b"))
	}

	resumed := h.attach(s.id)
	for _, sequence := range []uint64{3, 2 + syscmd.ClientWindow} {
		if res, _ := s.at(sequence, create("/late")); res.Rejection.Code != catalog.ErrAlreadyAcknowledged {
			t.Errorf("sequence %d of the previous connection: error = %v, want ALREADY_ACKNOWLEDGED", sequence, res.Err())
		}
	}

	resumed.try(create("/c"))
	h.wantZnodes("/a0000000000", "/b0000000001", "/c0000000002")
}

// An API client that used the session's next sequence number would make the listener skip a write.
func TestZooKeeperSession_RejectsAPIClient(t *testing.T) {
	h := newHistory(t)
	s := h.attach(0)
	h.env.Client = s.id
	h.env.Sequence = s.next
	h.mustReject(catalog.ErrInvalidArgument, catalog.PutKV{Key: "k"}, "is a ZooKeeper session")
	h.env.Client = 0
	h.env.Sequence = 0
	s.must(createOp("/a", znode.ModePersistent))
	h.wantZnodes("/a")
}

func TestAttachSession_RequiresPassword(t *testing.T) {
	h := newHistory(t)
	other := bytes.Repeat([]byte{2}, SessionHashBytes)
	h.mustReject(catalog.ErrSessionExpired, AttachSession{ID: h.attach(0).id, PasswordHash: other, TTL: 1000})
	h.mustReject(catalog.ErrSessionExpired, AttachSession{ID: h.client(), PasswordHash: other, TTL: 1000})
	h.mustReject(catalog.ErrInvalidArgument, AttachSession{ID: h.client(), TTL: 1000}, "password hash")
	h.mustReject(
		catalog.ErrInvalidArgument,
		catalog.Grant{
			Principal:  ZooKeeperActor,
			Permission: catalog.Permission{Role: catalog.Operator, Database: catalog.AllDatabases},
		},
		"reserved",
	)
}

// An evicted session would lose its ephemeral znodes while its node still holds a lease for it.
func TestZooKeeperSession_IsNeverEvicted(t *testing.T) {
	h := newHistory(t)
	s := h.attach(0)
	for range MaxClients + 1 {
		h.rev++
		h.tx.Apply(h.rev, h.env, syscmd.RegisterClient{})
	}
	h.last = h.tx.Publish()
	s.must(createOp("/a", znode.ModeEphemeral))
}

func TestZooKeeperSession_ExpiryDeletesEphemerals(t *testing.T) {
	h := newHistory(t)
	s := h.attach(0)
	s.must(createOp("/a", znode.ModePersistent), createOp("/a/e", znode.ModeEphemeral))
	h.env.Lease = 10_000
	_, event := h.try(ExpireClients{Clients: h.last.ExpiredClients(h.env.Lease, 10)})
	want := []znode.Event{
		{
			Type:    znode.SessionDetached,
			Session: uint64(s.id),
		},
		{Type: znode.Deleted, Path: "/a/e", Zxid: h.last.Zxid()},
		{Type: znode.ChildrenChanged, Path: "/a", Zxid: h.last.Zxid()},
	}

	if diff := cmp.Diff(want, event.Znodes); diff != "" || len(event.Changes) > 0 {
		t.Errorf("the event has %d changes, want 0; its znode events (-want +got):\n%s", len(event.Changes), diff)
	}
	h.wantZnodes("/a")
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

func TestClient_NewIDSkipsImportedSessions(t *testing.T) {
	h := newHistory(t)
	h.must(syscmd.MirrorZnodes{Step: znode.StepClaim})
	h.must(h.mirror(znode.StepWrite, syscmd.MirrorZnodes{
		Sessions: []znode.ImportedSession{{ID: 1, TTL: 5000, PasswordHash: passwordHash}},
		Znodes:   []syscmd.ImportedZnode{importedZnode("/orphan", func(z *syscmd.ImportedZnode) { z.Owner = 2 })},
	}))
	wantEqual(t, "client ID", h.client(), 3)
}
