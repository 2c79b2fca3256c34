package catalog

import "slices"

// DroppedObject is the record of a dropped table or partition. The record is kept until a retention
// period has passed and all replicas are deleted.
//
// If Bucket is set, the record instead describes replicas that were moved to other servers, and the
// bucket still exists. Such a record is kept until the old replicas are deleted.
type DroppedObject struct {
	Table     TableID
	Partition Opt[PartitionID]
	Bucket    Opt[BucketID]
	// Path and Name are the table path and partition name at the time of the drop.
	Path, Name string
	// Buckets and Epoch are the effective bucket count and layout epoch at the time of the drop.
	Buckets int32
	Epoch   Epoch
	// DropTime is the Unix time of the drop.
	DropTime Millis
	Revision Revision
	// Pending lists the servers that have not acknowledged the deletion, sorted by ID.
	Pending []PendingDeletion
	hashed
}

// PendingDeletion is a server that still holds replicas of a dropped object.
type PendingDeletion struct {
	Server   ServerID
	Attempts uint8
}

// These constants limit how much one command removes. A table that exceeds them is marked as
// dropped and then purged in several steps, which keeps events small.
const (
	maxInlineDrop     = 4096   // number of partitions
	maxInlineReplicas = 65_536 // number of bucket replicas in those partitions
)

// dropBudget tracks how many more partitions and replicas a command may remove.
type dropBudget struct{ partitions, replicas int }

// DropTable removes a table and its partitions.
type DropTable struct {
	Table    string
	TableID  Opt[TableID]
	IfExists bool
}

func (tx *Txn) dropTable(c DropTable) (Result, *Error) {
	t, err := tx.findTable(c.Table, c.TableID)
	if err != nil {
		if c.IfExists && err.Code == ErrTableNotExist {
			return Result{}, nil
		}
		return Result{}, err
	}
	tx.removeTable(t, &dropBudget{maxInlineDrop, maxInlineReplicas})
	return Result{Changed: true, IDs: []IDRange{{uint64(t.ID), 1}}}, nil
}

// removeTable removes a table if its partitions fit in the budget. Otherwise, it marks the table as
// dropped.
func (tx *Txn) removeTable(t *Table, budget *dropBudget) {
	count := tx.s.PartitionCount(t.ID)
	if t.Importing() {
		tx.leaveImport(t)
	}
	tx.recordDrop(t)
	left := *budget
	if count > left.partitions || tx.take(t.ID, &left) < count {
		n := *t
		n.Dropped, n.Import, n.Revision, n.UpdateTime = true, ImportID{}, tx.rev, tx.s.cluster.Wall
		tx.putTable(t, &n)
		return
	}
	*budget = left
	tx.removePartitions(t.ID, count)
	tx.deleteTable(t)
}

// take counts how many of a table's partitions, in name order, fit in the budget. It deducts them
// from the budget and returns the count. If the budget is still unused, at least one partition
// always fits.
func (tx *Txn) take(id TableID, budget *dropBudget) int {
	n, fresh := 0, budget.replicas == maxInlineReplicas
	for p := range tx.s.Partitions(id, "") {
		replicas := p.Placement.ReplicaCount()
		if budget.partitions == 0 || replicas > budget.replicas && (n > 0 || !fresh) {
			break
		}
		n++
		budget.partitions--
		budget.replicas = max(0, budget.replicas-replicas)
	}
	return n
}

// removePartitions removes the first n partitions of a table, in name order.
func (tx *Txn) removePartitions(id TableID, n int) {
	victims := make([]*Partition, 0, n)
	for p := range tx.s.Partitions(id, "") {
		if len(victims) == n {
			break
		}
		victims = append(victims, p)
	}
	for _, p := range victims {
		tx.deletePartition(p)
	}
}

// recordDrop writes the drop record of a table, which lists every server that has a replica of the
// table. To make dropping a large table fast, the scan for replicas is skipped if nothing is
// placed, and it stops once all servers are listed.
func (tx *Txn) recordDrop(t *Table) {
	d := &DroppedObject{
		Table: t.ID, Path: t.Path, Buckets: t.Buckets, Epoch: t.Epoch, DropTime: tx.s.cluster.Wall, Revision: tx.rev,
	}
	holders := map[ServerID]bool{}
	tx.addHolders(holders, t.Placement)
	if set, ok := tx.s.parts.get(t.ID); ok && set.unplaced.len() < set.byName.len() {
		registered := tx.s.servers.len()
		set.byName.all(func(_ string, p *Partition) bool {
			tx.addHolders(holders, p.Placement)
			return len(holders) < registered
		})
	}
	tx.absorb(holders, tablePrefix(t.ID))
	d.Pending = pendingOf(holders)
	tx.putDropped(nil, d)
}

// addHolders adds the servers that host a replica to the set. It skips unregistered servers, which
// cannot delete their replicas.
func (tx *Txn) addHolders(holders map[ServerID]bool, p *Placement) {
	for s := range p.servers {
		if !holders[s] && tx.s.servers.has(s) {
			holders[s] = true
		}
	}
}

func pendingOf(holders map[ServerID]bool) []PendingDeletion {
	var out []PendingDeletion
	for s := range holders {
		out = append(out, PendingDeletion{Server: s})
	}
	slices.SortFunc(out, func(a, b PendingDeletion) int { return int(a.Server) - int(b.Server) })
	return out
}

// DropPartitions atomically removes partitions. If both Specs and IDs are given, IDs[i] must be the
// current ID of Specs[i].
type DropPartitions struct {
	Table    string
	TableID  Opt[TableID]
	Specs    []PartitionSpec
	IDs      []PartitionID
	IfExists bool
}

func (tx *Txn) dropPartitions(c DropPartitions) (Result, *Error) {
	t, err := tx.findTable(c.Table, c.TableID)
	if err != nil {
		return Result{}, err
	}
	if err := tx.mutablePartitioned(t); err != nil {
		return Result{}, err
	}
	victims, err := tx.findPartitions(t, c)
	if err != nil {
		return Result{}, err
	}
	var r Result
	if t.propertyOn(PropHistorical) && slices.ContainsFunc(victims, func(p *Partition) bool {
		return p.Name == HistoricalPartition
	}) {
		return Result{}, reject(ErrPartitionSpecInvalid,
			"partition '%s' of table %s cannot be dropped while '%s' is true", HistoricalPartition, t.Path, PropHistorical)
	}
	for _, p := range victims {
		tx.dropPartition(t, p)
		r.addID(uint64(p.ID))
		r.Changed = true
	}
	return r, nil
}

// findPartitions returns the partitions that a DropPartitions command refers to, without
// duplicates.
func (tx *Txn) findPartitions(t *Table, c DropPartitions) ([]*Partition, *Error) {
	n := max(len(c.Specs), len(c.IDs))
	if n == 0 || n > maxInlineDrop {
		return nil, rejectLimit(ErrInvalidArgument, maxInlineDrop, uint64(n),
			"request drops %d partitions, want 1..%d", n, maxInlineDrop)
	}
	if len(c.Specs) > 0 && len(c.IDs) > 0 && len(c.Specs) != len(c.IDs) {
		return nil, reject(ErrInvalidArgument, "request has %d partition IDs for %d specs", len(c.IDs), len(c.Specs))
	}
	var out []*Partition
	seen := make(map[PartitionID]bool, n)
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
func (tx *Txn) findPartition(t *Table, c DropPartitions, i int) (*Partition, *Error) {
	var p *Partition
	var what string
	if len(c.Specs) > 0 {
		name, err := partitionName(t, c.Specs[i], false)
		if err != nil {
			return nil, err
		}
		what = qualifiedName(t.PartitionKeys, name)
		p, _ = tx.s.Partition(t.ID, name)
	}
	if len(c.IDs) > 0 {
		byID, _ := tx.s.partIDs.get(c.IDs[i])
		if byID != nil && byID.Table != t.ID || len(c.Specs) > 0 && byID != p {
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
		return nil, reject(ErrPartitionNotExists, "partition '%s' does not exist for table %s", what, t.Path)
	}
	return p, nil
}

// dropPartition removes one partition and keeps a record of the drop.
func (tx *Txn) dropPartition(t *Table, p *Partition) {
	count, _ := EffectiveCount(t, p) //nolint:errcheck // a partition without a count is recorded with 0
	holders := map[ServerID]bool{}
	tx.addHolders(holders, p.Placement)
	tx.absorb(holders, string(objectKey(t.ID, Some(p.ID))))
	tx.deletePartition(p)
	tx.recordPast(p, count)
	tx.putDropped(nil, &DroppedObject{
		Table: t.ID, Partition: Some(p.ID), Path: t.Path, Name: p.Name, Buckets: count, Epoch: p.Epoch,
		DropTime: tx.s.cluster.Wall, Revision: tx.rev, Pending: pendingOf(holders),
	})
}

// PurgeDropped removes up to Max partitions of dropped tables. It also removes drop records that
// are no longer needed. A record is only removed if its DropTime is either earlier than the Before
// field or in the future.
type PurgeDropped struct {
	Max    uint32
	Before Millis
}

// purgeDropped removes partitions, starting with the oldest dropped table. It removes at most Max
// partitions and at most maxInlineReplicas replicas. It then removes expired drop records.
func (tx *Txn) purgeDropped(c PurgeDropped) (Result, *Error) {
	var r Result
	left := dropBudget{int(min(c.Max, 1<<16)), maxInlineReplicas}
	for left.partitions > 0 {
		id, _, ok := tx.s.purging.first()
		if !ok {
			break
		}
		n := tx.take(id, &left)
		tx.removePartitions(id, n)
		r.Changed = r.Changed || n > 0
		if tx.s.PartitionCount(id) > 0 {
			return r, nil // the budget is used up
		}
		t, _ := tx.s.tableIDs.get(id)
		tx.deleteTable(t)
		r.Changed = true
	}
	for _, d := range tx.s.expiredRecords(c.Before, left.partitions) {
		tx.deleteDropped(d)
		r.Changed = true
	}
	return r, nil
}

// expiredRecords returns drop records that are no longer needed, up to the given limit. It returns
// none if the cutoff time is 0.
func (s *State) expiredRecords(before Millis, limit int) []*DroppedObject {
	if before <= 0 {
		return nil
	}
	var out []*DroppedObject
	take := func(d *DroppedObject) bool {
		if len(out) == limit {
			return false
		}
		// A record with a future timestamp was written while the clock was wrong.
		if (d.DropTime < before || d.DropTime > s.cluster.Wall) && !s.stillNeeded(d) {
			out = append(out, d)
		}
		return true
	}
	s.droppedParts.all(func(_ PartitionID, d *DroppedObject) bool { return take(d) })
	s.droppedTables.all(func(_ TableID, d *DroppedObject) bool { return take(d) })
	return out
}

// stillNeeded reports whether a drop record must be kept. That is the case if a registered server
// still has replicas to delete, if the table still has partitions, or if a running import could
// otherwise reuse the ID.
func (s *State) stillNeeded(d *DroppedObject) bool {
	for _, p := range d.Pending {
		if s.servers.has(p.Server) {
			return true
		}
	}
	if !d.Partition.Set && s.tableIDs.has(d.Table) {
		return true
	}
	for _, i := range s.imports.all {
		if d.Table >= i.BaseTable || d.Partition.Set && d.Partition.V >= i.BasePartition {
			return true
		}
	}
	return false
}

// Purging reports whether any dropped table still has partitions for PurgeDropped to remove.
func (s *State) Purging() bool { return s.purging.len() > 0 }

// Forgettable reports whether a PurgeDropped command with the given cutoff time would delete a drop
// record. It may scan all drop records.
func (s *State) Forgettable(before Millis) bool {
	return len(s.expiredRecords(before, 1)) > 0
}
