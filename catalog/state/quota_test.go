package state

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// fill sets the cluster quota to the current usage.
func (h *history) fill() {
	h.must(catalog.SetLimits{Limits: catalog.Limits{Bytes: uint64(h.last.Usage().Data)}})
}

func TestQuota_AtTheLimit(t *testing.T) {
	h := newHistory(t)
	h.servers(1, 2, 3)
	h.orders(4)
	h.create("shop.orders", "a", "b")
	h.must(catalog.PutKV{Key: "k", Value: []byte("12345")})
	h.must(catalog.AllocateIDs{Counter: "old", Count: 1})
	h.fill()
	bucket := catalog.BucketRef{
		Table:     h.table("shop.orders").ID,
		Partition: catalog.Some(h.partition("shop.orders", "a").ID),
	}

	state, _, _ := h.last.Bucket(bucket)
	for _, cmd := range []catalog.Command{
		catalog.PutKV{Key: "new"},
		catalog.PutKV{Key: "k", Value: []byte("123456")},
		catalog.Txn{Ops: []catalog.Op{{Key: "k", Delete: true}, {Key: "x"}, {Key: "y"}}},
		catalog.AllocateIDs{Counter: "new", Count: 1},
		catalog.CreateDatabase{Name: "new"},
		catalog.AlterDatabase{Name: "shop", Comment: catalog.Some("longer")},
		plainTable("shop.new", 1),
		catalog.RescaleTable{Table: "shop.orders", Buckets: 8},
		catalog.CreatePartitions{Table: "shop.orders", Specs: dt("c")},
		syscmd.ImportBatch{Import: catalog.ImportID{Revision: 1}, Databases: []catalog.Database{{Name: "imported"}}},
		catalog.CommitSnapshots{Server: state.Leader, Incarnation: h.incarnation(state.Leader), Snapshots: []catalog.SnapshotCommit{
			{Bucket: bucket, Snapshot: catalog.BucketSnapshot{ID: 1, Location: "s3://x"}},
		}},
	} {
		before := h.last.Hash()
		h.mustReject(catalog.ErrNoSpace, cmd, "the cluster uses")
		if h.last.Hash() != before {
			t.Errorf("%s changed the state although it was rejected", cmd.Kind())
		}
	}

	known, _ := h.last.Server(1)
	h.must(catalog.SetLimits{Limits: catalog.Limits{Bytes: 1}}) // usage is now far above the quota
	for _, cmd := range []catalog.Command{
		catalog.PutKV{Key: "k", Value: []byte("54321")},
		catalog.Txn{Ops: []catalog.Op{{Key: "k", Delete: true}, {Key: "x"}}},
		catalog.AllocateIDs{Counter: "old", Count: 1},
		catalog.CreatePartitions{Table: "shop.orders", Specs: dt("a"), IfNotExists: true},
		syscmd.RegisterClient{},
		syscmd.RegisterServer{ID: 9, DirectoryID: "d", Listeners: []string{"h:1"}, TTL: 10_000},
		RenewLeases{Leases: []catalog.Lease{{ID: 1, Incarnation: known.Incarnation}}},
		syscmd.RegisterServer{ID: 1, DirectoryID: known.DirectoryID, Listeners: []string{"a-longer-host-name:1"}, TTL: 10_000},
		catalog.Grant{Principal: "ann", Permission: catalog.Permission{Role: catalog.Operator, Database: catalog.AllDatabases}},
		catalog.DropPartitions{Table: "shop.orders", Specs: dt("a")},
		catalog.DropDatabase{Name: "shop", Cascade: true},
	} {
		h.must(cmd)
	}
}

// A command that is rolled back must not affect the other commands in the same transaction.
func TestQuota_UndoWithinBatch(t *testing.T) {
	run := func(middle catalog.Command) *State {
		tx := New().Begin()
		for i, cmd := range []catalog.Command{
			catalog.SetLimits{Limits: catalog.Limits{Bytes: 1000}}, catalog.CreateDatabase{Name: "a"}, middle, catalog.CreateDatabase{Name: "c"},
		} {
			tx.Apply(catalog.Revision(i+1), Envelope{}, cmd)
		}
		return tx.Publish()
	}

	got := run(catalog.CreateDatabase{Name: "b", Comment: strings.Repeat("x", 900)})
	want := run(Checksum{})
	if err := got.Check(); err != nil || got.Hash() != want.Hash() || got.Counts().Databases != 2 {
		t.Errorf("got %d databases and Check() = %v, want a valid state with 2 databases and the expected hash",
			got.Counts().Databases, err)
	}
}

func TestQuota_OverwritesDoNotAccumulate(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.SetLimits{Limits: catalog.Limits{Bytes: 60_000}})
	for range 600 {
		h.must(catalog.PutKV{Key: "k", Value: make([]byte, 50_000)})
	}
	h.must(catalog.DeleteKV{Key: "k"})
	if h.last.Usage() != (Usage{}) {
		t.Errorf("usage of an empty state = %+v, want zero", h.last.Usage())
	}
}

// A database that has reached its quota does not block writes or partition placement in other
// databases.
func TestQuota_PerDatabase(t *testing.T) {
	h := newHistory(t)
	h.orders(4)
	h.create("shop.orders", "a", "b", "c", "d")
	h.must(
		catalog.SetLimits{Database: "shop", Limits: catalog.Limits{Bytes: uint64(h.last.LargestDatabases(nil)[0].Used)}},
	)
	h.mustReject(catalog.ErrNoSpace, catalog.CreatePartitions{Table: "shop.orders", Specs: dt("e")}, "database shop uses")
	h.mustReject(catalog.ErrNoSpace, plainTable("shop.new", 1), "database shop uses")
	h.must(catalog.CreateDatabase{Name: "other"})
	h.must(ordersTable("other.orders", 4))
	h.create("other.orders", "a")
	h.servers(1)
	h.must(syscmd.AssignPending{MaxReplicas: 4})
	if h.partition("other.orders", "a").Placement == nil || h.last.Counts().Unassigned != 4 || h.last.Assignable().Set {
		t.Errorf("got %d unassigned partitions and Assignable() = %t, want 4 and false, with the other database placed",
			h.last.Counts().Unassigned, h.last.Assignable().Set)
	}

	h.must(catalog.DropPartitions{Table: "shop.orders", Specs: dt("a", "b", "c")})
	h.mustReject(catalog.ErrNoSpace, catalog.CreatePartitions{Table: "shop.orders", Specs: dt("e")}, "stave purge")
	h.purge("shop.orders")
	// drop records also count toward the quota
	h.mustReject(catalog.ErrNoSpace, catalog.CreatePartitions{Table: "shop.orders", Specs: dt("e")})
	h.must(SweepDropped{Max: 10, Before: h.env.Wall + 1})
	h.create("shop.orders", "e")
}

func TestQuota_UnacknowledgedResults(t *testing.T) {
	testkit.Slow(t)
	tx := New().Begin()
	apply := func(env Envelope, cmd catalog.Command) catalog.Result {
		res, _ := tx.Apply(tx.View().Revision()+1, env, cmd)
		return res
	}
	register := func(owner string) Envelope {
		return Envelope{
			Actor:  owner,
			Client: apply(Envelope{Actor: owner}, syscmd.RegisterClient{}).Client,
		}
	}

	apply(Envelope{}, catalog.SetLimits{Limits: catalog.Limits{Bytes: 1 << 20}})
	var last catalog.Result
	for range 20 {
		for env := register("greedy"); env.Sequence < syscmd.ClientWindow; {
			env.Sequence++
			last = apply(env, syscmd.CancelWrite{})
			if env.Sequence == 1 && last.Rejection.Code == catalog.ErrBusy {
				t.Fatal("a client's oldest outstanding sequence number was rejected")
			}
		}
	}

	if used := tx.View().Usage().Clients; last.Rejection.Code != catalog.ErrBusy || used > minClientBytes*85/100 {
		t.Errorf("results use %d bytes and the last write returned %v, want ErrBusy within the budget", used, last.Err())
	}

	for env := register("other"); env.Sequence < syscmd.ClientWindow; {
		env.Sequence++
		if res := apply(env, catalog.PutKV{Key: fmt.Sprint(env.Sequence)}); res.Rejection.Code != catalog.Done {
			t.Fatalf("write %d by another principal failed: %v", env.Sequence, res.Err())
		}
	}
}

// Committing one offset allocates offsets for all buckets of its partition, even if the partition
// is unassigned.
func TestQuota_LakeOffsetsAreRejectedBeforeAllocation(t *testing.T) {
	h := newHistory(t)
	h.orders(4096)
	tx := h.last.Begin()
	apply := func(cmd catalog.Command) catalog.Result {
		res, _ := tx.Apply(tx.View().Revision()+1, Envelope{}, cmd)
		return res
	}

	commit := catalog.CommitLakeSnapshot{Table: "shop.orders", ID: 1}
	for i := range 2000 {
		id := apply(catalog.CreatePartitions{Table: "shop.orders", Specs: dt(fmt.Sprint(i))}).Partitions[0].First
		commit.Offsets = append(commit.Offsets, catalog.LakeOffsets{
			Partition: catalog.Some(catalog.PartitionID(id)), Buckets: []catalog.BucketOffset{{Position: atOffset(1)}},
		})
	}

	apply(catalog.SetLimits{Limits: catalog.Limits{Bytes: 1 << 20}})
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	res := apply(commit)
	runtime.ReadMemStats(&after)
	if allocated := after.TotalAlloc - before.TotalAlloc; res.Rejection.Code != catalog.ErrNoSpace || allocated > 8<<20 {
		t.Errorf("the command allocated %d bytes and returned %v, want ErrNoSpace and at most 8 MiB", allocated, res.Err())
	}

	commit.Offsets = commit.Offsets[:2]
	apply(commit)
	apply(catalog.SetLimits{Limits: catalog.Limits{Bytes: 1}})
	commit.ID++
	if res := apply(commit); res.Rejection.Code != catalog.Done {
		t.Errorf("updating existing offsets at the quota failed: %v", res.Err())
	}
}

func TestSetLimits_Reset(t *testing.T) {
	h := newHistory(t)
	h.must(catalog.CreateDatabase{Name: "shop"})
	h.must(catalog.SetLimits{Database: "shop", Limits: catalog.Limits{Buckets: 3, Bytes: 1}})
	override := catalog.Limits{Buckets: 5, Partitions: 6, Replicas: 7, Bytes: 9, ZnodeBytes: 8, ReshardRate: 1 << 20}
	h.must(catalog.SetLimits{Limits: override})

	h.must(catalog.SetLimits{Database: "shop", Reset: []string{"buckets", "bytes"}})
	if got := h.last.Limits("shop"); got != override {
		t.Errorf("limits of the database = %+v, want the cluster's %+v", got, override)
	}

	// The znode quota is compared with the quota after the reset.
	h.must(catalog.SetLimits{Reset: []string{"bytes"}, Limits: catalog.Limits{ZnodeBytes: 1 << 20}})
	h.must(catalog.PutKV{Key: "fits again"})

	h.must(catalog.SetLimits{Reset: []string{"buckets", "partitions", "replicas", "znode_bytes", "reshard_rate"}})
	if got := h.last.Limits(""); got != catalog.DefaultLimits() {
		t.Errorf("limits of the cluster = %+v, want the defaults", got)
	}

	for _, invalid := range [][]string{{"quota"}, {"bytes", "bytes"}} {
		if _, err := changeLimits(override, catalog.SetLimits{Reset: invalid}); err == nil {
			t.Errorf("resetting %q succeeded", invalid)
		}
	}
}

func TestQuota_IsSmallestOfVoters(t *testing.T) {
	h := newHistory(t)
	for i, quota := range []uint64{3 << 30, 1 << 30, 0, 2 << 30} {
		h.must(AnnounceMember{NodeID: itoa(int64(i)), Quota: quota})
	}
	wantEqual(t, "quota", h.last.Quota(), 1<<30)
}

func TestQuota_CanBeUsedToTheLastByte(t *testing.T) {
	h := newHistory(t)
	h.orders(1)
	h.must(catalog.SetLimits{Limits: catalog.Limits{Bytes: 1 << 20, ZnodeBytes: 1 << 10}})
	h.must(catalog.SetLimits{Database: "shop", Limits: catalog.Limits{Bytes: 1 << 16}})

	s := h.last
	for _, extra := range []int64{0, 1} {
		got := []bool{
			s.checkQuota("", s.room()+extra) == nil,
			s.checkQuota("shop", 1<<16-s.LargestDatabases(nil)[0].Used+extra) == nil,
			s.checkZnodeQuota(1<<10+extra) == nil,
		}
		wantEqual(t, "fits", got, slices.Repeat([]bool{extra == 0}, 3))
	}
}

func TestLargestDatabases_AreSortedAndFiltered(t *testing.T) {
	h := newHistory(t)
	for _, name := range []string{"a", "b", "hidden", "shop"} {
		h.must(catalog.CreateDatabase{Name: name})
	}
	h.orders(1)

	var names []string
	for _, usage := range h.last.LargestDatabases(func(name string) bool { return name != "hidden" }) {
		names = append(names, usage.Name)
	}
	wantEqual(t, "databases", names, []string{"shop", "a", "b"})
}
