package state

import (
	"cmp"
	"math"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// Rows leave in one way, whether they are dropped, expire or are resharded: retireTable or retirePartition replaces the
// row with a catalog.DroppedObject. drop_release.go releases such a record after its grace period, and deletion.go follows
// the tablet servers as they delete the rows.

// removal says what becomes of the rows of a table or partition. The zero value deletes them at once.
type removal struct {
	graceTime, gracePeriod catalog.Millis
	// parent is for catalog.DroppedRows.Parent.
	parent catalog.Revision
	// replacement is set for the source of a reshard.
	replacement *catalog.Replacement
	// isReplicated is set if the rows stay replicated, as far as their placement allows.
	isReplicated bool
}

// keepRows returns the removal that starts the grace period of a table.
func (tx *Txn) keepRows(t *catalog.Table) removal {
	period := gracePeriod(t)
	if period == 0 {
		return removal{}
	}

	// Shared rows do not depend on any server.
	isReplicated := tx.state.cluster.Level >= replicatedDropsLevel && !tx.state.sharedStorage()
	return removal{graceTime: graceStart(tx.state.cluster.Wall), gracePeriod: period, isReplicated: isReplicated}
}

func (r removal) keepUntil() catalog.Millis { return r.graceTime + r.gracePeriod }

func (r removal) canReturn() bool { return r.graceTime != 0 && r.replacement == nil }

// newDropRecord returns the record of a table or partition that is about to be removed. It lists no servers yet.
func (tx *Txn) newDropRecord(o bucketOwner, how removal) *catalog.DroppedObject {
	ref := o.ref()
	d := &catalog.DroppedObject{
		Table:       ref.Table,
		Partition:   ref.Partition,
		Path:        o.table.Path,
		Buckets:     o.count(),
		Epoch:       o.table.Epoch,
		DropTime:    tx.state.cluster.Wall,
		Revision:    tx.rev,
		Successor:   o.origin().IsPending(),
		GraceTime:   how.graceTime,
		GraceJumps:  tx.state.cluster.Jumps,
		GracePeriod: how.gracePeriod,
		Replacement: how.replacement,
		Actor:       tx.author,
	}
	if o.partition != nil {
		d.Name = o.partition.Name
		d.Epoch = o.partition.Epoch
	} else {
		d.LastRescaleToken = o.table.LastRescaleToken
	}

	isReplicated := how.isReplicated && canStayReplicated(o)
	switch {
	case how.canReturn():
		d.Rows = rowsToKeep(o)
		d.Rows.Stored, _ = tx.state.RemoteStorage(ref.Table, ref.Partition)
		d.Rows.Parent = how.parent
	case isReplicated:
		d.Rows = rowsToKeep(o)
	}

	if isReplicated {
		tx.keepReplicated(d, o)
	}
	return d
}

// rowsToKeep returns the row of an object for its record. A reshard does not outlast a drop, and an expiry starts again.
func rowsToKeep(o bucketOwner) *catalog.DroppedRows {
	rows := new(catalog.DroppedRows)
	if o.partition != nil {
		rows.Partition = withoutHash(o.partition)
		rows.Partition.Reshard = nil
		rows.Partition.Expiry = nil
		return rows
	}

	rows.Table = withoutHash(o.table)
	rows.Table.Reshard = nil
	rows.Table.Returning = false
	return rows
}

func (tx *Txn) dropTable(c catalog.DropTable) (catalog.Result, *catalog.Error) {
	t, err := tx.findTable(c.Table, c.TableID)
	if err != nil {
		if c.IfExists && err.Code == catalog.ErrTableNotExist {
			return catalog.Result{}, nil
		}
		return catalog.Result{}, err
	}

	var parent catalog.Revision
	if c.WithDatabase {
		database, _ := tree.Get(&tx.state.databases, t.Database())
		parent = database.CreateRevision
	}

	how := tx.removeTable(t, parent)
	return catalog.Result{Changed: true, Table: catalog.Some(t.ID), KeepUntil: how.keepUntil()}, nil
}

// removeTable drops a table, together with its successor if it is being resharded. The parent is not 0 if the table
// is dropped with its database.
func (tx *Txn) removeTable(t *catalog.Table, parent catalog.Revision) removal {
	how := tx.keepRows(t)
	how.parent = parent
	if t.Importing() {
		how = removal{} // it is incomplete, and has never had a row
		tx.leaveImport(t)
	}

	tx.dropSuccessor(t.Reshard)
	tx.retireTable(t, how)
	return how
}

// retireTable removes a table if the rest of the step is enough for its partitions. Otherwise, it
// marks the table as dropped.
func (tx *Txn) retireTable(t *catalog.Table, how removal) {
	holders, size := tx.surveyTable(t)
	if t.Returning {
		tx.addAllServers(holders) // the survey has missed the partitions that had yet to return
	}

	if how.canReturn() {
		size *= 2 // each row is also written to a record
	}

	d := tx.newDropRecord(bucketOwner{table: t}, how)
	d.Pending = pendingOf(holders)
	tx.putDropped(nil, d)

	step := tx.startStep(stepBytes.Get())
	if tx.state.PartitionCount(t.ID) > 0 && !step.fits(size) {
		n := *t
		n.Dropped = true
		n.Returning = false
		n.Import = catalog.ImportID{}
		n.Revision = tx.rev
		n.UpdateTime = tx.state.cluster.Wall
		tx.putTable(t, &n)
		return
	}
	tx.emptyTable(t, math.MaxInt, tx.startStep(math.MaxInt64))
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

	for r := range tx.state.storedRowsOf(t.ID, catalog.Opt[catalog.PartitionID]{}) {
		tx.addWork(int64(r.snapshots().len()))
		if !visit(r.size(), false) {
			break
		}
	}

	if !complete {
		tx.addAllServers(holders)
	}

	tx.addWork(readRowWork * int64(len(holders)))
	return holders, size
}

// emptyTable removes partitions of a dropped table in name order, until it has removed the given
// number or the step is done. It removes the table with its last partition, and
// returns the number of partitions that it removed.
func (tx *Txn) emptyTable(t *catalog.Table, count int, step step) (n int) {
	for ; tx.state.PartitionCount(t.ID) > 0; n++ {
		if n == count || step.done() {
			return n
		}
		set, _ := tree.Get(&tx.state.parts, t.ID)
		_, p, _ := tree.First(&set.byName)
		tx.removeMember(t, p)
	}
	tx.deleteTable(t)
	return n
}

// removeMember removes a partition of a dropped table. The table's record covers its replicas.
func (tx *Txn) removeMember(t *catalog.Table, p *catalog.Partition) {
	record, _ := tree.Get(&tx.state.droppedTables, t.ID)
	switch {
	case !record.IsKept():
		tx.deletePartition(p)
	case p.Origin.IsPending():
		tx.retirePartition(t, p, removal{}) // it does not return, so it needs a deletion of its own
	default:
		how := removal{graceTime: record.GraceTime, parent: t.CreateRevision, isReplicated: record.IsReplicated}
		member := tx.newDropRecord(bucketOwner{table: t, partition: p}, how)
		member.DropTime = record.DropTime
		member.Actor = record.Actor
		tx.deletePartition(p)
		tx.putDropped(nil, member)
	}
}

func (tx *Txn) addAllServers(holders map[catalog.ServerID]bool) {
	for id := range tree.All(&tx.state.servers) {
		holders[id] = true
	}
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
	how := tx.keepRows(t)
	err = tx.atomically(len(victims), "partitions", func(i int) {
		tx.dropPartition(t, victims[i], how)
		r.KeepUntil = how.keepUntil()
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
func (tx *Txn) dropPartition(t *catalog.Table, p *catalog.Partition, how removal) {
	count, _ := catalog.EffectiveCount(t, p) // a partition without a count is recorded with 0
	tx.dropSuccessor(p.Reshard)
	tx.recordPast(p, count)
	if !how.canReturn() {
		tx.rememberDeletion(p, cmp.Or(p.Seal(), tx.rev))
	}
	tx.retirePartition(t, p, how)
}

// retirePartition replaces one partition with its drop record.
func (tx *Txn) retirePartition(t *catalog.Table, p *catalog.Partition, how removal) {
	tx.addWork(16 * readRowWork) // the rows are small, but they are in many indexes
	holders := map[catalog.ServerID]bool{}
	tx.addHolders(holders, p.Placement)

	d := tx.newDropRecord(bucketOwner{table: t, partition: p}, how)
	d.Pending = pendingOf(holders)
	tx.deletePartition(p)
	tx.putDropped(nil, d)
}
