package catalog

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"
)

var (
	openACL      = []ZnodeACL{{ZnodeAll, Anyone}}
	passwordHash = bytes.Repeat([]byte{1}, SessionHashBytes)
)

// zkSession submits the commands of one ZooKeeper connection.
type zkSession struct {
	h    *history
	id   ClientID
	next uint64
	ids  []ZnodeIdentity
}

func (h *history) attach(id ClientID, ids ...ZnodeIdentity) *zkSession {
	h.t.Helper()
	res := h.must(AttachSession{ID: id, PasswordHash: passwordHash, TTL: 10_000})
	return &zkSession{h: h, id: ClientID(res.IDs[0].First), next: res.Version, ids: ids}
}

// The "at" method applies a command under the given sequence number. It does not acknowledge any
// results.
func (s *zkSession) at(sequence uint64, cmd Command) (Result, *Event) {
	s.h.t.Helper()
	before := s.h.env
	defer func() { s.h.env = before }()
	s.h.env.Client, s.h.env.Sequence, s.h.env.Actor = s.id, sequence, ZooKeeperActor
	return s.h.try(cmd)
}

func (s *zkSession) try(cmd Command) (Result, *Event) {
	s.h.t.Helper()
	s.next++
	return s.at(s.next-1, cmd)
}

// write applies the operations and returns the error code of the failed operation, or 0 on success.
func (s *zkSession) write(ops ...ZnodeOp) ZnodeCode {
	s.h.t.Helper()
	res, _ := s.try(WriteZnodes{Identities: s.ids, Ops: ops})
	if res.Code != Done {
		s.h.t.Fatalf("WriteZnodes: %v", res.Err())
	}
	return res.Znodes[0].Code
}

func (s *zkSession) must(ops ...ZnodeOp) {
	s.h.t.Helper()
	if code := s.write(ops...); code != 0 {
		s.h.t.Fatalf("WriteZnodes failed with code %d", code)
	}
}

func createOp(path string, mode CreateMode, acl ...ZnodeACL) ZnodeOp {
	if acl == nil {
		acl = openACL
	}
	return ZnodeOp{Type: CreateZnode, Path: path, Mode: mode, ACL: acl}
}

func deleteOp(path string) ZnodeOp {
	return ZnodeOp{Type: DeleteZnode, Path: path, Version: AnyVersion}
}

func setOp(path string, size int) ZnodeOp {
	return ZnodeOp{Type: SetZnodeData, Path: path, Data: make([]byte, size), Version: AnyVersion}
}

// wantZnodes compares the paths of all znodes except the system znodes.
func (h *history) wantZnodes(want ...string) {
	h.t.Helper()
	var got []string
	for z := range h.last.Znodes() {
		if !IsSystemZnode(z.Path) {
			got = append(got, z.Path)
		}
	}
	if slices.Sort(got); !slices.Equal(got, want) {
		h.t.Errorf("znodes = %q, want %q", got, want)
	}
}

func TestWriteZnodes_ErrorCodes(t *testing.T) {
	ann := ZnodeIdentity{SchemeDigest, "ann:secret"}
	h := newHistory(t)
	s := h.attach(0, ZnodeIdentity{SchemeIP, "10.1.2.3"})
	s.must(createOp("/a", ModePersistent), createOp("/a/e", ModeEphemeral),
		createOp("/ann", ModePersistent, ZnodeACL{ZnodeAll, ann}),
		createOp("/near", ModePersistent, ZnodeACL{ZnodeWrite, ZnodeIdentity{SchemeIP, "10.1.0.0/16"}}),
		createOp("/far", ModePersistent, ZnodeACL{ZnodeWrite, ZnodeIdentity{SchemeIP, "10.2.0.0/16"}}))
	withACL := func(scheme, id string) ZnodeOp {
		return createOp("/x", ModePersistent, ZnodeACL{ZnodeRead, ZnodeIdentity{scheme, id}})
	}
	for name, c := range map[string]struct {
		op   ZnodeOp
		want ZnodeCode
	}{
		"existing":            {createOp("/a", ModePersistent), ZnodeNodeExists},
		"root":                {createOp("/", ModePersistent), ZnodeNodeExists},
		"no parent":           {createOp("/b/c", ModePersistent), ZnodeNoNode},
		"ephemeral parent":    {createOp("/a/e/c", ModePersistent), ZnodeNoChildrenForEphemerals},
		"relative":            {createOp("a", ModePersistent), ZnodeBadArguments},
		"empty path":          {createOp("", ModePersistent), ZnodeBadArguments},
		"trailing slash":      {createOp("/a/", ModePersistent), ZnodeBadArguments},
		"double slash":        {createOp("//b", ModePersistent), ZnodeBadArguments},
		"dot":                 {createOp("/a/..", ModePersistent), ZnodeBadArguments},
		"control character":   {createOp("/a\x01", ModePersistent), ZnodeBadArguments},
		"surrogate pair":      {createOp("/\U0001F600", ModePersistent), ZnodeBadArguments},
		"long path":           {createOp("/"+strings.Repeat("x", MaxZnodePathBytes), ModePersistent), ZnodeBadArguments},
		"unknown mode":        {createOp("/x", 7), ZnodeBadArguments},
		"TTL mode, no TTL":    {createOp("/x", ModeTTL), ZnodeBadArguments},
		"TTL, no TTL mode":    {ZnodeOp{Type: CreateZnode, Path: "/x", ACL: openACL, TTL: 1}, ZnodeBadArguments},
		"no ACL":              {ZnodeOp{Type: CreateZnode, Path: "/x"}, ZnodeInvalidACL},
		"unknown scheme":      {withACL("sasl", "ann"), ZnodeInvalidACL},
		"auth, no identity":   {withACL(SchemeAuth, ""), ZnodeInvalidACL},
		"digest, no hash":     {withACL(SchemeDigest, "ann"), ZnodeInvalidACL},
		"invalid address":     {withACL(SchemeIP, "10.0.0.0/33"), ZnodeInvalidACL},
		"create denied":       {createOp("/ann/x", ModePersistent), ZnodeNoAuth},
		"delete denied":       {deleteOp("/ann/missing"), ZnodeNoAuth},
		"address denied":      {setOp("/far", 1), ZnodeNoAuth},
		"address allowed":     {setOp("/near", 1), 0},
		"check denied":        {ZnodeOp{Type: CheckZnode, Path: "/near", Version: AnyVersion}, ZnodeNoAuth},
		"set ACL denied":      {ZnodeOp{Type: SetZnodeACL, Path: "/near", ACL: openACL}, ZnodeNoAuth},
		"ACL version":         {ZnodeOp{Type: SetZnodeACL, Path: "/a", ACL: openACL, Version: 1}, ZnodeBadVersion},
		"data version":        {ZnodeOp{Type: SetZnodeData, Path: "/a", Version: 1}, ZnodeBadVersion},
		"delete version":      {ZnodeOp{Type: DeleteZnode, Path: "/a", Version: 1}, ZnodeBadVersion},
		"delete with a child": {deleteOp("/a"), ZnodeNotEmpty},
		"delete system znode": {deleteOp("/zookeeper/config"), ZnodeBadArguments},
		"large data":          {setOp("/a", MaxZnodeDataBytes+1), ZnodeBadArguments},
		"unknown operation":   {ZnodeOp{Path: "/a"}, ZnodeBadArguments},
	} {
		if got := s.write(c.op); got != c.want {
			t.Errorf("%s: code = %d, want %d", name, got, c.want)
		}
	}
	h.wantZnodes("/a", "/a/e", "/ann", "/far", "/near")
	h.mustReject(ErrInvalidArgument, WriteZnodes{Ops: []ZnodeOp{deleteOp("/far")}}, "ZooKeeper session")
}

// The sequence suffix counts only creations. The child version also counts deletions.
func TestWriteZnodes_SequenceAndChildVersion(t *testing.T) {
	h := newHistory(t)
	s := h.attach(0)
	s.must(createOp("/q", ModePersistent), createOp("/q/plain", ModePersistent), createOp("/q/n-", ModeSequential))
	s.must(deleteOp("/q/plain"), createOp("/q/", ModeEphemeralSequential))
	h.wantZnodes("/q", "/q/0000000002", "/q/n-0000000001")
	q, _ := h.last.Znode("/q")
	zxid := h.last.Zxid()
	want := ZnodeStat{
		Czxid: zxid - 1, Mzxid: zxid - 1, Pzxid: zxid, CreateTime: 1_000, UpdateTime: 1_000, ChildVersion: 4, Children: 2,
	}
	if diff := cmp.Diff(want, q.Stat()); diff != "" {
		t.Errorf("Stat (-want +got):\n%s", diff)
	}
}

// Random multi-operation writes preserve the invariants. A write that fails changes nothing. The
// children that ZnodeChildren lists match a full scan.
func TestWriteZnodes_Random(t *testing.T) {
	name := rapid.SampledFrom([]string{"/a", "/a-", "/a0", "/b"})
	op := rapid.Custom(func(t *rapid.T) ZnodeOp {
		path := strings.Join(rapid.SliceOfN(name, 1, 3).Draw(t, "path"), "")
		create := createOp(path, CreateMode(rapid.Int32Range(0, 6).Draw(t, "mode")))
		if create.Mode >= ModeTTL {
			create.TTL = 5
		}
		return rapid.SampledFrom([]ZnodeOp{create, createOp(path, ModeContainer), deleteOp(path), setOp(path, 3)}).Draw(t,
			"op")
	})
	rapid.Check(t, func(rt *rapid.T) {
		h := newHistory(t)
		s := h.attach(0)
		for _, ops := range rapid.SliceOfN(rapid.SliceOfN(op, 1, 3), 20, 40).Draw(rt, "multis") {
			before := slices.Collect(h.last.Znodes())
			res, event := s.try(WriteZnodes{Ops: ops})
			if res.Row != 0 && (event != nil || !slices.Equal(before, slices.Collect(h.last.Znodes()))) {
				rt.Fatalf("operation %d failed, but the write changed the state", res.Row)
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
		h.must(UnregisterClient{ID: s.id})
	})
}

func TestWriteZnodes_Quota(t *testing.T) {
	h := newHistory(t)
	s := h.attach(0)
	s.must(createOp("/a", ModePersistent), setOp("/a", 1000))
	h.must(SetLimits{Limits: Limits{ZnodeBytes: uint64(h.last.Usage().Data + 300)}})
	for _, ops := range [][]ZnodeOp{
		{setOp("/a", 1301)}, {createOp("/b", ModePersistent), createOp("/c", ModePersistent)},
	} {
		if code := s.write(ops...); code != ZnodeQuotaExceeded {
			t.Errorf("code = %d, want ZnodeQuotaExceeded", code)
		}
	}
	s.must(setOp("/a", 0), createOp("/b", ModePersistent), createOp("/c", ModePersistent))
}

func TestWriteZnodesPart_ExecutesOnlyCompleteWrites(t *testing.T) {
	h := newHistory(t)
	s := h.attach(0)
	parts, err := WriteZnodes{Ops: []ZnodeOp{createOp("/a", ModePersistent), setOp("/a", 2*znodePartBytes)}}.Split()
	if err != nil || len(parts) != 3 {
		t.Fatalf("Split returned %d parts and error %v, want 3 parts", len(parts), err)
	}
	s.try(parts[0])
	if res, _ := s.try(parts[2]); res.Code == Done {
		t.Error("a write with a missing part was accepted")
	}
	s.try(parts[0])
	s.try(parts[1])
	s = h.attach(s.id)
	if res, _ := s.try(parts[2]); res.Code == Done {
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
	create := func(name string) Command { return WriteZnodes{Ops: []ZnodeOp{createOp(name, ModeSequential)}} }
	if res, _ := s.at(2, create("/b")); res.Code != ErrBusy {
		t.Errorf("sequence 2 before sequence 1: error = %v, want BUSY", res.Err())
	}
	for range 2 {
		s.at(1, create("/a"))
		s.at(2, create("/b"))
	}
	resumed := h.attach(s.id)
	for _, sequence := range []uint64{3, 2 + ClientWindow} {
		if res, _ := s.at(sequence, create("/late")); res.Code != ErrAlreadyAcknowledged {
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
	h.env.Client, h.env.Sequence = s.id, s.next
	h.mustReject(ErrInvalidArgument, PutKV{Key: "k"}, "is a ZooKeeper session")
	h.env.Client, h.env.Sequence = 0, 0
	s.must(createOp("/a", ModePersistent))
	h.wantZnodes("/a")
}

func TestAttachSession_RequiresPassword(t *testing.T) {
	h := newHistory(t)
	other := bytes.Repeat([]byte{2}, SessionHashBytes)
	h.mustReject(ErrSessionExpired, AttachSession{ID: h.attach(0).id, PasswordHash: other, TTL: 1000})
	h.mustReject(ErrSessionExpired, AttachSession{ID: h.client(), PasswordHash: other, TTL: 1000})
	h.mustReject(ErrInvalidArgument, AttachSession{ID: h.client(), TTL: 1000}, "password hash")
	h.mustReject(ErrInvalidArgument, Grant{Principal: ZooKeeperActor, Permission: Permission{Operator, AllDatabases}},
		"reserved")
}

// An evicted session would lose its ephemeral znodes while its node still holds a lease for it.
func TestZooKeeperSession_IsNeverEvicted(t *testing.T) {
	h := newHistory(t)
	s := h.attach(0)
	for range MaxClients + 1 {
		h.rev++
		h.tx.Apply(h.rev, h.env, RegisterClient{})
	}
	h.last = h.tx.Publish()
	s.must(createOp("/a", ModeEphemeral))
}

func TestZooKeeperSession_ExpiryDeletesEphemerals(t *testing.T) {
	h := newHistory(t)
	s := h.attach(0)
	s.must(createOp("/a", ModePersistent), createOp("/a/e", ModeEphemeral))
	h.env.Lease = 10_000
	_, event := h.try(ExpireClients{Clients: h.last.ExpiredClients(h.env.Lease, 10)})
	want := []ZnodeEvent{
		{Type: SessionDetached, Session: uint64(s.id)}, {Type: ZnodeDeleted, Path: "/a/e"}, {Type: ZnodeChildrenChanged, Path: "/a"},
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
		op := createOp(path, ModeTTL)
		op.TTL = 100
		s.must(op)
	}
	s.must(createOp("/ttl-parent/child", ModePersistent), createOp("/unused", ModeContainer))
	for _, path := range []string{"/emptied", "/refilled"} {
		s.must(createOp(path, ModeContainer), createOp(path+"/child", ModePersistent), deleteOp(path+"/child"))
	}
	s.must(createOp("/refilled/child", ModePersistent))
	h.env.Wall += 99
	h.unchanged(ExpireZnodes{ContainerRetention: 100})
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
	for _, size := range []int{0, MaxZnodeDataBytes} {
		b.Run(fmt.Sprint(size), func(b *testing.B) {
			h := newHistory(b)
			s := h.attach(0)
			s.must(createOp("/a", ModePersistent), setOp("/a", size))
			write := WriteZnodes{Ops: []ZnodeOp{createOp("/a/", ModeSequential)}}
			for b.Loop() {
				h.rev, s.next = h.rev+1, s.next+1
				h.tx.Apply(h.rev, Envelope{Client: s.id, Sequence: s.next - 1, Ack: s.next - 2, Actor: ZooKeeperActor}, write)
			}
		})
	}
}
