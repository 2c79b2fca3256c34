package state

import (
	"slices"
	"strings"
	"unique"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/election"
	"github.com/stavedb/stave/catalog/internal/serverlist"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// candidate is a tablet server that can be assigned replicas.
type candidate struct {
	ID   catalog.ServerID
	Rack rack
}

// rack is the name of a rack. It is interned, because placing 128 replicas compares names 8,000 times.
type rack = unique.Handle[string]

func newCandidate(id catalog.ServerID, rack string) candidate {
	return candidate{ID: id, Rack: unique.Make(rack)}
}

func (c candidate) hasNoRack() bool { return c.Rack.Value() == "" }

// alternateRacks orders servers round-robin by rack, with the racks sorted by name.
func alternateRacks(servers []candidate) (order []candidate, racks int) {
	var lists [][]candidate
	index := map[rack]int{}
	for _, s := range servers {
		i, ok := index[s.Rack]
		if !ok {
			i = len(lists)
			index[s.Rack] = len(lists)
			lists = append(lists, nil)
		}
		lists[i] = append(lists[i], s)
	}

	slices.SortFunc(lists, func(a, b []candidate) int { return strings.Compare(a[0].Rack.Value(), b[0].Rack.Value()) })
	for _, list := range lists {
		slices.SortFunc(list, func(a, b candidate) int { return int(a.ID) - int(b.ID) })
	}

	order = make([]candidate, 0, len(servers))
	for i := 0; len(lists) > 0; i++ {
		for _, list := range lists {
			order = append(order, list[i])
		}
		lists = slices.DeleteFunc(lists, func(list []candidate) bool { return len(list) == i+1 })
	}
	return order, len(index)
}

// nextRack returns the index of the first server whose rack is not among the used ones. It starts at
// index i and wraps around. The servers must be ordered by alternateRacks.
//
// Each round of that order lists a subset of the previous round's racks. Once a used rack repeats,
// no later round has an unused one, so the search returns to the first round.
func nextRack(order []candidate, i int, used []rack) (int, bool) {
	for _, from := range [...]int{i, 0} {
		for j := from; j < min(len(order), from+len(used)+1); j++ {
			if !slices.Contains(used, order[j].Rack) {
				return j, true
			}
		}
	}
	return 0, false
}

// follower returns the index of the server that hosts a bucket's j-th follower, given the index of
// the server that hosts its leader.
func follower(first, shift, j, n int) int { return (first + 1 + (shift+j)%(n-1)) % n }

// assignment is the memory that assign reuses for its result.
type assignment struct {
	flat  []catalog.ServerID
	lists [][]catalog.ServerID
}

// assign distributes bucket replicas across N servers, using the algorithm of Apache Fluss and
// Kafka. Each returned list starts with the bucket's preferred leader. The lists are valid until
// the next call.
//
// If racks are not used, the first replica of bucket b is at server index (b + start) mod N.
// Follower j is 1 + (shift + j) mod (N-1) positions after the first replica. The shift increases
// after every N buckets. If racks are used, each follower is placed on a rack that has no replica
// of the bucket yet, if such a rack exists.
//
// The server list must be ordered by alternateRacks. A rack count of 0 means that racks are not
// used.
func (a *assignment) assign(
	order []candidate,
	racks int,
	buckets, replication int32,
	start, shift int,
) [][]catalog.ServerID {
	n := len(order)
	r := int(replication)
	a.flat = slices.Grow(a.flat, int(buckets)*r)
	a.lists = slices.Grow(a.lists, int(buckets))
	flat := a.flat
	out := a.lists[:buckets]
	for b := range int(buckets) {
		if b > 0 && b%n == 0 {
			shift++
		}

		first := (b + start) % n
		from := len(flat)
		flat = append(flat, order[first].ID)
		if racks == 0 {
			for j := range r - 1 {
				flat = append(flat, order[follower(first, shift, j, n)].ID)
			}
		} else if r > 1 {
			flat = appendRackFollowers(flat, from, order, racks, first, shift, r)
		}
		out[b] = flat[from:len(flat):len(flat)]
	}
	return out
}

// appendRackFollowers appends the followers of a bucket. It skips a server whose rack already has a
// replica of the bucket, unless every rack has a replica.
func appendRackFollowers(
	flat []catalog.ServerID,
	from int,
	order []candidate,
	racks, first, shift, r int,
) []catalog.ServerID {
	n := len(order)
	used := append(make([]rack, 0, 8), order[first].Rack) // stays on the stack for typical replication factors
	for i := follower(first, shift*racks, 0, n); len(flat)-from < r; i = (i + 1) % n {
		if len(used) < racks {
			i, _ = nextRack(order, i, used)
			used = append(used, order[i].Rack)
		}
		if !slices.Contains(flat[from:], order[i].ID) {
			flat = append(flat, order[i].ID)
		}
	}
	return flat
}

// placer computes placements within one command.
type placer struct {
	tx       *Txn
	limits   catalog.Limits
	replicas uint64 // number of replicas that the command has created so far
}

// placer charges for the server pool even if it is cached, because nodes batch commands differently.
func (tx *Txn) placer(limits catalog.Limits) placer {
	tx.addWork(readRowWork * int64(tree.Len(&tx.state.servers)))
	return placer{tx: tx, limits: limits}
}

// serverPool is like State.serverPool, but caches the result in the transaction.
func (tx *Txn) serverPool() *serverPool {
	if !tx.poolKnown {
		tx.pool = tx.state.serverPool()
		tx.poolKnown = true
	}
	return &tx.pool
}

// place computes the placement of the table or partition that has the given ID. It returns nil if
// no server is registered.
func (p *placer) place(
	into *catalog.Placement, id uint64, t *catalog.Table, buckets int32,
) (*catalog.Placement, *catalog.Error) {
	if _, err := p.reserve(t, buckets); err != nil {
		return nil, err
	}
	return p.build(into, id, t, buckets), nil
}

// reserve validates a placement without building it, and returns the placement's size in bytes.
func (p *placer) reserve(t *catalog.Table, buckets int32) (int64, *catalog.Error) {
	replicas := uint64(buckets) * uint64(t.Replication)
	if tree.Len(&p.tx.state.servers) == 0 {
		return 0, p.count(replicas)
	}
	if pool := p.tx.serverPool(); !pool.covers(t) {
		return 0, pool.shortage(t, tree.Len(&p.tx.state.servers))
	}
	// Count the replicas last, so that an object that cannot be placed does not consume the
	// command's replica limit.
	err := p.count(replicas)
	return placementSize(int(buckets), replicas), err
}

// build creates a placement. The caller must have validated it with placer.reserve.
func (p *placer) build(into *catalog.Placement, id uint64, t *catalog.Table, buckets int32) *catalog.Placement {
	if tree.Len(&p.tx.state.servers) == 0 {
		return nil
	}

	pool := p.tx.serverPool()
	n := uint64(len(pool.live))
	start := int(id % n)
	shift := int((id / n) % max(1, n-1))
	replicas := p.tx.assigned.assign(pool.live, pool.racks, buckets, min(t.Replication, int32(n)), start, shift)
	p.tx.repairAssignment(pool, t, replicas)
	isr := replicas
	if uint64(t.Replication) > n {
		replicas, isr = p.tx.addOffline(replicas, int(t.Replication), id)
	}
	return p.tx.newPlacement(into, t, replicas, isr)
}

// count adds n to the number of replicas that the command creates. It returns an error if the total
// exceeds the limit.
func (p *placer) count(n uint64) *catalog.Error {
	n += p.replicas
	if n > uint64(p.limits.Replicas) {
		return rejectLimit(catalog.ErrTooLarge, uint64(p.limits.Replicas), n,
			"command creates %d bucket replicas, limit %d", n, p.limits.Replicas)
	}
	p.replicas = n
	return nil
}

// reserveSupplied is like reserve, but validates a replica assignment that was supplied in the
// command.
func (p *placer) reserveSupplied(t *catalog.Table, replicas [][]catalog.ServerID) (int64, *catalog.Error) {
	if len(replicas) != int(t.Buckets) {
		return 0, reject(catalog.ErrStaleMetadata,
			"the assignment has %d buckets, table %s has %d at layout epoch %d", len(replicas), t.Path, t.Buckets, t.Epoch)
	}

	total := 0
	for i, list := range replicas {
		total += len(list)
		if len(list) == 0 || len(list) > maxReplication {
			return 0, reject(catalog.ErrInvalidReplicationFactor, "bucket %d has %d replicas, want 1..%d", i, len(list),
				maxReplication)
		}

		live := 0
		for j, id := range list {
			v, ok := tree.Get(&p.tx.state.servers, id)
			switch {
			case !ok:
				return 0, reject(catalog.ErrServerNotExist, "tablet server %d, assigned to bucket %d, is not registered", id, i)
			case v.Tag == catalog.PermanentOffline:
				return 0, reject(catalog.ErrIneligibleReplica,
					"tablet server %d of bucket %d is tagged permanent-offline; choose another server", id, i)
			case slices.Contains(list[:j], id):
				return 0, reject(catalog.ErrInvalidArgument, "tablet server %d is listed twice for bucket %d", id, i)
			case isAssignable(v):
				live++
			}
		}

		if need := election.MinISR(t, len(list), p.tx.state.sharedStorage()); live < need {
			return 0, rejectLimit(catalog.ErrInvalidReplicationFactor, uint64(live), uint64(need),
				"bucket %d requires a minimum ISR of %d tablet servers, but there are %d live of %d in %s; "+
					"start or replace those that are expired, draining or tagged temporary-offline", i, need, live,
				len(list), idList(list))
		}
	}

	err := p.count(uint64(total))
	return placementSize(len(replicas), uint64(total)), err
}

// buildSupplied creates a placement from a supplied assignment. The caller must have validated the
// assignment with reserveSupplied.
func (p *placer) buildSupplied(
	into *catalog.Placement, t *catalog.Table, replicas [][]catalog.ServerID,
) *catalog.Placement {
	isr := make([][]catalog.ServerID, len(replicas))
	for i, list := range replicas {
		isr[i] = serverlist.Filter(list, func(id catalog.ServerID) bool {
			v, _ := tree.Get(&p.tx.state.servers, id)
			return isAssignable(v)
		})
	}
	return p.tx.newPlacement(into, t, replicas, isr)
}

// newPlacement initializes p. The first ISR member of each bucket becomes the bucket's leader.
func (tx *Txn) newPlacement(
	p *catalog.Placement,
	t *catalog.Table,
	replicas, isr [][]catalog.ServerID,
) *catalog.Placement {
	shared := tx.state.sharedStorage()
	cluster := &tx.state.cluster
	p.Pack(len(replicas), func(i int) catalog.Bucket {
		s := catalog.BucketState{
			Ready: true, Leader: isr[i][0], ISR: isr[i], CoordinatorEpoch: cluster.Coordinator,
			LeaderEpoch: catalog.LeaderEpoch(cluster.EpochFloor), BucketEpoch: catalog.BucketEpoch(cluster.EpochFloor),
			MinISR: int32(election.MinISR(t, len(replicas[i]), shared)),
		}
		return catalog.Bucket{BucketState: s, Replicas: replicas[i]}
	})
	return p
}
