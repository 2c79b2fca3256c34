package state

import (
	"fmt"
	"runtime"
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tablerules"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// quickly applies commands without the checks of history.try, which scan the whole state.
func (h *history) quickly(n int, cmd func(i int) catalog.Command) {
	h.t.Helper()
	for i := range n {
		h.rev++
		if res, _ := h.tx.Apply(h.rev, h.env, cmd(i)); res.Rejection.Code != catalog.Done {
			h.t.Fatal(res.Err())
		}
	}
	h.last = h.tx.Publish()
}

// widePartitions returns a history with servers 0 and 1, and a table of n partitions whose 4,096
// buckets are all on server 0. It also returns the first bucket of each partition.
func widePartitions(t *testing.T, n int) (h *history, refs []catalog.BucketRef) {
	h = newPlacedHistory(t, 1, "1", 4096)
	h.quickly(n, func(i int) catalog.Command {
		return catalog.CreatePartitions{Table: "d.t", Specs: dt(fmt.Sprint("p", i))}
	})
	h.servers(1)
	for i := range n {
		refs = append(refs, partitionRef(h, fmt.Sprint("p", i), 0))
	}
	return h, refs
}

func TestDropPartitions_TooLargeNamesWhatFits(t *testing.T) {
	testkit.Slow(t)
	h, refs := widePartitions(t, 40)
	drop := catalog.DropPartitions{Table: "d.t"}
	for _, ref := range refs {
		drop.IDs = append(drop.IDs, ref.Partition.V)
	}
	res := h.mustReject(catalog.ErrTooLarge, drop, "40 partitions")
	drop.IDs = drop.IDs[:res.Rejection.Limit]
	h.must(drop)
}

func TestRebalance_ManyReplicasFitFewerMoves(t *testing.T) {
	h := newPlacedHistory(t, tablerules.MaxReplication, fmt.Sprint(tablerules.MaxReplication), 256)
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("a")})
	h.servers(tablerules.MaxReplication)
	var moves []catalog.Move
	for i := range 256 {
		ref := partitionRef(h, "a", i)
		_, from, _ := h.last.Bucket(ref)
		moves = append(
			moves,
			catalog.Move{Bucket: ref, From: from, To: append(slices.Clone(from[1:]), tablerules.MaxReplication)},
		)
	}

	fit := h.mustReject(catalog.ErrTooLarge, catalog.StartRebalance{ID: "r", Moves: moves}, "256 moves").Rejection.Limit
	plan, err := h.last.PlanRebalance(0)
	if err != nil || len(plan.Moves) != int(fit) || !plan.More {
		t.Fatalf("got the error %v, want a partial plan of %d moves", err, fit)
	}

	h.must(catalog.Reassign{Moves: moves[:fit]})
	h.mustReject(catalog.ErrTooLarge, catalog.Reassign{Moves: moves[fit : fit+1]}, "for buckets of this size")
}

func TestReassign_CannotGrowPartitionBeyondReplicaLimit(t *testing.T) {
	h := newPlacedHistory(t, 3, "1", 4)
	h.must(catalog.CreatePartitions{Table: "d.t", Specs: dt("a")})
	h.must(catalog.SetLimits{Limits: catalog.Limits{Replicas: 7}})
	grow := func(i int) catalog.Reassign {
		return catalog.Reassign{Moves: []catalog.Move{{Bucket: partitionRef(h, "a", i), To: ids(0, 1, 2)}}}
	}
	h.must(grow(0))
	h.mustReject(catalog.ErrTooLarge, grow(1), "8 bucket replicas, limit 7")
}

func TestDropDatabase_TooLarge(t *testing.T) {
	h := newPlacedHistory(t, 1, "1", 1)
	h.quickly(40, func(i int) catalog.Command { return plainTable(fmt.Sprint("d.x", i), 4096) })
	h.mustReject(catalog.ErrTooLarge, catalog.DropDatabase{Name: "d", Cascade: true}, "has 41 tables, but")
}

// A table that is too large to scan must still be deleted by a server that only its last partition
// uses, and by one that only has a moved replica.
func TestDropTable_TooLargeToScan(t *testing.T) {
	testkit.Slow(t)
	h := newPlacedHistory(t, 16, "16", 4096)
	h.quickly(20, func(i int) catalog.Command {
		return catalog.CreatePartitions{Table: "d.t", Specs: dt(fmt.Sprint("p", i))}
	})

	h.servers(16, 17)
	h.must(
		catalog.CreatePartitions{Table: "d.t", Specs: dt("z"), Assignment: slices.Repeat([][]catalog.ServerID{{16}}, 4096)},
	)
	h.tx.requestDeletions(partitionRef(h, "z", 0), ids(17))
	h.must(catalog.DropTable{Table: "d.t"})
	if work := h.tx.Work(); work > stepBytes.Get()*9/8 {
		t.Errorf("the drop did %d units of work, want about one step", work)
	}

	for d := range h.last.DroppedTables() {
		if len(d.Pending) != 18 {
			t.Errorf("the deletion is pending on %v, want all 18 servers", d.Pending)
		}
	}

	h.quickly(20, func(int) catalog.Command { return SweepDropped{Max: 4096} })
	if err := h.last.Check(); err != nil || h.last.Sweeping() {
		t.Errorf("rows remain after the sweep; check: %v", err)
	}
	wantEqual(t, "deletions of moved replicas, which do not wait for the table", tree.Len(&h.last.droppedBuckets), 1)
}

func TestSweepDropped_StartsBehindNeededRecords(t *testing.T) {
	h := newPlacedHistory(t, 1, "1", 1)
	needed := catalog.PartitionID(stepBytes.Get() / 176)
	for id := range needed {
		h.tx.putDropped(nil,
			&catalog.DroppedObject{Partition: catalog.Some(id), Path: "d.t", Pending: []catalog.PendingDeletion{{Server: 0}}})
	}

	h.tx.state.cluster.NextPartition = needed
	h.create("d.t", "p")
	h.tx.putDropped(nil, &catalog.DroppedObject{ // as if its server had been unregistered late in a step
		Partition: catalog.Some(needed),
		Bucket:    catalog.Some[catalog.BucketID](0),
		Path:      "d.t",
		Pending:   []catalog.PendingDeletion{{Server: 9}},
	})

	h.last = h.tx.Publish()
	purge := SweepDropped{Max: 10, Before: 1}
	h.mustNotChange(purge)
	purge.From = h.last.Forgettable(purge.Before)
	h.must(purge)
	if h.last.Forgettable(purge.Before).Set || tree.Len(&h.last.droppedParts) != int(needed) {
		t.Errorf("the purge from %+v did not remove exactly the last record", purge.From)
	}
}

func TestAssignPending_RunsInSteps(t *testing.T) {
	testkit.Slow(t)
	h := newPlacedHistory(t, 0, "1", 1)
	h.quickly(int(stepBytes.Get())/(2*readRowWork),
		func(i int) catalog.Command { return plainTable(fmt.Sprint("d.a", i), 1, replication(2)) })
	h.quickly(4000, func(i int) catalog.Command { return plainTable(fmt.Sprint("d.b", i), 1) })
	h.quickly(1, func(int) catalog.Command { return catalog.CreatePartitions{Table: "d.t", Specs: dt("p")} })
	h.quickly(1, func(int) catalog.Command { return h.restarted(0) })
	steps := 0
	for ; h.last.Assignable().Set && steps < 10; steps++ {
		h.quickly(1, func(int) catalog.Command { return syscmd.AssignPending{From: h.last.Assignable()} })
	}

	if n := h.last.Counts().Unassigned; steps != 2 || n != int(stepBytes.Get())/(2*readRowWork) {
		t.Errorf("%d steps left %d objects unassigned, want 2 steps that leave only the tables with two replicas", steps, n)
	}
}

func TestAdjustISR_DefersRowsBeyondOneStep(t *testing.T) {
	h, refs := widePartitions(t, 7)
	cmd := syscmd.AdjustISR{Incarnation: h.incarnation(0)}
	for _, ref := range append(refs, catalog.BucketRef{Table: refs[0].Table, Partition: refs[0].Partition, Bucket: 1}) {
		cmd.Changes = append(cmd.Changes, syscmd.ISRChange{Bucket: ref, ISR: ids(0)})
	}
	want := append(slices.Repeat([]catalog.Code{catalog.Done}, 5), catalog.ErrBusy, catalog.ErrBusy, catalog.Done)
	if got := h.must(cmd).Buckets; !slices.Equal(got, want) {
		t.Errorf("codes = %v, want %v", got, want)
	}
}

func TestRebalance_StartsAndRollsBackInSteps(t *testing.T) {
	testkit.Slow(t)
	h, refs := widePartitions(t, 12)
	var moves []catalog.Move
	for _, ref := range refs {
		moves = append(moves, catalog.Move{Bucket: ref, From: ids(0), To: ids(1)})
	}

	copying := func() int {
		return len(
			slices.DeleteFunc(slices.Clone(moves), func(m catalog.Move) bool { return h.last.Phase(m) != catalog.MoveCopying }),
		)
	}
	h.must(catalog.Reassign{Moves: moves})
	if copying() == len(moves) {
		t.Error("one command started all moves")
	}

	step := StepRebalance{ID: h.last.Rebalance().ID}
	h.must(step)
	if copying() != len(moves) {
		t.Fatalf("%d moves have started, want all %d", copying(), len(moves))
	}
	if res := h.must(catalog.CancelRebalance{}); !res.More || int(res.Moves) != len(moves) || copying() == 0 {
		t.Errorf("the cancellation returned %+v, and left %d moves for later steps", res, copying())
	}

	h.mustReject(catalog.ErrRebalanceFailure, catalog.Reassign{Moves: moves[:1]}, "rolling back")
	if _, due := h.last.RebalanceDue(0); !due {
		t.Error("the rest of the rollback is not due")
	}

	h.must(step)
	if copying() > 0 || h.last.Rebalance().Status != catalog.RebalanceCanceled {
		t.Errorf("%d moves are in flight and the status is %d, want 0 and canceled", copying(), h.last.Rebalance().Status)
	}
}

func TestImport_FinishesTablesInSteps(t *testing.T) {
	h := newHistory(t)
	batch := syscmd.ImportBatch{Import: importID, Databases: []catalog.Database{{Name: "shop"}}, Last: true}
	for id := range catalog.TableID(3000) {
		batch.Tables = append(batch.Tables, exportedTable(id, fmt.Sprint("shop.t", id), 1))
	}

	if !h.must(batch).More {
		t.Fatal("one command finished all tables")
	}

	for h.must(syscmd.ImportBatch{Import: importID, Last: true}).More {
	}
	if tree.Len(&h.last.imports) > 0 ||
		slices.ContainsFunc(slices.Collect(h.last.Tables("")), (*catalog.Table).Importing) {
		t.Error("the import is not complete")
	}
}

func TestAlterTable_LimitsSchemaHistory(t *testing.T) {
	h := newPlacedHistory(t, 0, "1", 1)
	comment := string(make([]byte, maxComment))
	add := func(i int) catalog.Command {
		return catalog.AlterTable{
			Table:      "d.t",
			AddColumns: []catalog.NewColumn{{Name: fmt.Sprint("c", i), Type: "INT", Comment: comment}},
		}
	}
	h.quickly(89, add)
	h.mustReject(catalog.ErrTooLarge, add(89), "schema versions")
	h.must(catalog.AlterTable{Table: "d.t", Comment: catalog.Some("still alterable")})
}

// A row is written once, however many of its buckets a command changes.
func TestAdjustISR_ChargesRowOnce(t *testing.T) {
	h, ref := replicated(t, 3, catalog.StorageSynced)
	b, replicas := h.bucket(ref)
	edits := h.tx.editBuckets()
	for range 2 {
		edits.set(ref, catalog.Bucket{BucketState: b, Replicas: replicas})
		wantEqual(t, "expected writes", edits.writing, 2*sizeOf(h.partition("d.t", "p")))
	}
}

// The leader schedules commands by their work, so a command must not be able to read many rows for free.
func TestWork_GrowsWithWhatIsOnlyRead(t *testing.T) {
	h, ref := replicated(t, 3, catalog.StorageSynced)
	h.must(catalog.PutKV{Key: "k"})
	session := h.client()
	table := h.table("d.t")
	lease := h.incarnation(0)
	cases := map[string]func(n int) catalog.Command{
		"comparisons": func(n int) catalog.Command {
			return catalog.Txn{Compares: slices.Repeat([]catalog.Compare{{Key: "k", Exists: catalog.Some(true)}}, n)}
		},
		"missing keys": func(n int) catalog.Command {
			return catalog.Txn{Ops: numbered(n, func(key string) catalog.Op { return catalog.Op{Key: key, Delete: true} })}
		},
		"renewals": func(n int) catalog.Command {
			return RenewLeases{Clients: slices.Repeat([]catalog.ClientID{session}, n)}
		},
		"existing partitions": func(n int) catalog.Command {
			return catalog.CreatePartitions{Table: "d.t", Specs: slices.Repeat(dt("p"), n), IfNotExists: true}
		},
		"retained partitions": func(n int) catalog.Command {
			return ExpirePartitions{Table: table.ID, Revision: table.Revision, Retained: make([]catalog.PartitionID, n)}
		},
		"inventory": func(n int) catalog.Command {
			return syscmd.ReportUnassigned{Incarnation: lease, Replicas: slices.Repeat([]catalog.BucketRef{ref}, n)}
		},
		"deleted objects": func(n int) catalog.Command {
			return h.removalReport(nil, slices.Repeat([]catalog.ObjectRef{{Table: table.ID + 1}}, n)...)
		},
		"elections": func(n int) catalog.Command {
			return catalog.ElectLeaders{Buckets: slices.Repeat([]catalog.BucketRef{ref}, n)}
		},
		"lake offsets": func(n int) catalog.Command {
			return catalog.CommitLakeSnapshot{Table: "d.t", ID: 1, Offsets: make([]catalog.LakeOffsets, n)}
		},
		"znode checks": func(n int) catalog.Command {
			return syscmd.RepairZnodes{Ops: slices.Repeat([]znode.RepairOp{{Type: znode.Check, Path: "/"}}, n)}
		},
	}

	workOf := func(cmd catalog.Command) int64 {
		tx := h.last.Begin()
		tx.Apply(h.rev+1, h.env, cmd)
		return tx.Work()
	}
	for name, build := range cases {
		if few, many := workOf(build(1)), workOf(build(101)); many < few+100 {
			t.Errorf("%s: the work of 1 item is %d, and that of 101 items is %d", name, few, many)
		}
	}
}

// A drop measures the table's remote storage, which has a list of snapshots for each bucket.
func TestWork_OfSurveyGrowsWithSnapshotLists(t *testing.T) {
	h, refs := widePartitions(t, 1)
	surveyWork := func() int64 {
		tx := h.last.Begin()
		table, _ := h.last.TableByID(refs[0].Table)
		tx.surveyTable(table)
		return tx.Work()
	}
	before := surveyWork()

	const buckets = 4096
	refs[0].Bucket = buckets - 1
	snapshot := catalog.SnapshotCommit{Bucket: refs[0], Snapshot: catalog.BucketSnapshot{ID: 1}}
	h.must(catalog.CommitSnapshots{Incarnation: h.incarnation(0), Snapshots: []catalog.SnapshotCommit{snapshot}})
	if added := surveyWork() - before; added < buckets {
		t.Errorf("the snapshot lists of %d buckets added %d units of work, want at least one each", buckets, added)
	}
}

// The size of these commands does not limit how many drop records they read.
func TestWork_GrowsWithSkippedDropRecords(t *testing.T) {
	h, _ := replicated(t, 3, catalog.StorageSynced)
	listed := h.rev
	for range 50 {
		h.must(catalog.DropPartitions{Table: "d.t", Specs: dt("p")})
		h.create("d.t", "p")
	}
	h.must(catalog.DropTable{Table: "d.t"})
	h.must(ordersTable("d.t", 1))
	const wanted = 50 * readRowWork

	h.mustNotChange(catalog.Purge{Table: "d.t", Through: listed})
	if work := h.tx.Work(); work < wanted {
		t.Errorf("a purge that skips 50 newer records did %d units of work, want at least %d", work, wanted)
	}

	h.mustReject(catalog.ErrPartitionNotExists, catalog.Undrop{Table: "d.t", Partition: "p"})
	if work := h.tx.Work(); work < wanted {
		t.Errorf("an undrop that skips 50 records of another table did %d units of work, want at least %d", work, wanted)
	}
}

// The search for the drop record of a successor can visit every dropped table.
func TestWork_OfReplacementGrowsWithDroppedTables(t *testing.T) {
	h, commit := recovered(t, newResharding(t, true, 3))
	reportWork := func() int64 {
		tx := h.last.Begin()
		tx.Apply(h.rev+1, h.env, h.removalReport([]catalog.Replacement{commit}))
		return tx.Work()
	}
	before := reportWork()

	for range 50 {
		h.must(ordersTable("d.other", 1))
		h.must(catalog.DropTable{Table: "d.other"})
	}
	if added, wanted := reportWork()-before, int64(50*readRowWork); added < wanted {
		t.Errorf("50 dropped tables added %d units of work, want at least %d", added, wanted)
	}
}

// A purge of a database searches all of its tables for expired partitions.
func TestWork_OfPurgeGrowsWithTables(t *testing.T) {
	h := newPlacedHistory(t, 0, "1", 1)
	h.quickly(50, func(i int) catalog.Command { return ordersTable(fmt.Sprint("d.t", i), 1) })

	h.mustNotChange(catalog.Purge{Database: "d"})
	if work, wanted := h.tx.Work(), int64(50*readRowWork); work < wanted {
		t.Errorf("a purge that searches 50 tables did %d units of work, want at least %d", work, wanted)
	}
}

// allocatedBy returns the number of bytes that a command allocates.
func (h *history) allocatedBy(cmd catalog.Command) (catalog.Result, int64) {
	var before, after runtime.MemStats
	h.rev++
	runtime.ReadMemStats(&before)
	res, _ := h.tx.Apply(h.rev, h.env, cmd)
	runtime.ReadMemStats(&after)
	return res, int64(after.TotalAlloc - before.TotalAlloc)
}

func TestCommitLakeSnapshot_CostFollowsRequest(t *testing.T) {
	const partitions, buckets = 272, 4096
	h := newPlacedHistory(t, 0, "1", buckets)
	commit := catalog.CommitLakeSnapshot{Table: "d.t", ID: 1}
	h.quickly(partitions, func(i int) catalog.Command {
		commit.Offsets = append(commit.Offsets, catalog.LakeOffsets{
			Partition: catalog.Some(catalog.PartitionID(i)),
			Buckets:   []catalog.BucketOffset{{Bucket: catalog.BucketID(i), Position: atOffset(7)}},
		})
		return catalog.CreatePartitions{Table: "d.t", Specs: dt(fmt.Sprint("p", i))}
	})

	res, allocated := h.allocatedBy(commit)
	if res.Rejection.Code != catalog.ErrTooLarge || allocated > buckets*positionBytes {
		t.Errorf("got %v after allocating %d bytes, want TOO_LARGE for less than one list", res.Err(), allocated)
	}

	commit.Offsets = commit.Offsets[:res.Rejection.Limit]
	for ; commit.ID <= 2; commit.ID++ {
		res, allocated = h.allocatedBy(commit)
		if res.Err() != nil || allocated > partitions*buckets*positionBytes/4 {
			t.Errorf("got %v after allocating %d bytes, want a fraction of the lists", res.Err(), allocated)
		}
	}
}

func TestCommitSnapshots_CostFollowsRequest(t *testing.T) {
	h, refs := widePartitions(t, 1)
	refs[0].Bucket = 4095
	commit := func(id catalog.SnapshotID) catalog.Command {
		snapshot := catalog.SnapshotCommit{Bucket: refs[0], Snapshot: catalog.BucketSnapshot{ID: id}}
		return catalog.CommitSnapshots{Incarnation: h.incarnation(0), Snapshots: []catalog.SnapshotCommit{snapshot}}
	}
	h.must(commit(1))

	res, allocated := h.allocatedBy(commit(2))
	if !res.Changed || allocated > 4096*sliceBytes/4 {
		t.Errorf("got %+v after allocating %d bytes, want a fraction of the list", res, allocated)
	}
	h.must(commit(3))
}
