package state

import (
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/balance"
	"github.com/stavedb/stave/catalog/internal/election"
	"github.com/stavedb/stave/catalog/internal/serverlist"
	"github.com/stavedb/stave/catalog/internal/tablerules"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/internal/base/plural"
)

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
	replicas := p.tx.assigner.Assign(pool.live, pool.racks, buckets, min(t.Replication, int32(n)), start, shift)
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
		return 0, reject(catalog.ErrStaleMetadata, "the assignment has %s, table %s has %d at layout epoch %d",
			plural.Count(len(replicas), "bucket"), t.Path, t.Buckets, t.Epoch)
	}

	total := 0
	for i, list := range replicas {
		total += len(list)
		if len(list) == 0 || len(list) > tablerules.MaxReplication {
			return 0, reject(catalog.ErrInvalidReplicationFactor, "bucket %d has %d replicas, want 1..%d", i, len(list),
				tablerules.MaxReplication)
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
			case balance.IsInService(v):
				live++
			}
		}

		if need := election.MinISR(t, len(list), p.tx.state.sharedStorage()); live < need {
			return 0, rejectLimit(catalog.ErrInvalidReplicationFactor, uint64(live), uint64(need),
				"bucket %d requires a minimum ISR of %s, but there are %d live of %d in %s; "+
					"start or replace those that are expired, draining or tagged temporary-offline",
				i, plural.Count(need, "tablet server"), live,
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
			return balance.IsInService(v)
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

const (
	// maxRepairWork limits the work that one command spends on repairing its assignments. The remaining
	// partitions have consecutive IDs, which Fluss's algorithm spreads well.
	maxRepairWork = maxAtomicWork / 2
	// maxRepairServers is the largest pool whose assignments are repaired. Every repair reads the loads of all
	// servers, which would otherwise dominate the cost of a small command.
	maxRepairServers = 4096
)

// repairAssignment improves the replica lists of a new object of a table in place. The lists must have the same
// length, and contain only live servers of the pool.
func (tx *Txn) repairAssignment(pool *serverPool, t *catalog.Table, lists [][]catalog.ServerID) {
	tooManyServers := len(pool.live) > maxRepairServers
	if tooManyServers || pool.isFull || tx.repairWork >= maxRepairWork {
		return
	}

	if pool.topology == nil {
		pool.topology = tx.state.poolTopology(pool)
	}

	set, partitioned := tree.Get(&tx.state.parts, t.ID)
	loadOf := func(id catalog.ServerID) balance.Load {
		var own serverLoad
		if partitioned {
			own, _ = tree.Get(&set.loads, id)
		}
		total := tx.state.hostedBy(id)
		return balance.Load{
			TableReplicas: int(own.replicas), TablePreferred: int(own.preferred),
			TotalReplicas: total.replicas, TotalPreferred: total.preferred,
		}
	}

	work := tx.repairer.Repair(pool.topology, loadOf, lists, maxRepairWork-tx.repairWork)
	tx.addWork(work)
	tx.repairWork += work
}

// poolTopology returns a topology of the live servers of a pool.
func (s *State) poolTopology(pool *serverPool) *balance.Topology {
	servers := make([]*catalog.Server, len(pool.live))
	for i, c := range pool.live {
		servers[i], _ = s.Server(c.ID)
	}
	return balance.NewTopology(servers)
}
