package state

import (
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

const (
	// maxRepairWork limits the work that one command spends on repairing its assignments. The remaining
	// partitions have consecutive IDs, which Fluss's algorithm spreads well.
	maxRepairWork = maxAtomicWork / 2
	// maxRepairServers is the largest pool whose assignments are repaired. Every repair reads the loads of all
	// servers, which would otherwise dominate the cost of a small command.
	maxRepairServers = 4096
	// readLoadWork is the work of looking up the loads of one server.
	readLoadWork = 32
)

// repairOrder lists the steps of a repair that follow GoalRacks.
//
// A new partition is first made even in itself, and no later step undoes that. It usually takes all of
// the table's writes, so it must not be piled onto a server that was just added. An even partition can
// also be dropped without unbalancing its table. The steps have no tolerance, which is left for such drops.
var repairOrder = [...]evenness{exactly(objectScope, 1), exactly(tableScope, 1), exactly(clusterScope, 1)}

// assignmentRepair improves the assignment of one new table or partition. A transaction reuses its memory.
type assignmentRepair struct {
	*topology
	tx      *Txn
	flat    []*host
	buckets [][]*host
}

// repairAssignment changes the replica lists of a new object of a table in place, for as long as a move
// improves a goal. It then evens out the preferred leaders in the same way. The lists must have the same
// length, and contain only live servers of the pool.
func (tx *Txn) repairAssignment(pool *serverPool, t *catalog.Table, lists [][]catalog.ServerID) {
	tooManyServers := len(pool.live) > maxRepairServers
	if tooManyServers || tx.repairWork >= maxRepairWork {
		return
	}

	if pool.topology == nil {
		pool.topology = tx.state.poolTopology(pool)
	}

	r := &tx.repair
	r.tx = tx
	r.topology = pool.topology
	r.readLoads(t)
	r.addBuckets(lists)
	for r.moveReplicas() {
	}
	for r.moveLeaders() {
	}

	for i, bucket := range r.buckets {
		for slot, h := range bucket {
			lists[i][slot] = h.id
		}
	}
}

// poolTopology returns a topology of the live servers of a pool.
func (s *State) poolTopology(pool *serverPool) *topology {
	servers := make([]*catalog.Server, len(pool.live))
	for i, c := range pool.live {
		servers[i], _ = s.Server(c.ID)
	}
	return newTopology(servers, isAssignable)
}

func (r *assignmentRepair) readLoads(t *catalog.Table) {
	r.examined = readLoadWork * len(r.eligible)
	set, partitioned := tree.Get(&r.tx.state.parts, t.ID)
	for _, h := range r.eligible {
		var own serverLoad
		if partitioned {
			own, _ = tree.Get(&set.loads, h.id)
		}
		total := r.tx.state.hostedBy(h.id)
		h.replicas = load{tableScope: int(own.replicas), clusterScope: total.replicas}
		h.leaders = load{tableScope: int(own.preferred), clusterScope: total.preferred}
	}
}

func (r *assignmentRepair) addBuckets(lists [][]catalog.ServerID) {
	r.flat = r.flat[:0]
	for _, list := range lists {
		r.flat = r.appendHosts(r.flat, list)
	}

	r.buckets = r.buckets[:0]
	n := len(lists[0])
	for i := range lists {
		bucket := r.flat[i*n : (i+1)*n]
		countBucket(bucket, 1)
		r.buckets = append(r.buckets, bucket)
	}
	r.updateLeast()
}

// charge records the work so far and the given work, and reports whether the repair may continue.
func (r *assignmentRepair) charge(work int) bool {
	done := int64(r.examined + work)
	r.examined = 0
	r.tx.addWork(done)
	r.tx.repairWork += done
	return r.tx.repairWork < maxRepairWork
}

// moveReplicas visits each bucket once for each step. It reports whether another call is needed.
func (r *assignmentRepair) moveReplicas() (moved bool) {
	for _, bucket := range r.buckets {
		m, ok := r.findRackMove(bucket)
		if ok {
			r.move(bucket, m)
			moved = true
		}
		if !r.charge(len(bucket) * len(bucket)) {
			return false
		}
	}

	for i := range repairOrder {
		for _, bucket := range r.buckets {
			m, ok := r.findEvenMove(bucket, &repairOrder[i])
			if ok {
				r.move(bucket, m)
				moved = true
			}
			if !r.charge(len(bucket)) {
				return false
			}
		}
	}
	return moved
}

// moveLeaders is like moveReplicas, but only reorders the lists.
func (r *assignmentRepair) moveLeaders() (moved bool) {
	for i := range repairOrder {
		for _, bucket := range r.buckets {
			for slot := 1; slot < len(bucket); slot++ {
				if repairOrder[i].admits(&bucket[0].leaders, &bucket[slot].leaders) {
					prefer(bucket, slot)
					moved = true
				}
			}
			if !r.charge(len(bucket)) {
				return false
			}
		}
	}
	return moved
}
