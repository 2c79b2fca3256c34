package catalog

// assignPending places unassigned objects, tables first, then partitions by
// table and id, until the replicas of one command are used up. Objects with too
// few live servers or no room in the quota, and objects being dropped or imported, are left for a later
// command and do not delay the others.
func (tx *Txn) assignPending(c AssignPending) (Result, *Error) {
	if tx.s.servers.len() == 0 {
		return Result{}, nil
	}
	limits := tx.s.Limits("")
	limits.Replicas = min(limits.Replicas, DefaultLimits.Replicas)
	if c.MaxReplicas > 0 {
		limits.Replicas = min(limits.Replicas, c.MaxReplicas)
	}
	a := assigner{tx: tx, place: tx.placer(limits)}
	for _, t := range tx.pendingTables(limits.Replicas) {
		p := a.next(uint64(t.ID), t, t.Buckets)
		if p == nil {
			continue
		}
		n := *t
		n.Placement, n.Revision = p, tx.rev
		tx.putTable(t, &n)
	}
	tx.assignPartitions(&a, int(limits.Replicas))
	return Result{Changed: a.place.replicas > 0}, nil
}

func (tx *Txn) assignPartitions(a *assigner, limit int) {
	for _, p := range tx.pendingPartitions(limit) {
		if a.full {
			return
		}
		t, _ := tx.s.tableIDs.get(p.Table)
		count, err := EffectiveCount(t, p)
		if err != nil {
			continue
		}
		placement := a.next(uint64(p.ID), t, count)
		if placement == nil {
			continue
		}
		n := *p
		n.Placement, n.Revision = placement, tx.rev
		tx.putPartition(p, &n)
	}
}

// assigner spends the replicas of one AssignPending.
type assigner struct {
	tx    *Txn
	place placer
	full  bool
}

// next returns the placement of one object, or nil if it is not placed by this
// command. An object that alone is above the command's bound, but within its
// database's limit, is placed by a command of its own; otherwise it would wait
// forever.
func (a *assigner) next(id uint64, t *Table, buckets int32) *Placement {
	need := uint64(buckets) * uint64(t.Replication)
	if a.full || need > uint64(a.tx.s.Limits(t.Database()).Replicas) || !a.tx.s.fits(t, buckets) {
		return nil
	}
	switch bound := uint64(a.place.limits.Replicas); {
	case need > bound && a.place.replicas == 0:
		alone := a.tx.placer(Limits{Replicas: uint32(need)})
		p, err := alone.place(new(Placement), id, t, buckets)
		if err != nil {
			return nil
		}
		a.full, a.place.replicas = true, need
		return p
	case a.place.replicas+need > bound:
		a.full = true
		return nil
	}
	p, err := a.place.place(new(Placement), id, t, buckets)
	if err != nil {
		return nil
	}
	return p
}

func (tx *Txn) pendingTables(limit uint32) []*Table {
	var out []*Table
	pool := tx.serverPool()
	for id := range tx.s.unplacedTables.all {
		if t, _ := tx.s.tableIDs.get(id); tx.s.placeable(t, pool) {
			out = append(out, t)
		}
		if len(out) >= int(limit) {
			break
		}
	}
	return out
}

// placeable reports whether a table is neither dropped nor importing, the pool covers its
// replication factor, and its next placement fits into the quota.
func (s *State) placeable(t *Table, pool *serverPool) bool {
	buckets := t.Buckets
	if set, ok := s.parts.get(t.ID); ok {
		if id, _, ok := set.unplaced.first(); ok {
			p, _ := s.partIDs.get(id)
			buckets, _ = EffectiveCount(t, p) //nolint:errcheck // assignPartitions skips a partition without a count
		}
	}
	return !t.Importing() && !t.Dropped && pool.covers(t.Replication) && s.fits(t, buckets)
}

func (s *State) fits(t *Table, buckets int32) bool {
	return s.roomFor(t.Database(), placementSize(int(buckets), uint64(buckets)*uint64(t.Replication))) == nil
}

// pendingPartitions skips tables that cannot be placed without a scan of their partitions,
// which could otherwise use up the limit forever.
func (tx *Txn) pendingPartitions(limit int) []*Partition {
	var out []*Partition
	pool := tx.serverPool()
	for id := range tx.s.unplacedSets.all {
		if t, _ := tx.s.tableIDs.get(id); !tx.s.placeable(t, pool) {
			continue
		}
		set, _ := tx.s.parts.get(id)
		for id := range set.unplaced.all {
			p, _ := tx.s.partIDs.get(id)
			if out = append(out, p); len(out) >= limit {
				return out
			}
		}
	}
	return out
}
