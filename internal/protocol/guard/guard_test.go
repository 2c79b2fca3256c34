package guard

import (
	"errors"
	"slices"
	"sync"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// testGuard wraps a Guard, and fails the test if Apply returns an error.
type testGuard struct {
	*Guard
	t testing.TB
}

func newTestGuard(t testing.TB) testGuard { return testGuard{New(), t} }

func (g testGuard) Apply(u Update) {
	g.t.Helper()
	if err := g.Guard.Apply(u); err != nil {
		g.t.Fatal(err)
	}
}

func bucketOf(p catalog.PartitionID, b int32) routing.TableBucket {
	return routing.TableBucket{Table: 1, Partition: p, Bucket: b}
}

func active(b routing.TableBucket, count int32, le catalog.LeaderEpoch, be catalog.BucketEpoch) []Activation {
	return []Activation{{Bucket: b, Count: count, Leading: true, LeaderEpoch: le, BucketEpoch: be}}
}

func (g testGuard) check(what string, b routing.TableBucket, count int32, want catalog.Code) {
	g.t.Helper()
	if got := g.Check(routing.Request{Bucket: b, Count: count}); got != want {
		g.t.Errorf("%s: code = %v, want %v", what, got, want)
	}
}

// A delayed activation does not resurrect a removed or dropped replica, and the rejection code
// distinguishes the two cases.
func TestGuard_DelayedActivation(t *testing.T) {
	g := newTestGuard(t)
	b := bucketOf(7, 0)
	c := bucketOf(8, 0)
	d := routing.TableBucket{Table: 2, Partition: routing.NoPartition}
	late := slices.Concat(active(b, 2, 3, 4), active(c, 2, 0, 0), active(d, 2, 0, 0))
	g.Apply(Update{Activations: late})
	g.check("there", b, 2, catalog.Done)
	g.Apply(Update{
		Removed: []routing.TableBucket{b}, DroppedTables: []catalog.TableID{2},
		DroppedPartitions: map[catalog.TableID][]catalog.PartitionID{1: {8}},
	})

	for _, what := range []string{"gone", "late activation", "after a snapshot"} {
		if what == "late activation" {
			g.Apply(Update{Activations: late, Epochs: map[catalog.TableID]catalog.Epoch{2: 0}})
		}
		if what == "after a snapshot" {
			g.Apply(Update{Reset: true, Activations: late[1:]})
		}
		g.check(what+", removed", b, 2, catalog.ErrUnknownTableOrBucket)
		g.check(what+", partition dropped", c, 2, catalog.ErrPartitionNotExists)
		g.check(what+", table dropped", d, 2, catalog.ErrTableNotExist)
		g.check(what+", table dropped, no count", d, 0, catalog.ErrTableNotExist)
		g.check(what+", unknown", bucketOf(99, 0), 2, catalog.ErrUnknownTableOrBucket)
	}
}

// A removed replica is reactivated by an activation with higher epochs, or by one with the same
// epochs and a later revision.
func TestGuard_Removed_Returns(t *testing.T) {
	g := newTestGuard(t)
	b := bucketOf(7, 0)
	g.Apply(Update{Revision: 5, Activations: active(b, 2, 3, 4)})
	g.Apply(Update{Revision: 6, Removed: []routing.TableBucket{b}})
	g.Apply(Update{Revision: 6, Activations: active(b, 2, 3, 4)})
	g.check("the same step", b, 2, catalog.ErrUnknownTableOrBucket)
	g.Apply(Update{Revision: 7, Activations: active(b, 2, 3, 4)})
	g.check("a later step", b, 2, catalog.Done)
	g.Apply(Update{Removed: []routing.TableBucket{b}})
	g.Apply(Update{Activations: active(b, 2, 3, 5)})
	g.check("a newer state", b, 2, catalog.Done)
}

func TestGuard_DroppedIDsAreLimited(t *testing.T) {
	g := newTestGuard(t)
	ids := func(from int) map[catalog.TableID][]catalog.PartitionID {
		var list []catalog.PartitionID
		for i := range droppedLimit {
			list = append(list, catalog.PartitionID(from+i))
		}
		return map[catalog.TableID][]catalog.PartitionID{1: list}
	}

	for i := range 4 {
		u := Update{DroppedPartitions: ids(i * droppedLimit)}
		for _, id := range u.DroppedPartitions[1] {
			u.DroppedTables = append(u.DroppedTables, catalog.TableID(id)+2)
		}
		g.Apply(u)
	}

	if n := len(g.droppedPartitions.young) + len(g.droppedPartitions.old); n > 2*droppedLimit {
		t.Errorf("guard remembers %d dropped partitions, want at most 2*droppedLimit", n)
	}
	if n := len(g.droppedTables.young) + len(g.droppedTables.old); n > 2*droppedLimit {
		t.Errorf("guard remembers %d dropped tables, want at most 2*droppedLimit", n)
	}

	g.check("the last", bucketOf(4*droppedLimit-1, 0), 1, catalog.ErrPartitionNotExists)
	g.check("65,535 before the last", bucketOf(3*droppedLimit, 0), 1, catalog.ErrPartitionNotExists)
	g.check("the first", bucketOf(0, 0), 1, catalog.ErrUnknownTableOrBucket)
}

// A partition's bucket count is immutable. An activation with a different count is an error, even
// in a snapshot. Such an activation leaves the partition unchanged, and the rest of the update is
// applied.
func TestGuard_ImpossibleCount(t *testing.T) {
	for _, reset := range []bool{false, true} {
		g := newTestGuard(t)
		g.Apply(Update{Activations: active(bucketOf(7, 0), 2, 1, 0)})
		u := Update{
			Reset: reset, Activations: slices.Concat(active(bucketOf(7, 1), 4, 9, 0), active(bucketOf(8, 0), 4, 0, 0)),
		}
		var wrong *CountError
		if err := g.Guard.Apply(u); !errors.As(err, &wrong) || wrong.Given != 4 || wrong.Known != 2 ||
			wrong.Bucket != bucketOf(7, 1) {
			t.Errorf("reset=%v: Apply() = %v, want a CountError for the bucket", reset, err)
		}

		want := catalog.Done
		if reset {
			want = catalog.ErrUnknownTableOrBucket
		}

		g.check("as before", bucketOf(7, 0), 2, want)
		g.check("the rest", bucketOf(8, 0), 4, catalog.Done)
	}

	g := newTestGuard(t)
	for _, n := range []int32{0, -1} {
		var wrong *CountError
		err := g.Guard.Apply(Update{Activations: active(bucketOf(7, 0), n, 0, 0)})
		if !errors.As(err, &wrong) || wrong.Given != n || wrong.Known != 0 {
			t.Errorf("Apply() with count %d = %v, want a CountError", n, err)
		}
		if g.partitions[1][7] != nil {
			t.Errorf("the guard recorded a partition with invalid count %d, want the partition to be ignored", n)
		}
	}

	if err := g.Guard.Apply(Update{Activations: active(bucketOf(7, 2), 2, 0, 0)}); err == nil {
		t.Errorf("Apply() with an out-of-range bucket = %v, want an error", err)
	}
	g.check("activation without a count is ignored", bucketOf(7, 0), 0, catalog.ErrUnknownTableOrBucket)
}

// If two activations have the same leader epoch, the one with the higher bucket epoch wins, and
// Replica returns it.
func TestGuard_BucketEpoch(t *testing.T) {
	g := newTestGuard(t)
	b := bucketOf(7, 0)
	a := active(b, 2, 3, 4)
	a[0].ISR = []catalog.ServerID{1, 2}
	g.Apply(Update{Activations: a})
	old := active(b, 2, 3, 3)
	old[0].Leading = false
	g.Apply(Update{Activations: old})
	g.check("lower bucket epoch", b, 2, catalog.Done)
	if r, ok := g.Replica(b); !ok || r.BucketEpoch != 4 || len(r.ISR) != 2 || r.LeaderEpoch != 3 {
		t.Errorf("Replica() = %+v, %v; want leader epoch 3, bucket epoch 4 and 2 ISR members", r, ok)
	}

	next := active(b, 2, 4, 0)
	next[0].Leading = false
	g.Apply(Update{Activations: next})
	g.check("higher leader epoch", b, 2, catalog.ErrNotLeaderOrFollower)
}

// Updates must arrive in order. A new incarnation requires a snapshot and clears the dropped IDs.
func TestGuard_StepOrder(t *testing.T) {
	g := newTestGuard(t)
	one := catalog.Incarnation{Number: 1}
	two := catalog.Incarnation{Number: 2}
	b := bucketOf(7, 0)
	g.Apply(Update{Incarnation: one, Revision: 9, Reset: true, Activations: active(b, 2, 0, 0)})
	g.Apply(Update{
		Incarnation: one, Revision: 9, DroppedPartitions: map[catalog.TableID][]catalog.PartitionID{1: {7}},
	})

	for _, u := range []Update{
		{Incarnation: one, Revision: 8}, {Incarnation: one, Revision: 8, Reset: true}, {Incarnation: two, Revision: 10},
	} {
		if err := g.Guard.Apply(u); !errors.Is(err, ErrOrder) {
			t.Errorf("%+v: %v", u, err)
		}
	}

	g.Apply(Update{Incarnation: two, Revision: 3, Reset: true, Activations: active(b, 5, 0, 0)})
	g.check("another history", b, 5, catalog.Done)
	if err := g.Guard.Apply(Update{Incarnation: one, Revision: 99, Reset: true}); !errors.Is(err, ErrOrder) {
		t.Errorf("Apply() from an old incarnation = %v, want ErrOrder", err)
	}
}

// The codes and errors for a request come from the same guard state, and a StaleError describes the
// current layout.
func TestGuard_RejectionsAreConsistent(t *testing.T) {
	g := newTestGuard(t)
	a := active(bucketOf(7, 0), 2, 0, 0)
	a[0].Table = "d.t"
	a[0].Partition = "p"
	inc := catalog.Incarnation{Number: 4}
	g.Apply(Update{
		Incarnation: inc, Revision: 12, Reset: true, Activations: a, Epochs: map[catalog.TableID]catalog.Epoch{1: 3},
	})

	err := g.CheckWhole([]routing.Request{{Bucket: bucketOf(7, 0), Count: 2}, {Bucket: bucketOf(7, 0), Count: 3}})
	g.Apply(Update{Revision: 13, DroppedTables: []catalog.TableID{1}})
	want := routing.StaleError{
		Incarnation: inc, Revision: 12, Bucket: bucketOf(7, 0), Table: "d.t", Partition: "p", Sent: 3, Count: 2, Epoch: 3,
	}
	var stale *routing.StaleError
	if !errors.As(err, &stale) || *stale != want {
		t.Errorf("CheckWhole() = %#v, want %#v", err, want)
	}
}

// Requests without counts are accepted until the first rescale, and rejected from then on.
func TestGuard_RequestWithoutCount(t *testing.T) {
	g := newTestGuard(t)
	g.Apply(Update{Epochs: map[catalog.TableID]catalog.Epoch{1: 0}, Activations: active(bucketOf(7, 0), 2, 0, 0)})
	g.check("before", bucketOf(7, 0), 0, catalog.Done)
	g.Apply(Update{Epochs: map[catalog.TableID]catalog.Epoch{1: 1}})
	g.check("after", bucketOf(7, 0), 0, catalog.ErrStaleMetadata)
	g.check("with a count", bucketOf(7, 0), 2, catalog.Done)
	g.Apply(Update{
		Reset: true, Epochs: map[catalog.TableID]catalog.Epoch{1: 0}, Activations: active(bucketOf(7, 0), 2, 0, 0),
	})
	g.check("a snapshot does not lower the epoch", bucketOf(7, 0), 0, catalog.ErrStaleMetadata)
}

// Each table in a request is checked against its own epoch.
func TestGuard_EpochPerTable(t *testing.T) {
	g := newTestGuard(t)
	other := routing.TableBucket{Table: 2, Partition: 8}
	g.Apply(Update{
		Epochs:      map[catalog.TableID]catalog.Epoch{1: 0, 2: 1},
		Activations: slices.Concat(active(bucketOf(7, 0), 2, 0, 0), active(other, 2, 0, 0)),
	})
	g.check("epoch 0", bucketOf(7, 0), 0, catalog.Done)
	var stale *routing.StaleError
	err := g.CheckWhole([]routing.Request{{Bucket: bucketOf(7, 0)}, {Bucket: other}})
	if !errors.As(err, &stale) || stale.Bucket != other {
		t.Errorf("CheckWhole() = %v, want a StaleError for the rescaled table", err)
	}
}

// All unpartitioned tables have the same partition ID, but each bucket in a request is checked
// against its own table's count.
func TestGuard_CheckWhole_TablesWithoutPartitions(t *testing.T) {
	g := newTestGuard(t)
	one := routing.TableBucket{
		Table:     1,
		Partition: routing.NoPartition,
	}
	two := routing.TableBucket{
		Table:     2,
		Partition: routing.NoPartition,
		Bucket:    2,
	}

	g.Apply(Update{Activations: slices.Concat(active(one, 2, 0, 0), active(two, 3, 0, 0))})
	valid := []routing.Request{{Bucket: one, Count: 2}, {Bucket: two, Count: 3}, {Bucket: one, Count: 2}}
	if err := g.CheckWhole(valid); err != nil {
		t.Errorf("CheckWhole() rejected valid requests: %v", err)
	}

	err := g.CheckWhole([]routing.Request{{Bucket: one, Count: 2}, {Bucket: two, Count: 2}})
	if !errors.Is(err, catalog.ErrStaleMetadata) {
		t.Errorf("CheckWhole() with the other table's count = %v, want STALE_METADATA", err)
	}
}

// CheckWhole returns the first rejection, at any position in the request.
func TestGuard_CheckWhole(t *testing.T) {
	g := newTestGuard(t)
	g.Apply(Update{Activations: slices.Concat(active(bucketOf(7, 0), 2, 0, 0), active(bucketOf(7, 1), 2, 0, 0))})
	good := routing.Request{
		Bucket: bucketOf(7, 0),
		Count:  2,
	}

	stale := routing.Request{
		Bucket: bucketOf(7, 1),
		Count:  3,
	}
	absent := routing.Request{
		Bucket: bucketOf(9, 0),
		Count:  2,
	}

	if err := g.CheckWhole([]routing.Request{good, good, good}); err != nil {
		t.Errorf("CheckWhole() of valid requests = %v, want nil", err)
	}
	if err := g.CheckWhole(nil); err != nil {
		t.Errorf("CheckWhole(nil) = %v, want nil", err)
	}

	for i := range 3 {
		list := []routing.Request{good, good, good}
		list[i] = stale
		var e *routing.StaleError
		if err := g.CheckWhole(list); !errors.As(err, &e) || e.Bucket != stale.Bucket || e.Sent != 3 || e.Count != 2 {
			t.Errorf("CheckWhole() with a stale request at index %d = %v, want a StaleError", i, err)
		}
	}

	if err := g.CheckWhole([]routing.Request{good, absent, stale}); !errors.Is(err, catalog.ErrUnknownTableOrBucket) {
		t.Errorf("CheckWhole() with two invalid requests = %v, want the first rejection", err)
	}
}

// The guard does not store an epoch that arrives after its table was dropped, because nothing would
// ever delete that epoch.
func TestGuard_EpochOfDroppedTable(t *testing.T) {
	g := newTestGuard(t)
	g.Apply(Update{Epochs: map[catalog.TableID]catalog.Epoch{1: 0, 2: 0}})
	g.Apply(Update{DroppedTables: []catalog.TableID{1}})
	if n := len(g.tables); n != 1 {
		t.Errorf("guard has %d table epochs after one of two tables was dropped, want 1", n)
	}
	g.Apply(Update{Epochs: map[catalog.TableID]catalog.Epoch{1: 0, 2: 1}})
	g.Apply(Update{Reset: true, Epochs: map[catalog.TableID]catalog.Epoch{1: 0, 2: 1}})
	if two, known := g.tables[2]; len(g.tables) != 1 || !known || two.epoch != 1 {
		t.Errorf("guard has %d table epochs and table 2 is at epoch %d, want only table 2 at epoch 1",
			len(g.tables), two.epoch)
	}
}

// Requests without a count are rejected until the epoch of their table is known.
func TestGuard_UnknownEpoch(t *testing.T) {
	g := newTestGuard(t)
	g.Apply(Update{Activations: active(bucketOf(7, 0), 2, 0, 0)})
	g.check("epoch unknown", bucketOf(7, 0), 0, catalog.ErrStaleMetadata)
	if got := g.CheckHistorical(routing.Request{Bucket: bucketOf(7, 0), Count: 2},
		routing.PastBucket{}); got != catalog.ErrStaleMetadata {
		t.Errorf("CheckHistorical() with an unknown epoch = %v, want STALE_METADATA", got)
	}

	g.Apply(Update{Epochs: map[catalog.TableID]catalog.Epoch{1: 0}})
	g.check("told", bucketOf(7, 0), 0, catalog.Done)
	if got := g.CheckHistorical(routing.Request{Bucket: bucketOf(7, 0), Count: 2},
		routing.PastBucket{}); got != catalog.Done {
		t.Errorf("CheckHistorical() with a known epoch = %v, want Done", got)
	}
}

// The rows of a table without a bucket key may be in any bucket. The guard therefore accepts a
// wrong or missing bucket count, at any epoch and after a snapshot. The bucket must still exist,
// and this server must lead it.
func TestGuard_WithoutBucketKey(t *testing.T) {
	g := newTestGuard(t)
	here := slices.Concat(active(bucketOf(7, 0), 2, 0, 0), active(bucketOf(7, 1), 2, 0, 0))
	here[1].Leading = false
	g.Apply(Update{
		Activations: here, Epochs: map[catalog.TableID]catalog.Epoch{1: 0}, Keyless: map[catalog.TableID]bool{1: true},
	})

	for _, epoch := range []catalog.Epoch{1, 2} {
		for _, count := range []int32{0, 2, 4} {
			g.check("led here", bucketOf(7, 0), count, catalog.Done)
			g.check("led elsewhere", bucketOf(7, 1), count, catalog.ErrNotLeaderOrFollower)
			g.check("no such bucket", bucketOf(7, 2), count, catalog.ErrUnknownTableOrBucket)
		}
		g.Apply(Update{
			Reset: epoch == 2, Activations: here, Epochs: map[catalog.TableID]catalog.Epoch{1: epoch},
			Keyless: map[catalog.TableID]bool{1: true},
		})
	}
}

// Applying 3,000 activations in one update has the same effect as applying them one at a time.
func TestGuard_ManyActivations(t *testing.T) {
	var list []Activation
	for i := range 3000 {
		list = append(list, active(bucketOf(catalog.PartitionID(i), 0), 1, 0, 0)...)
	}

	one := newTestGuard(t)
	one.Apply(Update{Activations: list})
	each := newTestGuard(t)
	for _, a := range list {
		each.Apply(Update{Activations: []Activation{a}})
	}

	for _, g := range []testGuard{one, each} {
		g.check("last", bucketOf(2999, 0), 1, catalog.Done)
		if n := len(g.partitions[1]); n != 3000 {
			t.Errorf("guard has %d partitions, want 3000", n)
		}
	}
}

func TestGuard_ReleasesTableWithItsLastPartition(t *testing.T) {
	g := newTestGuard(t)
	g.Apply(Update{Activations: slices.Concat(active(bucketOf(7, 0), 2, 0, 0), active(bucketOf(8, 0), 2, 0, 0))})

	g.Apply(Update{DroppedPartitions: map[catalog.TableID][]catalog.PartitionID{1: {7}}})
	g.check("remaining partition", bucketOf(8, 0), 2, catalog.Done)

	g.Apply(Update{DroppedPartitions: map[catalog.TableID][]catalog.PartitionID{1: {8}}})
	if n := len(g.partitions); n != 0 {
		t.Errorf("guard keeps the partitions of %d tables, want 0", n)
	}

	g.Apply(Update{Activations: active(bucketOf(9, 0), 4, 0, 0)})
	g.check("later partition", bucketOf(9, 0), 4, catalog.Done)
}

// Checking a request whose buckets are all accepted does not allocate.
func TestGuard_CheckWhole_NoAllocations(t *testing.T) {
	g := newTestGuard(t)
	g.Apply(Update{Activations: slices.Concat(active(bucketOf(7, 0), 2, 0, 0), active(bucketOf(8, 0), 2, 0, 0))})
	list := []routing.Request{{Bucket: bucketOf(7, 0), Count: 2}, {Bucket: bucketOf(8, 0), Count: 2}}
	if n := testing.AllocsPerRun(100, func() { g.CheckWhole(list); g.Check(list[0]) }); n != 0 {
		t.Errorf("got %v allocations, want 0", n)
	}
}

// Updates are atomic: concurrent checks never miss a bucket while a snapshot replaces all of them.
func TestGuard_Concurrent(t *testing.T) {
	g := newTestGuard(t)
	list := []routing.Request{{Bucket: bucketOf(7, 0), Count: 2}, {Bucket: bucketOf(7, 1), Count: 2}}
	both := func(epoch catalog.LeaderEpoch) []Activation {
		return slices.Concat(active(list[0].Bucket, 2, epoch, 0), active(list[1].Bucket, 2, epoch, 0))
	}
	g.Apply(Update{Activations: both(0)})
	var checks sync.WaitGroup
	for range 4 {
		checks.Go(func() {
			for range 2000 {
				if err := g.CheckWhole(list); err != nil {
					t.Errorf("a request was rejected during an update: %v", err)
				}
				g.Replica(list[0].Bucket)
			}
		})
	}

	for epoch := range catalog.LeaderEpoch(500) {
		g.Apply(Update{Reset: true, Activations: both(epoch + 1)})
	}
	checks.Wait()
}
