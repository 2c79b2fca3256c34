package routing

import (
	"errors"
	"fmt"
	"sync"

	"github.com/stavedb/stave/catalog"
)

// Activation notifies a tablet server of the state of one of its replicas. It has the bucket count, so that a leader
// knows its count as soon as it is ready.
type Activation struct {
	Bucket TableBucket
	// Table is the path and Partition the name, for refusals; they may be empty.
	Table, Partition string
	Count            int32
	Leading          bool // this server leads the bucket
	LeaderEpoch      catalog.LeaderEpoch
	BucketEpoch      catalog.BucketEpoch
	// ISR is kept and must not change.
	ISR []catalog.ServerID
}

// GuardUpdate is one step of the replica feed.
type GuardUpdate struct {
	// Incarnation and Revision are those of the state after the step. Zero: not known; the guard then does not check
	// the order of steps.
	Incarnation catalog.Incarnation
	Revision    catalog.Revision
	Reset       bool // forget all replicas first: the step is a snapshot
	Epochs      map[catalog.TableID]catalog.Epoch
	// Keyless are the tables in Epochs without a bucket key. Their rows may be in any bucket, so counts are not
	// checked.
	Keyless     map[catalog.TableID]bool
	Activations []Activation
	Removed     []TableBucket
	// DroppedTables and DroppedPartitions were dropped completely. Their ids are never reused.
	DroppedTables     []catalog.TableID
	DroppedPartitions map[catalog.TableID][]catalog.PartitionID
	// Past are dropped partitions whose rows are looked up in a historical partition with replicas on this server.
	Past []catalog.PastPartition
}

// ErrGuardOrder is returned for a step that is older than the previous step, or that has another incarnation without
// Reset.
var ErrGuardOrder = errors.New("routing: step out of order")

// CountError reports an activation with an impossible bucket count: below one, or different from the known count of
// the partition, which never changes. It means that the feed between the catalog and this server is broken. It
// unwraps to ErrBucketCount.
type CountError struct {
	Bucket TableBucket
	// Given is the count in the activation, Known the known count of the partition, or 0.
	Given, Known int32
}

// Error names bucket and counts.
func (e *CountError) Error() string {
	return fmt.Sprintf("%v: activation of %s with %d buckets, known are %d", ErrBucketCount, e.Bucket, e.Given, e.Known)
}

// Unwrap returns ErrBucketCount.
func (e *CountError) Unwrap() error { return ErrBucketCount }

// Guard refuses requests that were routed to a wrong bucket. A tablet server calls it before it executes a request.
// Activations and table epochs come from the replica feed. Checks run concurrently. Apply waits for running checks,
// and later checks see its changes.
type Guard struct {
	mu sync.RWMutex
	guardState
}

// guardState is the state of a guard. Guarded by Guard.mu.
type guardState struct {
	incarnation catalog.Incarnation
	revision    catalog.Revision
	tables      map[catalog.TableID]guardTable
	partitions  map[guardKey]*guardPartition
	past        map[pastKey]int32 // bucket counts
	goneTables  goneIDs[catalog.TableID]
	goneParts   goneIDs[catalog.PartitionID]
}

// goneLimit is the minimum number of dropped ids that are remembered.
const goneLimit = 1 << 16

// goneIDs are ids that were dropped, in two generations: when the young one is full it becomes the old one.
type goneIDs[T comparable] struct{ young, old map[T]bool }

func (g *goneIDs[T]) has(id T) bool { return g.young[id] || g.old[id] }

func (g *goneIDs[T]) add(id T) {
	if g.young == nil || len(g.young) >= goneLimit {
		g.young, g.old = map[T]bool{}, g.young
	}
	g.young[id] = true
}

// guardKey is a partition of a table; NoPartition for a table without partitions.
type guardKey struct {
	table     catalog.TableID
	partition catalog.PartitionID
}

// pastKey is a dropped partition by its name.
type pastKey struct {
	table catalog.TableID
	name  string
}

// guardTable is a table whose layout epoch is known.
type guardTable struct {
	epoch   catalog.Epoch
	keyless bool
}

// guardPartition holds the known state of a partition's buckets. Invariant:
// len(buckets) == count.
type guardPartition struct {
	path, name string
	count      int32
	buckets    []guardBucket
}

type guardBucket struct {
	here, leading bool
	// activated is set by the first activation; removed is the revision of the last removal.
	activated   bool
	leaderEpoch catalog.LeaderEpoch
	bucketEpoch catalog.BucketEpoch
	removed     catalog.Revision
	isr         []catalog.ServerID
}

// NewGuard returns a guard that knows no bucket and refuses every request.
func NewGuard() *Guard {
	g := &Guard{}
	g.reset()
	return g
}

// reset forgets all replicas.
func (s *guardState) reset() {
	s.tables, s.partitions, s.past = map[catalog.TableID]guardTable{}, map[guardKey]*guardPartition{}, map[pastKey]int32{}
}

// Count returns the bucket count of a partition that this server has, or had, replicas of.
func (g *Guard) Count(table catalog.TableID, partition catalog.PartitionID) (int32, bool) {
	g.mu.RLock()
	defer g.mu.RUnlock()
	p := g.partitions[guardKey{table, partition}]
	if p == nil {
		return 0, false
	}
	return p.count, true
}

// Replica returns the last activation of a bucket that is on this server.
func (g *Guard) Replica(b TableBucket) (Activation, bool) {
	g.mu.RLock()
	defer g.mu.RUnlock()
	p := g.partitions[guardKey{b.Table, b.Partition}]
	if p == nil || b.Bucket < 0 || b.Bucket >= p.count || !p.buckets[b.Bucket].here {
		return Activation{}, false
	}
	s := &p.buckets[b.Bucket]
	return Activation{
		Bucket: b, Table: p.path, Partition: p.name, Count: p.count, Leading: s.leading,
		LeaderEpoch: s.leaderEpoch, BucketEpoch: s.bucketEpoch, ISR: s.isr,
	}, true
}
