package state

import (
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/internal/syscmd"
)

// assignPending raises automatic replication factors, and then places unassigned tables and partitions.
// It skips an object if there are too few live servers for it, if it would exceed a quota, or if it is
// being dropped or imported. Such an object therefore does not block the others.
func (tx *Txn) assignPending(c syscmd.AssignPending) (catalog.Result, *catalog.Error) {
	if tree.Len(&tx.state.servers) == 0 {
		return catalog.Result{}, nil
	}

	limits := tx.state.Limits("")
	if c.MaxReplicas > 0 {
		limits.Replicas = min(limits.Replicas, c.MaxReplicas)
	}

	a := assigner{tx: tx, step: tx.startStep(stepBytes.Get()), placer: tx.placer(limits)}
	a.raiseReplication()

	from := c.From.V
	if !c.From.Set || !tree.Has(&tx.state.unplacedSets, from) {
		a.visitTables(&tx.state.unplacedTables, from, a.assignTable)
		from = 0
	}

	a.visitTables(&tx.state.unplacedSets, from, a.assignPartitions)
	return catalog.Result{Changed: len(tx.changes) > 0, More: a.full}, nil
}

// visitTables is like visitPending, but also ends a search that finds nothing to place. It does so only
// between tables, because AssignPending.From cannot resume within a table.
func (a *assigner) visitTables(
	index *tree.Map[catalog.TableID, struct{}], from catalog.TableID, visit func(catalog.TableID),
) {
	visitPending(a, index, from, func(id catalog.TableID) {
		if a.visited > maxSkippedRows {
			a.full = true
			return
		}
		visit(id)
	})
}

// visitPending visits the IDs of an index in order, until the command is full. Unlike with an
// iterator, the visit may remove them from the index.
func visitPending[ID ~uint64](a *assigner, index *tree.Map[ID, struct{}], from ID, visit func(ID)) {
	for !a.full {
		found := false
		tree.Ascend(index, from, func(id ID, _ struct{}) bool {
			from = id
			found = true
			return false
		})
		if !found {
			return
		}
		if a.step.done() {
			a.full = true
			return
		}

		a.tx.addWork(2 * readRowWork)
		a.visited++
		visit(from)
		from++
	}
}

func (a *assigner) assignTable(id catalog.TableID) {
	t, _ := tree.Get(&a.tx.state.tableIDs, id)
	if !a.tx.state.canPlace(t, a.tx.serverPool()) {
		return
	}
	if p := a.tryPlace(uint64(id), t, t.Buckets); p != nil {
		n := *t
		n.Placement = p
		n.Revision = a.tx.rev
		a.tx.putTable(t, &n)
	}
}

func (a *assigner) assignPartitions(table catalog.TableID) {
	tx := a.tx
	t, _ := tree.Get(&tx.state.tableIDs, table)
	if !tx.state.canPlace(t, tx.serverPool()) {
		return
	}

	visitPending(a, &tx.ownPartitions(table).unplaced, 0, func(id catalog.PartitionID) {
		p, _ := tree.Get(&tx.state.partIDs, id)
		count, err := catalog.EffectiveCount(t, p)
		if err != nil {
			return
		}
		if placement := a.tryPlace(uint64(id), t, count); placement != nil {
			n := *p
			n.Placement = placement
			n.Revision = tx.rev
			tx.putPartition(p, &n)
		}
	})
}

// assigner tracks the replica limit of one AssignPending.
type assigner struct {
	tx      *Txn
	step    step
	visited int // tables and partitions
	placer  placer
	full    bool
}

// tryPlace returns the placement of a table or partition, or nil if this command skips the object. A
// single object may need more replicas than the command's limit allows, yet be within the
// database's limit. Such an object is placed only if it is the command's first object, and the
// command then places nothing else. Without this exception, the object would never be placed.
func (a *assigner) tryPlace(id uint64, t *catalog.Table, buckets int32) *catalog.Placement {
	if !a.tx.state.withinLimits(t, buckets) {
		return nil
	}

	need := uint64(buckets) * uint64(t.Replication)
	switch bound := uint64(a.placer.limits.Replicas); {
	case need > bound && a.placer.replicas == 0:
		alone := a.tx.placer(catalog.Limits{Replicas: uint32(need)})
		p, err := alone.place(new(catalog.Placement), id, t, buckets)
		if err != nil {
			return nil
		}
		a.full = true
		a.placer.replicas = need
		return p
	case a.placer.replicas+need > bound:
		a.full = true
		return nil
	}

	p, err := a.placer.place(new(catalog.Placement), id, t, buckets)
	if err != nil {
		return nil
	}
	return p
}

// canPlace reports whether replicas can be assigned for a table. The table must not be dropped or
// being imported, the pool must have enough servers for the table's replication factor, and the
// table's next placement must fit in the quota.
func (s *State) canPlace(t *catalog.Table, pool *serverPool) bool {
	buckets := t.Buckets
	if set, ok := tree.Get(&s.parts, t.ID); ok {
		if id, _, ok := tree.First(&set.unplaced); ok {
			p, _ := tree.Get(&s.partIDs, id)
			buckets, _ = catalog.EffectiveCount(t, p) // the assigner skips a partition without a count
		}
	} else if uint64(buckets)*uint64(t.Replication) > uint64(s.Limits(t.Database()).Replicas) {
		return false
	}
	return !t.Importing() && !t.Dropped && pool.covers(t) && s.placementFits(t, buckets)
}

// withinLimits reports whether the replica limit and the quotas allow a new placement in a table.
func (s *State) withinLimits(t *catalog.Table, buckets int32) bool {
	need := uint64(buckets) * uint64(t.Replication)
	return need <= uint64(s.Limits(t.Database()).Replicas) && s.placementFits(t, buckets)
}

// anyWithinLimits reports whether withinLimits holds for a table or one of its unassigned partitions.
func (s *State) anyWithinLimits(t *catalog.Table) bool {
	set, ok := tree.Get(&s.parts, t.ID)
	if !ok {
		return s.withinLimits(t, t.Buckets)
	}
	for id := range tree.All(&set.unplaced) {
		p, _ := tree.Get(&s.partIDs, id)
		if count, err := catalog.EffectiveCount(t, p); err == nil && s.withinLimits(t, count) {
			return true
		}
	}
	return false
}

func (s *State) placementFits(t *catalog.Table, buckets int32) bool {
	return s.checkQuota(t.Database(), placementSize(int(buckets), uint64(buckets)*uint64(t.Replication))) == nil
}

// Assignable returns the first table for which AssignPending can place the table itself or a
// partition, or else a table whose automatic replication factor it can raise. It may scan all
// unassigned tables, so that the command does not have to.
func (s *State) Assignable() catalog.Opt[catalog.TableID] {
	if tree.Len(&s.unplacedTables)+tree.Len(&s.unplacedSets) == 0 {
		return s.raisable()
	}
	pool := s.serverPool()
	for _, list := range []*tree.Map[catalog.TableID, struct{}]{&s.unplacedTables, &s.unplacedSets} {
		for id := range tree.All(list) {
			if t, _ := tree.Get(&s.tableIDs, id); s.canPlace(t, &pool) && s.anyWithinLimits(t) {
				return catalog.Some(id)
			}
		}
	}
	return s.raisable()
}
