package catalog

import (
	"fmt"
	"runtime"
	"strings"
	"testing"
)

// fill sets the cluster quota to the current usage.
func (h *history) fill() { h.must(SetLimits{Limits: Limits{Bytes: uint64(h.last.Usage().Data)}}) }

func TestQuota_AtTheLimit(t *testing.T) {
	h := newHistory(t)
	h.servers(1, 2, 3)
	h.orders(4)
	h.create("shop.orders", "a", "b")
	h.must(PutKV{Key: "k", Value: []byte("12345")})
	h.must(AllocateIDs{Counter: "old", Count: 1})
	h.fill()
	bucket := BucketRef{Table: h.table("shop.orders").ID, Partition: Some(h.partition("shop.orders", "a").ID)}
	state, _, _ := h.last.Bucket(bucket)
	for _, cmd := range []Command{
		PutKV{Key: "new"},
		PutKV{Key: "k", Value: []byte("123456")},
		TxnKV{Ops: []OpKV{{Key: "k", Delete: true}, {Key: "x"}, {Key: "y"}}},
		AllocateIDs{Counter: "new", Count: 1},
		CreateDatabase{Name: "new"},
		AlterDatabase{Name: "shop", Comment: Some("longer")},
		plainTable("shop.new", 1),
		RescaleTable{Table: "shop.orders", Buckets: 8},
		CreatePartitions{Table: "shop.orders", Specs: dt("c")},
		ImportBatch{Import: ImportID{Revision: 1}, Databases: []Database{{Name: "imported"}}},
		CommitSnapshots{Server: state.Leader, Incarnation: h.incarnation(state.Leader), Snapshots: []SnapshotCommit{
			{Bucket: bucket, Snapshot: BucketSnapshot{ID: 1, Location: "s3://x"}},
		}},
	} {
		before := h.last.Hash()
		if h.mustReject(ErrNoSpace, cmd, "the cluster uses"); h.last.Hash() != before {
			t.Errorf("%s changed the state although it was rejected", cmd.Kind())
		}
	}
	known, _ := h.last.Server(1)
	h.must(SetLimits{Limits: Limits{Bytes: 1}}) // usage is now far above the quota
	for _, cmd := range []Command{
		PutKV{Key: "k", Value: []byte("54321")},
		TxnKV{Ops: []OpKV{{Key: "k", Delete: true}, {Key: "x"}}},
		AllocateIDs{Counter: "old", Count: 1},
		CreatePartitions{Table: "shop.orders", Specs: dt("a"), IfNotExists: true},
		RegisterClient{},
		RegisterServer{ID: 9, DirectoryID: "d", Listeners: []string{"h:1"}, TTL: 10_000},
		RenewLeases{Leases: []Lease{{ID: 1, Incarnation: known.Incarnation}}},
		RegisterServer{ID: 1, DirectoryID: known.DirectoryID, Listeners: []string{"a-longer-host-name:1"}, TTL: 10_000},
		Grant{Principal: "ann", Permission: Permission{Operator, AllDatabases}},
		DropPartitions{Table: "shop.orders", Specs: dt("a")},
		DropDatabase{Name: "shop", Cascade: true},
	} {
		h.must(cmd)
	}
}

// A command that is rolled back must not affect the other commands in the same transaction.
func TestQuota_UndoWithinBatch(t *testing.T) {
	run := func(middle Command) *State {
		tx := NewState().Begin()
		for i, cmd := range []Command{
			SetLimits{Limits: Limits{Bytes: 1000}}, CreateDatabase{Name: "a"}, middle, CreateDatabase{Name: "c"},
		} {
			tx.Apply(Revision(i+1), Envelope{}, cmd)
		}
		return tx.Publish()
	}
	got, want := run(CreateDatabase{Name: "b", Comment: strings.Repeat("x", 900)}), run(Checksum{})
	if err := got.Check(); err != nil || got.Hash() != want.Hash() || got.Counts().Databases != 2 {
		t.Errorf("got %d databases and Check() = %v, want a valid state with 2 databases and the expected hash",
			got.Counts().Databases, err)
	}
}

func TestQuota_OverwritesDoNotAccumulate(t *testing.T) {
	h := newHistory(t)
	h.must(SetLimits{Limits: Limits{Bytes: 60_000}})
	for range 600 {
		h.must(PutKV{Key: "k", Value: make([]byte, 50_000)})
	}
	if h.must(DeleteKV{Key: "k"}); h.last.Usage() != (Usage{}) {
		t.Errorf("usage of an empty state = %+v, want zero", h.last.Usage())
	}
}

// A database that has reached its quota does not block writes or partition placement in other
// databases.
func TestQuota_PerDatabase(t *testing.T) {
	h := newHistory(t)
	h.orders(4)
	h.create("shop.orders", "a", "b", "c", "d")
	h.must(SetLimits{Database: "shop", Limits: Limits{Bytes: uint64(h.last.LargestDatabases(nil)[0].Used)}})
	h.mustReject(ErrNoSpace, CreatePartitions{Table: "shop.orders", Specs: dt("e")}, "database shop uses")
	h.mustReject(ErrNoSpace, plainTable("shop.new", 1), "database shop uses")
	h.must(CreateDatabase{Name: "other"})
	h.must(ordersTable("other.orders", 4))
	h.create("other.orders", "a")
	h.servers(1)
	h.must(AssignPending{MaxReplicas: 4})
	if h.partition("other.orders", "a").Placement == nil || h.last.Counts().Unassigned != 4 || h.last.Assignable().Set {
		t.Errorf("got %d unassigned partitions and Assignable() = %t, want 4 and false, with the other database placed",
			h.last.Counts().Unassigned, h.last.Assignable().Set)
	}
	h.must(DropPartitions{Table: "shop.orders", Specs: dt("a", "b", "c")})
	// drop records also count toward the quota
	h.mustReject(ErrNoSpace, CreatePartitions{Table: "shop.orders", Specs: dt("e")})
	h.must(PurgeDropped{Max: 10, Before: h.env.Wall + 1})
	h.create("shop.orders", "e")
}

func TestQuota_UnacknowledgedResults(t *testing.T) {
	tx := NewState().Begin()
	apply := func(env Envelope, cmd Command) Result {
		res, _ := tx.Apply(tx.View().Revision()+1, env, cmd)
		return res
	}
	register := func(owner string) Envelope {
		return Envelope{Actor: owner, Client: ClientID(apply(Envelope{Actor: owner}, RegisterClient{}).IDs[0].First)}
	}
	apply(Envelope{}, SetLimits{Limits: Limits{Bytes: 1 << 20}})
	var last Result
	for range 20 {
		for env := register("greedy"); env.Sequence < ClientWindow; {
			env.Sequence++
			if last = apply(env, CancelWrite{}); env.Sequence == 1 && last.Code == ErrBusy {
				t.Fatal("a client's oldest outstanding sequence number was rejected")
			}
		}
	}
	if used := tx.View().Usage().Clients; last.Code != ErrBusy || used > minClientBytes*85/100 {
		t.Errorf("results use %d bytes and the last write returned %v, want ErrBusy within the budget", used, last.Err())
	}
	for env := register("other"); env.Sequence < ClientWindow; {
		env.Sequence++
		if res := apply(env, PutKV{Key: fmt.Sprint(env.Sequence)}); res.Code != Done {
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
	apply := func(cmd Command) Result {
		res, _ := tx.Apply(tx.View().Revision()+1, Envelope{}, cmd)
		return res
	}
	commit := CommitLakeSnapshot{Table: "shop.orders", ID: 1}
	for i := range 2000 {
		id := apply(CreatePartitions{Table: "shop.orders", Specs: dt(fmt.Sprint(i))}).IDs[0].First
		commit.Offsets = append(commit.Offsets, LakeOffsets{
			Partition: Some(PartitionID(id)), Buckets: []BucketOffset{{Offset: 1}},
		})
	}
	apply(SetLimits{Limits: Limits{Bytes: 1 << 20}})
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	res := apply(commit)
	runtime.ReadMemStats(&after)
	if allocated := after.TotalAlloc - before.TotalAlloc; res.Code != ErrNoSpace || allocated > 8<<20 {
		t.Errorf("the command allocated %d bytes and returned %v, want ErrNoSpace and at most 8 MiB", allocated, res.Err())
	}

	commit.Offsets = commit.Offsets[:2]
	apply(commit)
	apply(SetLimits{Limits: Limits{Bytes: 1}})
	commit.ID++
	if res := apply(commit); res.Code != Done {
		t.Errorf("updating existing offsets at the quota failed: %v", res.Err())
	}
}
