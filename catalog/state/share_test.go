package state

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// bulkState applies many commands without the checks that a history runs after each one.
type bulkState struct {
	t *testing.T
	*Txn
	next map[catalog.ClientID]uint64
}

func newBulkState(t *testing.T, quota uint64) *bulkState {
	b := &bulkState{t: t, Txn: New().Begin(), next: map[catalog.ClientID]uint64{}}
	b.do("", catalog.SetLimits{Limits: catalog.Limits{Bytes: quota}})
	t.Cleanup(func() {
		if err := b.Publish().Check(); err != nil {
			t.Error(err)
		}
	})
	return b
}

func (b *bulkState) do(account string, cmd catalog.Command) catalog.Result {
	res, _ := b.Apply(b.state.revision+1, Envelope{Account: account, Wall: 1}, cmd)
	return res
}

func (b *bulkState) client(account string) catalog.ClientID {
	return b.do(account, syscmd.RegisterClient{}).Client
}

func attachAs(account string) AttachSession {
	return AttachSession{PasswordHash: passwordHash, TTL: catalog.ClientTTL, Account: account}
}

func (b *bulkState) session(account string) catalog.ClientID {
	return b.do("", attachAs(account)).Client
}

// send applies the next command of a ZooKeeper session, and acknowledges the earlier ones.
func (b *bulkState) send(id catalog.ClientID, cmd catalog.Command) catalog.Result {
	env := Envelope{Client: id, Sequence: b.next[id] + 1, Ack: b.next[id], Actor: ZooKeeperActor}
	res, _ := b.Apply(b.state.revision+1, env, cmd)
	if res.Rejection.Code != catalog.ErrBusy {
		b.next[id]++
	}
	return res
}

func (b *bulkState) write(id catalog.ClientID, ops ...znode.Op) znode.Code {
	b.t.Helper()
	res := b.send(id, WriteZnodes{Ops: ops})
	if res.Rejection.Code != catalog.Done {
		b.t.Fatal(res.Err())
	}
	return res.Znodes[0].Code
}

// exhaust writes ever smaller values until not even an empty one fits.
func exhaust(write func(name string, value []byte) bool) {
	for i, size := 0, 256<<10; size > 0; i++ {
		if !write(fmt.Sprint(i), make([]byte, size-1)) {
			size /= 2
		}
	}
}

func (b *bulkState) fillZnodes(id catalog.ClientID, parent string, mode znode.CreateMode) {
	b.write(id, createOp(parent, znode.ModePersistent))
	exhaust(func(name string, value []byte) bool {
		op := createOp(parent+"/"+name, mode)
		op.Data = value
		return b.write(id, op) == 0
	})
}

func (b *bulkState) fillKeys(prefix string, session catalog.ClientID) {
	exhaust(func(name string, value []byte) bool {
		return b.do("", catalog.PutKV{Key: prefix + name, Value: value, Session: session}).Rejection.Code == catalog.Done
	})
}

func TestQuota_NobodyTakesTheRoomOfLeases(t *testing.T) {
	hogs := map[string]func(*bulkState){
		"znodes":       func(b *bulkState) { b.fillZnodes(b.session("hog"), "/p", znode.ModePersistent) },
		"ephemerals":   func(b *bulkState) { b.fillZnodes(b.session("hog"), "/e", znode.ModeEphemeral) },
		"keys":         func(b *bulkState) { b.fillKeys("k/", 0) },
		"session keys": func(b *bulkState) { b.fillKeys("s/", b.client("hog")) },
	}

	for _, order := range [][]string{
		{"znodes"},
		{"ephemerals"},
		{"keys"},
		{"session keys"},
		{"znodes", "ephemerals", "keys", "session keys"},
		{"keys", "session keys", "znodes", "ephemerals"},
		{"ephemerals", "keys"},
	} {
		t.Run(strings.Join(order, ","), func(t *testing.T) {
			const quota = 8 << 20
			b := newBulkState(t, quota)
			for _, name := range order {
				hogs[name](b)
			}

			for _, cmd := range []catalog.Command{leaseFor(1_000), catalog.PutKV{Key: "lock", Session: b.client("other")}} {
				if res := b.do("other", cmd); res.Rejection.Code != catalog.Done {
					t.Errorf("%s: %v", cmd.Kind(), res.Err())
				}
			}

			if code := b.write(b.session("other"), createOp("/lock", znode.ModeEphemeral)); code != 0 {
				t.Errorf("an ephemeral znode got the code %d", code)
			}

			typed := !slices.Contains(order, "keys") && !slices.Contains(order, "session keys")
			if res := b.do("other",
				catalog.PutKV{Key: "k", Value: make([]byte, 100<<10)}); typed != (res.Rejection.Code == catalog.Done) {
				t.Errorf("an ordinary key got the error %v", res.Err())
			}
			if used := b.state.usage.Data; used > quota+quota/16+2*minReserveBytes {
				t.Errorf("the state has %d bytes, which exceeds the quota and the reserves", used)
			}
		})
	}
}

// Znodes may exceed a full quota by more than a reserve. That must not count as use of the reserve
// for locks, however many session keys are within the quota.
func TestQuota_ZnodesDoNotUseUpTheLockReserve(t *testing.T) {
	b := newBulkState(t, 32<<20)
	for i := 0; b.state.usage.pools[lockReserve].total < 2<<20; i++ {
		b.do("app", catalog.PutKV{Key: fmt.Sprint("s/", i), Value: make([]byte, 8<<10), Session: b.client("app")})
	}
	b.fillKeys("k/", 0)
	b.fillZnodes(b.session("hog"), "/p", znode.ModePersistent)
	if res := b.do("other", catalog.PutKV{Key: "lock", Session: b.client("other")}); res.Rejection.Code != catalog.Done {
		t.Error(res.Err())
	}
}

// A key that was written with a session must not become an ordinary key in the reserve.
func TestQuota_ReserveCannotBeLaundered(t *testing.T) {
	b := newBulkState(t, 1<<20)
	b.fillKeys("k/", 0)
	put := catalog.PutKV{Key: "lock", Value: make([]byte, 1000), Session: b.client("hog")}
	if res := b.do("hog", put); res.Rejection.Code != catalog.Done {
		t.Fatal(res.Err())
	}

	for _, cmd := range []catalog.Command{
		catalog.PutKV{Key: put.Key, Value: put.Value},
		catalog.Txn{Ops: []catalog.Op{{Key: put.Key, Delete: true}, {Key: "copy", Value: put.Value}}},
		catalog.Txn{Ops: []catalog.Op{{Key: "other lock", Session: put.Session}, {Key: "ordinary"}}},
	} {
		if res := b.do("hog", cmd); res.Rejection.Code != catalog.ErrNoSpace {
			t.Errorf("%+.20v: %v, want NO_SPACE", cmd, res.Err())
		}
	}
}

func TestQuota_FixedZnodeQuotaIsSetAside(t *testing.T) {
	b := newBulkState(t, 4<<20)
	b.do("", catalog.SetLimits{Limits: catalog.Limits{ZnodeBytes: 3 << 20}})
	b.fillKeys("k/", 0)
	b.fillZnodes(b.session("zk"), "/a", znode.ModePersistent)
	if u := b.state.Usage(); u.Znodes < 3<<20-1000 || u.Znodes > 3<<20 || u.Data > 4<<20 {
		t.Errorf("usage = %+v, want 3 MiB of znodes in 4 MiB", u)
	}
	if c, z := b.state.LargestConsumer(), b.state.LargestZnodes(); c.Name != "znodes" || z.Name != `subtree "/a"` {
		t.Errorf("the largest consumers are %v and %v", c, z)
	}

	for _, bad := range []catalog.SetLimits{{Limits: catalog.Limits{ZnodeBytes: 4 << 20}}, {Database: "db", Limits: catalog.Limits{ZnodeBytes: 1}}} {
		if res := b.do("", bad); res.Rejection.Code != catalog.ErrInvalidArgument {
			t.Errorf("%+v: %v, want INVALID_ARGUMENT", bad, res.Err())
		}
	}
}

func TestLargestConsumer_NamesKeyPrefix(t *testing.T) {
	b := newBulkState(t, 1<<20)
	for _, key := range []string{"a", "/jobs/1", "/jobs/2", "/jobs/3", "b/1", "b/2", "c"} {
		b.do("", catalog.PutKV{Key: key})
	}
	if got, want := b.state.LargestConsumer().Name, `keys with the prefix "/jobs/"`; got != want {
		t.Errorf("largest consumer = %s, want %s", got, want)
	}
}

func TestAttachSession_HostGetsOnlyItsShare(t *testing.T) {
	b := newBulkState(t, 160<<20)
	opened := 0
	for opened < MaxZooKeeperSessions && b.do("", attachAs("hog")).Rejection.Code == catalog.Done {
		opened++
	}

	if want := MaxZooKeeperSessions * 4 / 5; opened != want {
		t.Errorf("one host opened %d sessions, want %d", opened, want)
	}

	for i := range 1000 {
		b.session(fmt.Sprint("host", i%3))
	}

	resume := attachAs("hog")
	resume.ID = 1
	if b.do("", resume).Rejection.Code != catalog.Done {
		t.Error("a host at its limit cannot resume a session")
	}
	if got := b.state.Shortages(); len(got) != 1 || !strings.Contains(got[0], "16000 of them by hog") {
		t.Errorf("shortages = %q, want one that names the host", got)
	}
}

func TestShortages_ReportTabletServerLimit(t *testing.T) {
	b := newBulkState(t, 160<<20)
	register := func(id catalog.ServerID, principal string) catalog.Code {
		cmd := leaseFor(1_000)
		cmd.ID = id
		cmd.DirectoryID = fmt.Sprint("d", id)
		res, _ := b.Apply(b.state.revision+1, Envelope{Actor: principal}, cmd)
		return res.Rejection.Code
	}

	for id := range catalog.ServerID(maxServers) {
		register(id, "hog")
	}
	if got := b.state.Shortages(); len(got) != 1 || !strings.Contains(got[0], "16000 of them by hog") {
		t.Errorf("shortages = %q, want one that names the principal", got)
	}
	if code := register(maxServers, "other"); code != catalog.Done {
		t.Errorf("another principal's registration failed with %s", code)
	}
	if code := register(0, "hog"); code != catalog.Done {
		t.Errorf("the restart of a known server failed with %s", code)
	}
}

// Twenty hosts send the parts of large writes in turns. They must wait instead of failing, must not
// block each other, and must stay near the budget.
func TestWriteZnodesPart_LargeWritesTakeTurns(t *testing.T) {
	testkit.Slow(t)
	b := newBulkState(t, 128<<20)
	pending := make([][]WriteZnodesPart, 20)
	for i := range pending {
		b.session(fmt.Sprint("host", i))
		op := createOp(fmt.Sprint("/", i), znode.ModePersistent)
		op.Data = make([]byte, 4_000_000)
		pending[i], _ = WriteZnodes{Ops: []znode.Op{op}}.Split()
	}

	for progress := true; progress; {
		progress = false
		for i, parts := range pending {
			if len(parts) == 0 {
				continue
			}
			if res := b.send(catalog.ClientID(i+1), parts[0]); res.Rejection.Code == catalog.Done && res.FailedOp == 0 {
				pending[i] = parts[1:]
				progress = true
			} else if res.Rejection.Code != catalog.ErrBusy {
				t.Fatalf("part %d of host %d: %+v", parts[0].Number, i, res)
			}
			if used := b.state.usage.Clients; used > minClientBytes+5<<20 {
				t.Fatalf("client records use %d bytes", used)
			}
		}
	}

	if root, _ := b.state.Znode("/"); root.Children != 21 {
		t.Errorf("%d of 20 writes completed", root.Children-1)
	}
}

func TestWriteZnodes_UnacknowledgedResultsLeaveRoom(t *testing.T) {
	checks := WriteZnodes{
		Ops: slices.Repeat([]znode.Op{{Type: znode.Check, Path: "/", Version: znode.AnyVersion}}, 20_000),
	}
	for _, cmd := range []catalog.Command{checks, WriteZnodesPart{Reserve: 2 << 20, Data: []byte{1}}} {
		b := newBulkState(t, 1<<20)
		var res catalog.Result
		for range 10 {
			res = b.send(b.session("hog"), cmd)
		}

		if used := b.state.usage.Clients; res.Rejection.Code != catalog.ErrBusy || used > minClientBytes {
			t.Errorf("%s: %v with %d bytes used, want BUSY within the budget", cmd.Kind(), res.Err(), used)
		}

		b.write(b.session("hog"), createOp("/small", znode.ModePersistent))
		b.write(b.session("other"), checks.Ops...)
		for id := range catalog.ClientID(12) {
			b.send(id+1, syscmd.CancelWrite{})
		}

		if used := b.state.usage.pools[bulkPool].total; used != 0 {
			t.Errorf("%s: %d bytes are held after all sessions have acknowledged", cmd.Kind(), used)
		}
	}
}

// Locks on distinct paths leave empty containers behind.
func TestExpireZnodes_GarbageNeverFillsTheQuota(t *testing.T) {
	testkit.Slow(t)
	b := newBulkState(t, 64<<20)
	id := b.session("app")
	expire := ExpireZnodes{ContainerRetention: 86_400_000}
	const cycles = 20_000
	name := func(i int) string { return fmt.Sprintf("/%02000d", i) } // in total, twice the quota
	for i := range cycles {
		path := name(i)
		lock := WriteZnodes{Ops: []znode.Op{
			createOp(path, znode.ModeContainer), createOp(path+"/lock", znode.ModeEphemeral), deleteOp(path + "/lock"),
		}}
		res := b.send(id, lock)
		if res.Rejection.Code == catalog.ErrBusy {
			b.do("", expire)
			res = b.send(id, lock)
		}
		if res.Rejection.Code != catalog.Done || res.FailedOp != 0 {
			t.Fatalf("lock %d: %+v", i, res)
		}
	}

	b.do("", expire)
	_, oldest := b.state.Znode(name(0))
	_, recent := b.state.Znode(name(cycles - 1000))
	if oldest || !recent {
		t.Errorf("oldest container kept: %t, recent container kept: %t; want only the recent one", oldest, recent)
	}
}

func TestZooKeeperSession_LargeSessionClosesInSteps(t *testing.T) {
	b := newBulkState(t, 64<<20)
	id := b.session("app")
	b.write(id, slices.Repeat([]znode.Op{createOp("/e", znode.ModeEphemeralSequential)}, 20_000)...)
	b.do("", syscmd.UnregisterClient{ID: id})
	closed := b.Publish()
	if n := closed.Counts(); n.Ephemerals == 0 || n.Ephemerals == 20_000 || n.ZooKeeperSessions != 0 {
		t.Errorf("after the first step: %+v", n)
	}

	for _, s := range []*State{closed, closed.Restorable()} {
		l := NewLoader()
		for row := range s.Rows() {
			l.Add(decodedCopy(t, row))
		}
		if _, err := l.Finish(s.revision); err != nil {
			t.Error(err)
		}
	}

	if n := closed.Restorable().Counts().Ephemerals; n != 0 {
		t.Errorf("a restore would keep %d ephemeral znodes", n)
	}

	for b.do("", ExpireZnodes{}).Changed {
		if b.work > stepBytes.Get()+1000 {
			t.Fatalf("a step did %d units of work", b.work)
		}
	}

	if n := b.state.Counts().Ephemerals; n != 0 {
		t.Errorf("%d ephemeral znodes remain", n)
	}
}

func TestWriteZnodes_ACLWorkDoesNotGrowWithOperations(t *testing.T) {
	var ids []znode.Identity
	for i := range 30 {
		ids = append(ids, znode.Identity{Scheme: znode.SchemeDigest, ID: fmt.Sprintf("%01000d:x", i)})
	}

	auth := func(p znode.Permissions) znode.ACL {
		return znode.ACL{Permissions: p, Identity: znode.Identity{Scheme: znode.SchemeAuth}}
	}
	b := newBulkState(t, 64<<20)
	id := b.session("app")
	same := WriteZnodes{Identities: ids}
	distinct := WriteZnodes{Identities: ids}
	for i := range znode.Permissions(2000) {
		same.Ops = append(same.Ops, createOp("/a", znode.ModePersistent, auth(znode.PermAll)), deleteOp("/a"))
		distinct.Ops = append(distinct.Ops, createOp("/a", znode.ModePersistent, auth(i<<5)), deleteOp("/a"))
	}

	if res := b.send(id, distinct); res.Znodes[0].Code != znode.InvalidACL {
		t.Errorf("a write that expands to 60 MB returned %+v, want ZnodeInvalidACL", res.Znodes[0])
	}

	res, event := b.Apply(b.state.revision+1, Envelope{Client: id, Sequence: 2, Ack: 1, Actor: ZooKeeperActor}, same)
	if res.FailedOp != 0 || EventSize(event) > 100*int64(len(event.Znodes)) {
		t.Errorf("operation %d failed, or %d events retain %d bytes", res.FailedOp, len(event.Znodes), EventSize(event))
	}
}

// Empty containers may use half of the free space. They must make room for a write that needs more
// than the other half.
func TestExpireZnodes_GarbageMakesRoomForLargeWrite(t *testing.T) {
	b := newBulkState(t, 4<<20)
	id := b.session("app")
	expire := ExpireZnodes{ContainerRetention: 86_400_000}
	for i := range 5000 {
		path := fmt.Sprintf("/%06d", i)
		b.write(id, createOp(path, znode.ModeContainer), createOp(path+"/lock", znode.ModeEphemeral), deleteOp(path+"/lock"))
	}

	op := createOp("/large", znode.ModePersistent)
	op.Data = make([]byte, 2<<20)
	for range 10 {
		b.do("", expire)
		if res := b.send(id, WriteZnodes{Ops: []znode.Op{op}}); res.Rejection.Code == catalog.Done && res.FailedOp == 0 {
			return
		}
	}

	t.Errorf("2 MiB do not fit in a quota of %d bytes, of which %d are in use and not garbage",
		b.state.ZnodeQuota(), b.state.usage.Znodes-b.state.usage.garbage)
}
