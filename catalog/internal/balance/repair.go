package balance

import (
	"github.com/stavedb/stave/catalog"
)

// readLoadWork is the work of looking up the loads of one server.
const readLoadWork = 32

// repairOrder lists the steps of a repair that follow GoalRacks.
//
// A new partition is first made even in itself, and no later step undoes that. It usually takes all of
// the table's writes, so it must not be piled onto a server that was just added. An even partition can
// also be dropped without unbalancing its table. The steps have no tolerance, which is left for such drops.
var repairOrder = [...]evenness{exactly(objectScope, 1), exactly(tableScope, 1), exactly(clusterScope, 1)}

// Load is what a server hosts before a repair, of the new object's table and of all tables.
type Load struct {
	TableReplicas, TablePreferred int
	TotalReplicas, TotalPreferred int
}

// Repairer improves the assignments of new tables and partitions. It reuses its memory, and the zero value is ready to use.
type Repairer struct {
	*Topology
	flat    []*host
	buckets [][]*host
	// The current repair stops once its work has reached the budget.
	work, budget int64
}

// Repair changes the replica lists of a new object in place, for as long as a move improves a goal. It then evens
// out the preferred leaders in the same way. The lists must have the same length, and contain only assignable
// servers of the topology. Repair stops early once it has used up the budget, and returns the work that it did.
func (r *Repairer) Repair(
	servers *Topology, loadOf func(catalog.ServerID) Load, lists [][]catalog.ServerID, budget int64,
) int64 {
	r.Topology = servers
	r.work = 0
	r.budget = budget
	r.readLoads(loadOf)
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
	return r.work
}

func (r *Repairer) readLoads(loadOf func(catalog.ServerID) Load) {
	r.examined = readLoadWork * len(r.eligible)
	for _, h := range r.eligible {
		l := loadOf(h.id)
		h.replicas = load{tableScope: l.TableReplicas, clusterScope: l.TotalReplicas}
		h.leaders = load{tableScope: l.TablePreferred, clusterScope: l.TotalPreferred}
	}
}

func (r *Repairer) addBuckets(lists [][]catalog.ServerID) {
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
func (r *Repairer) charge(work int) bool {
	r.work += int64(r.examined + work)
	r.examined = 0
	return r.work < r.budget
}

// moveReplicas visits each bucket once for each step. It reports whether another call is needed.
func (r *Repairer) moveReplicas() (moved bool) {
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
func (r *Repairer) moveLeaders() (moved bool) {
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
