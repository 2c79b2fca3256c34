// Package guard validates the bucket and the bucket count of requests to a tablet server. It does
// not check the lease; package tablet does that.
package guard

import (
	"errors"
	"fmt"
	"sync"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/routing"
)

// Activation notifies a tablet server of the state of one of its replicas. It includes the bucket
// count, so that a leader can validate requests as soon as it is activated.
type Activation struct {
	Bucket routing.TableBucket
	// Table is the table path. It is only used in errors and may be empty.
	Table string
	// Partition is the partition name. It is only used in errors and may be empty.
	Partition   string
	Count       int32
	Leading     bool // set if this server leads the bucket
	LeaderEpoch catalog.LeaderEpoch
	BucketEpoch catalog.BucketEpoch
	// ISR is retained by the guard and must not be modified.
	ISR []catalog.ServerID
}

// Update is one update from the replica feed.
type Update struct {
	// Incarnation and Revision identify the catalog state after the update. If they are zero, the
	// guard does not check the order of updates.
	Incarnation catalog.Incarnation
	Revision    catalog.Revision
	Reset       bool // set if the update is a snapshot that replaces all replicas
	Epochs      map[catalog.TableID]catalog.Epoch
	// Keyless contains the tables in Epochs that have no bucket key. Their rows may go to any
	// bucket, so the guard does not check bucket counts for them.
	Keyless     map[catalog.TableID]bool
	Activations []Activation
	Removed     []routing.TableBucket
	// DroppedTables and DroppedPartitions list permanently dropped objects. Their IDs are never
	// reused.
	DroppedTables     []catalog.TableID
	DroppedPartitions map[catalog.TableID][]catalog.PartitionID
	// Past lists the bucket counts of dropped partitions. A table's historical partition serves
	// lookups in its dropped partitions, so Past only covers tables whose historical partition has
	// a replica on this server.
	Past []catalog.PastPartition
}

// ErrOrder is returned for an update that is older than the previous one, or that changes the
// incarnation without setting Reset.
var ErrOrder = errors.New("guard: update out of order")

// CountError reports an activation with an invalid bucket count. A count is invalid if it is less
// than 1, or if it differs from the partition's known count, which never changes. The error
// indicates a bug in the replica feed.
type CountError struct {
	Bucket routing.TableBucket
	// Given is the count in the activation.
	Given int32
	// Known is the partition's known count, or 0 if there is none.
	Known int32
}

// Error implements the error interface.
func (e *CountError) Error() string {
	return fmt.Sprintf("activation of %s specifies %s, but the known count is %d", e.Bucket,
		plural.Count(e.Given, "bucket"), e.Known)
}

// Guard rejects misrouted requests. A tablet server consults the guard before executing each
// request, and keeps the guard up to date with activations and table epochs from the replica feed.
//
// Guard is safe for concurrent use. Checks run in parallel. Apply waits for running checks, and its
// changes are visible to all later checks.
type Guard struct {
	mu sync.RWMutex
	guardState
}

// guardState is the state of a guard. Protected by Guard.mu.
type guardState struct {
	incarnation       catalog.Incarnation
	revision          catalog.Revision
	tables            map[catalog.TableID]guardTable
	partitions        partitionMap
	past              byTable[string, int32] // bucket counts of dropped partitions, by name
	droppedTables     droppedIDs[catalog.TableID]
	droppedPartitions droppedIDs[catalog.PartitionID]
}

// droppedLimit is the size of one generation of droppedIDs. The guard remembers at least this many
// dropped IDs.
const droppedLimit = 1 << 16

// droppedIDs is a size-limited set of dropped IDs, kept in two generations. When the young
// generation is full, it replaces the old generation.
type droppedIDs[T comparable] struct{ young, old map[T]bool }

func (g *droppedIDs[T]) has(id T) bool { return g.young[id] || g.old[id] }

func (g *droppedIDs[T]) add(id T) {
	if g.young == nil || len(g.young) >= droppedLimit {
		g.old = g.young
		g.young = map[T]bool{}
	}
	g.young[id] = true
}

func (g *droppedIDs[T]) remove(id T) {
	delete(g.young, id)
	delete(g.old, id)
}

// guardKey identifies a partition. The partition is NoPartition for an unpartitioned table.
type guardKey struct {
	table     catalog.TableID
	partition catalog.PartitionID
}

func keyOf(b routing.TableBucket) guardKey { return guardKey{table: b.Table, partition: b.Partition} }

// byTable groups a map by table, so that dropping a table does not visit the entries of the others.
type byTable[K comparable, V any] map[catalog.TableID]map[K]V

func (m byTable[K, V]) put(table catalog.TableID, key K, value V) {
	if m[table] == nil {
		m[table] = map[K]V{}
	}
	m[table][key] = value
}

// remove also releases the map of a table that has no entries left. A server that hosts nothing of a table is not told
// when the table is dropped.
func (m byTable[K, V]) remove(table catalog.TableID, key K) {
	delete(m[table], key)
	if len(m[table]) == 0 {
		delete(m, table)
	}
}

type partitionMap = byTable[catalog.PartitionID, *guardPartition]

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
	hosted      bool // this server has a replica
	leading     bool // this server is the leader
	activated   bool // the bucket was activated at least once, so the epochs are valid
	leaderEpoch catalog.LeaderEpoch
	bucketEpoch catalog.BucketEpoch
	removedAt   catalog.Revision // when the replica was last removed from this server
	isr         []catalog.ServerID
}

// New returns an empty guard, which rejects every request.
func New() *Guard {
	g := &Guard{}
	g.reset()
	return g
}

// reset forgets all replicas.
func (s *guardState) reset() {
	s.tables = map[catalog.TableID]guardTable{}
	s.partitions = partitionMap{}
	s.past = byTable[string, int32]{}
}

// Replica returns the latest activation of a bucket, and reports whether this server hosts the
// bucket.
func (g *Guard) Replica(b routing.TableBucket) (Activation, bool) {
	g.mu.RLock()
	defer g.mu.RUnlock()
	p := g.partitions[b.Table][b.Partition]
	if p == nil || b.Bucket < 0 || b.Bucket >= p.count || !p.buckets[b.Bucket].hosted {
		return Activation{}, false
	}
	s := &p.buckets[b.Bucket]
	return Activation{
		Bucket: b, Table: p.path, Partition: p.name, Count: p.count, Leading: s.leading,
		LeaderEpoch: s.leaderEpoch, BucketEpoch: s.bucketEpoch, ISR: s.isr,
	}, true
}
