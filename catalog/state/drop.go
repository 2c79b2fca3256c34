package state

import (
	"iter"
	"math"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

func (tx *Txn) dropTable(c catalog.DropTable) (catalog.Result, *catalog.Error) {
	t, err := tx.findTable(c.Table, c.TableID)
	if err != nil {
		if c.IfExists && err.Code == catalog.ErrTableNotExist {
			return catalog.Result{}, nil
		}
		return catalog.Result{}, err
	}
	tx.removeTable(t)
	return catalog.Result{Changed: true, Table: catalog.Some(t.ID)}, nil
}

// removeTable drops a table, together with its successor if it is being resharded.
func (tx *Txn) removeTable(t *catalog.Table) {
	tx.dropSuccessor(t.Reshard)
	tx.retireTable(t, 0)
}

// retireTable removes a table if the rest of the step is enough for its partitions. Otherwise, it
// marks the table as dropped. The argument keepUntil is for its drop record.
func (tx *Txn) retireTable(t *catalog.Table, keepUntil catalog.Millis) {
	if t.Importing() {
		tx.leaveImport(t)
	}

	holders, size := tx.surveyTable(t)
	tx.putDropped(nil, &catalog.DroppedObject{
		Table: t.ID, Path: t.Path, Buckets: t.Buckets, Epoch: t.Epoch, DropTime: tx.state.cluster.Wall, Revision: tx.rev,
		Pending: pendingOf(holders), LastRescaleToken: t.LastRescaleToken,
		KeepUntil: keepUntil, Successor: t.Origin.IsPending(),
	})

	step := tx.startStep(stepBytes.Get())
	if tx.state.PartitionCount(t.ID) > 0 && !step.fits(size) {
		n := *t
		n.Dropped = true
		n.Import = catalog.ImportID{}
		n.Revision = tx.rev
		n.UpdateTime = tx.state.cluster.Wall
		tx.putTable(t, &n)
		return
	}
	tx.purgeTable(t, math.MaxInt, tx.startStep(math.MaxInt64))
}

// surveyTooLong reports whether a command must stop finding out which servers have no replicas to
// delete. Stopping is safe, because a needless deletion has no effect. The limit is not a knob, because
// drop records show the outcome.
func (tx *Txn) surveyTooLong() bool { return tx.work >= maxAtomicWork/2 }

// surveyTable returns the servers that must delete replicas of a table, and the size of the rows that
// depend on the table. It does not count far beyond one step.
//
// If the table is too large to scan, survey returns all servers. A server that has no replica of the
// table acknowledges the deletion like any other.
func (tx *Txn) surveyTable(t *catalog.Table) (holders map[catalog.ServerID]bool, size int64) {
	holders = map[catalog.ServerID]bool{}
	tx.addHolders(holders, t.Placement)
	complete := true

	// visit counts a row, and reports whether to continue. Once the table is known to be
	// large, the only reason to continue is that later rows may add servers.
	visit := func(rowSize int64, moreServers bool) bool {
		size += rowSize
		tx.addWork(readRowWork)
		if size > stepBytes.Get() && !moreServers {
			return false
		}
		if moreServers && t.Partitioned() && tx.surveyTooLong() {
			complete = false
		}
		return complete
	}

	if set, ok := tree.Get(&tx.state.parts, t.ID); ok {
		for _, p := range tree.All(&set.byName) {
			tx.addHolders(holders, p.Placement)
			serversMissing := len(holders) < tree.Len(&tx.state.servers)
			if serversMissing {
				tx.addWork(readBucketWork * int64(p.Placement.Len()))
			}

			anyPlaced := tree.Len(&set.unplaced) < tree.Len(&set.byName)
			if !visit(sizeOf(p), anyPlaced && serversMissing) {
				break
			}
		}
	}

	for d := range tx.state.movedRecords(tablePrefix(t.ID)) {
		tx.addPending(holders, d)
		if !visit(sizeOf(d), len(holders) < tree.Len(&tx.state.servers)) {
			break
		}
	}

	for r := range tx.state.storedRowsOf(t.ID, catalog.Opt[catalog.PartitionID]{}) {
		tx.addWork(int64(r.snapshots().len()))
		if !visit(r.size(), false) {
			break
		}
	}

	if !complete {
		for id := range tree.All(&tx.state.servers) {
			holders[id] = true
		}
	}

	tx.addWork(readRowWork * int64(len(holders)))
	return holders, size
}

// purgeTable removes partitions of a dropped table in name order, until it has removed the given
// number or the step is done. It removes the table with its last partition, and
// returns the number of partitions that it removed.
func (tx *Txn) purgeTable(t *catalog.Table, count int, step step) (n int) {
	for ; tx.state.PartitionCount(t.ID) > 0; n++ {
		if n == count || step.done() {
			return n
		}
		set, _ := tree.Get(&tx.state.parts, t.ID)
		_, p, _ := tree.First(&set.byName)
		tx.absorbMovedRecords(nil, t.ID, catalog.Some(p.ID))
		tx.deletePartition(p)
	}
	tx.absorbMovedRecords(nil, t.ID, catalog.Opt[catalog.PartitionID]{})
	tx.deleteTable(t)
	return n
}

// addHolders adds the servers that host a replica to the set. It skips unregistered servers, which
// cannot delete their replicas.
func (tx *Txn) addHolders(holders map[catalog.ServerID]bool, p *catalog.Placement) {
	if len(holders) == tree.Len(&tx.state.servers) {
		return
	}
	tx.addWork(readReplicaWork * int64(p.ReplicaCount()))
	for s := range p.Servers {
		if !holders[s] && tree.Has(&tx.state.servers, s) {
			holders[s] = true
		}
	}
}

// addPending is like addHolders, for the servers that have yet to delete a moved replica.
func (tx *Txn) addPending(holders map[catalog.ServerID]bool, d *catalog.DroppedObject) {
	tx.addWork(readReplicaWork * int64(len(d.Pending)))
	for _, p := range d.Pending {
		if !holders[p.Server] && tree.Has(&tx.state.servers, p.Server) {
			holders[p.Server] = true
		}
	}
}

func pendingOf(holders map[catalog.ServerID]bool) []catalog.PendingDeletion {
	var out []catalog.PendingDeletion
	for s := range holders {
		out = append(out, catalog.PendingDeletion{Server: s})
	}
	slices.SortFunc(out, func(a, b catalog.PendingDeletion) int { return int(a.Server) - int(b.Server) })
	return out
}

func (tx *Txn) dropPartitions(c catalog.DropPartitions) (catalog.Result, *catalog.Error) {
	t, err := tx.findTable(c.Table, c.TableID)
	if err != nil {
		return catalog.Result{}, err
	}
	if err := tx.checkMutablePartitioned(t); err != nil {
		return catalog.Result{}, err
	}

	victims, err := tx.findPartitions(t, c)
	if err != nil {
		return catalog.Result{}, err
	}

	isHistorical := func(p *catalog.Partition) bool { return p.Name == catalog.HistoricalPartition }
	if t.BoolProperty(catalog.PropHistorical) && slices.ContainsFunc(victims, isHistorical) {
		return catalog.Result{}, reject(catalog.ErrPartitionSpecInvalid,
			"partition '%s' of table %s cannot be dropped while '%s' is true", catalog.HistoricalPartition, t.Path,
			catalog.PropHistorical)
	}

	var r catalog.Result
	err = tx.atomically(len(victims), "partitions", func(i int) {
		tx.dropPartition(t, victims[i])
		addID(&r, uint64(victims[i].ID))
		r.Changed = true
	})
	if err != nil {
		return catalog.Result{}, err
	}
	return r, nil
}

// findPartitions returns the partitions that a DropPartitions command refers to, without
// duplicates.
func (tx *Txn) findPartitions(t *catalog.Table, c catalog.DropPartitions) ([]*catalog.Partition, *catalog.Error) {
	n := max(len(c.Specs), len(c.IDs))
	if n == 0 || n > maxSpecs {
		return nil, rejectLimit(catalog.ErrInvalidArgument, maxSpecs, uint64(n),
			"request drops %d partitions, want 1..%d", n, maxSpecs)
	}
	if len(c.Specs) > 0 && len(c.IDs) > 0 && len(c.Specs) != len(c.IDs) {
		return nil, reject(catalog.ErrInvalidArgument, "request has %d partition IDs for %d specs", len(c.IDs), len(c.Specs))
	}

	var out []*catalog.Partition
	seen := make(map[catalog.PartitionID]bool, n)
	for i := range n {
		p, err := tx.findPartition(t, c, i)
		if err != nil {
			return nil, err
		}
		if p != nil && !seen[p.ID] {
			seen[p.ID] = true
			out = append(out, p)
		}
	}
	return out, nil
}

// findPartition returns the i-th partition that the command lists. It returns nil if the partition
// does not exist and the command allows missing partitions.
func (tx *Txn) findPartition(t *catalog.Table, c catalog.DropPartitions, i int) (*catalog.Partition, *catalog.Error) {
	var p *catalog.Partition
	var what string
	if len(c.Specs) > 0 {
		name, err := partitionName(t, c.Specs[i], false)
		if err != nil {
			return nil, err
		}
		what = qualifiedName(t.PartitionKeys, name)
		p, _ = tx.state.Partition(t.ID, name)
	}
	if len(c.IDs) > 0 {
		byID, _ := tree.Get(&tx.state.partIDs, c.IDs[i])
		inOtherTable := byID != nil && byID.Table != t.ID
		contradictsSpec := len(c.Specs) > 0 && byID != p
		isSuccessor := byID != nil && byID.Origin.IsPending()
		if inOtherTable || contradictsSpec || isSuccessor {
			byID = nil
		}
		p = byID
		if what == "" {
			what = utoa(uint64(c.IDs[i]))
		} else {
			what += " (ID " + utoa(uint64(c.IDs[i])) + ")"
		}
	}
	if p == nil && !c.IfExists {
		return nil, reject(catalog.ErrPartitionNotExists, "partition '%s' does not exist for table %s", what, t.Path)
	}
	return p, nil
}

// dropPartition drops a partition, together with its successor if it is being resharded.
func (tx *Txn) dropPartition(t *catalog.Table, p *catalog.Partition) {
	count, _ := catalog.EffectiveCount(t, p) // a partition without a count is recorded with 0
	tx.dropSuccessor(p.Reshard)
	tx.recordPast(p, count)
	tx.retirePartition(t, p, 0)
}

// retirePartition removes one partition, and keeps a record of the drop with the given KeepUntil.
func (tx *Txn) retirePartition(t *catalog.Table, p *catalog.Partition, keepUntil catalog.Millis) {
	tx.addWork(16 * readRowWork)             // the rows are small, but they are in many indexes
	count, _ := catalog.EffectiveCount(t, p) // a partition without a count is recorded with 0
	holders := map[catalog.ServerID]bool{}
	tx.addHolders(holders, p.Placement)
	tx.absorbMovedRecords(holders, t.ID, catalog.Some(p.ID))
	tx.deletePartition(p)
	tx.putDropped(nil, &catalog.DroppedObject{
		Table: t.ID, Partition: catalog.Some(p.ID), Path: t.Path, Name: p.Name, Buckets: count, Epoch: p.Epoch,
		DropTime: tx.state.cluster.Wall, Revision: tx.rev, Pending: pendingOf(holders),
		KeepUntil: keepUntil, Successor: p.Origin.IsPending(),
	})
}

// PurgeDropped removes partitions of dropped tables, starting with the oldest table. It then removes
// drop records that are no longer needed. It stops after one step, or after Max rows. A record is
// only removed if its DropTime is either earlier than the Before field or in the future.
type PurgeDropped struct {
	Max    uint32
	Before catalog.Millis
	// From, if set, is the first drop record to examine; see [State.Forgettable].
	From catalog.Opt[DropRef]
}

// DropRef identifies a drop record.
type DropRef struct {
	Table     catalog.TableID
	Partition catalog.Opt[catalog.PartitionID]
	Bucket    catalog.Opt[catalog.BucketID]
}

func (tx *Txn) purgeDropped(c PurgeDropped) (catalog.Result, *catalog.Error) {
	var r catalog.Result
	left := int(min(c.Max, math.MaxInt32))
	step := tx.startStep(stepBytes.Get())
	for left > 0 && tx.state.Purging() && !step.done() {
		id, _, _ := tree.First(&tx.state.purging)
		t, _ := tree.Get(&tx.state.tableIDs, id)
		left -= tx.purgeTable(t, left, step)
		r.Changed = true
	}

	if c.Before <= 0 || tx.state.Purging() {
		return r, nil
	}

	// Iterate over a copy, because the loop deletes records.
	before := tx.state
	tx.state.gen++
	forgettable := before.forgettableFilter(c.Before)
	skipped := 0
	for d := range before.dropRecords(c.From) {
		if left == 0 || skipped == maxSkippedRows || step.done() {
			break
		}

		tx.addWork(sizeOf(d))
		if !forgettable(d) {
			skipped++
			continue
		}
		tx.deleteDropped(d)
		left--
		r.Changed = true
	}
	return r, nil
}

// dropRecords returns an iterator over the drop records of partitions, then tables, and then moved
// replicas. It starts at the given record, if any.
func (s *State) dropRecords(start catalog.Opt[DropRef]) iter.Seq[*catalog.DroppedObject] {
	return func(yield func(*catalog.DroppedObject) bool) {
		from := start.V
		more := true
		visit := func(d *catalog.DroppedObject) bool {
			more = yield(d)
			return more
		}

		startsAtPartition := from.Partition.Set && !from.Bucket.Set
		if !start.Set || startsAtPartition {
			tree.Ascend(&s.droppedParts, from.Partition.V,
				func(_ catalog.PartitionID, d *catalog.DroppedObject) bool { return visit(d) })
			from = DropRef{}
		}
		if more && !from.Bucket.Set {
			tree.Ascend(&s.droppedTables, from.Table, func(_ catalog.TableID, d *catalog.DroppedObject) bool { return visit(d) })
			from = DropRef{}
		}
		if more {
			key := bucketKey(catalog.BucketRef{Table: from.Table, Partition: from.Partition, Bucket: from.Bucket.V})
			tree.Ascend(&s.droppedBuckets, key, func(_ string, d *catalog.DroppedObject) bool { return visit(d) })
		}
	}
}

// forgettableFilter returns a function that reports whether a drop record is old enough and no longer
// needed. A record is needed while a registered server has replicas to delete, while its table has
// partitions, and while a running import could otherwise reuse its ID.
func (s *State) forgettableFilter(before catalog.Millis) func(*catalog.DroppedObject) bool {
	baseTable := catalog.TableID(math.MaxUint64)
	basePartition := catalog.PartitionID(math.MaxUint64)
	for _, i := range tree.All(&s.imports) {
		baseTable = min(baseTable, i.BaseTable)
		basePartition = min(basePartition, i.BasePartition)
	}

	return func(d *catalog.DroppedObject) bool {
		// A record with a future timestamp was written while the clock was wrong.
		recent := d.DropTime >= before && d.DropTime <= s.cluster.Wall
		canStillDelete := func(p catalog.PendingDeletion) bool { return s.hasServer(p.Server) }
		if recent || slices.ContainsFunc(d.Pending, canStillDelete) {
			return false
		}

		switch {
		case d.Bucket.Set:
			return true // a moved replica has no ID that could be reused
		case d.Partition.Set:
			return d.Table < baseTable && d.Partition.V < basePartition
		default:
			return d.Table < baseTable && !tree.Has(&s.tableIDs, d.Table)
		}
	}
}

// Purging reports whether any dropped table still has partitions for PurgeDropped to remove.
func (s *State) Purging() bool { return tree.Len(&s.purging) > 0 }

// Forgettable returns the first drop record that a PurgeDropped command with the given cutoff time
// can delete, if any. It may scan all drop records, so that the command does not have to.
func (s *State) Forgettable(before catalog.Millis) catalog.Opt[DropRef] {
	forgettable := s.forgettableFilter(before)
	for d := range s.dropRecords(catalog.Opt[DropRef]{}) {
		if before > 0 && forgettable(d) {
			return catalog.Some(DropRef{Table: d.Table, Partition: d.Partition, Bucket: d.Bucket})
		}
	}
	return catalog.Opt[DropRef]{}
}
