package state

import (
	"cmp"
	"iter"

	"github.com/stavedb/stave/catalog"
)

// WaitingCause is why rows wait for their deletion.
type WaitingCause uint8

// Causes of a Waiting object.
const (
	WaitingDropped WaitingCause = iota
	WaitingResharded
	WaitingExpired
)

// Waiting describes a database, table or partition whose grace period is running.
type Waiting struct {
	// Path is the name of a database, or the path of a table. Partition is the name of one of its partitions, or empty.
	Path, Partition string
	// PartitionKeys is set for a partition.
	PartitionKeys []string
	// Table is the table of a partition that was dropped or resharded.
	Table catalog.TableID
	ID    uint64
	Cause WaitingCause
	// Revision is the revision at which the object started to wait.
	Revision catalog.Revision
	// Since and Until are the Unix times of the drop and of the end of the grace period. Until is 0 if the object is
	// held; see catalog.DroppedObject.IsHeld.
	Since, Until catalog.Millis
	// Actor is that of the drop record. It is empty for an expired partition.
	Actor string

	record  *catalog.DroppedObject
	expired bucketOwner // set instead of record
}

// Selection selects Waiting objects, like the fields of a catalog.Purge. The zero value selects all of them.
type Selection struct {
	Database, Table, Partition string
	ID                         catalog.Opt[uint64]
}

// prefixes returns the prefixes that keptKey returns for the selected records.
func (sel Selection) prefixes() []string {
	switch {
	case sel.ID.Set:
		return []string{waitingKey(cmp.Or(sel.Database, sel.Table), sel.Partition, sel.ID.V)}
	case sel.Partition != "":
		return []string{namePrefix(sel.Table, sel.Partition)}
	case sel.Table != "":
		return []string{sel.Table + "\x00"}
	case sel.Database != "":
		return []string{namePrefix(sel.Database, ""), sel.Database + "."}
	}
	return []string{""}
}

// WaitingObjects returns an iterator over the selected objects: first the drop records in name order, and then the
// expired partitions. It omits the partitions that were dropped with their table.
func (s *State) WaitingObjects(sel Selection) iter.Seq[Waiting] {
	return s.scanWaiting(sel, func() {})
}

// scanWaiting implements WaitingObjects. It calls onRead for each row that it examines, whether or not that row waits.
func (s *State) scanWaiting(sel Selection, onRead func()) iter.Seq[Waiting] {
	return func(yield func(Waiting) bool) {
		for _, prefix := range sel.prefixes() {
			for d := range s.keptWithPrefix(prefix) {
				onRead()
				if !yield(s.describeKept(d)) {
					return
				}
			}
		}

		for t := range s.selectedTables(sel) {
			onRead()
			for p := range s.SealedPartitions(t.ID) {
				onRead()
				if sel.hasPartition(p) && p.Expiry.GraceTime != 0 && !yield(s.describeExpired(t, p)) {
					return
				}
			}
		}
	}
}

func (sel Selection) hasPartition(p *catalog.Partition) bool {
	if sel.ID.Set {
		return sel.ID.V == uint64(p.ID) && sel.Partition == p.Name
	}
	return sel.Partition == "" || sel.Partition == p.Name
}

func (s *State) selectedTables(sel Selection) iter.Seq[*catalog.Table] {
	if sel.Table == "" {
		return s.Tables(sel.Database)
	}
	return func(yield func(*catalog.Table) bool) {
		if t, ok := s.Table(sel.Table); ok {
			yield(t)
		}
	}
}

func (s *State) describeKept(d *catalog.DroppedObject) Waiting {
	w := Waiting{
		Path: d.Path, Partition: d.Name, ID: droppedID(d), Revision: d.Revision, Since: d.DropTime, Until: s.KeepUntil(d),
		Actor: d.Actor, record: d,
	}
	if !d.Kind().CanReturn() {
		w.Cause = WaitingResharded
	}
	if d.Partition.Set {
		w.PartitionKeys = s.partitionKeysOf(d.Table)
		w.Table = d.Table
	}
	return w
}

// partitionKeysOf returns the partition keys of a table that exists or can return.
func (s *State) partitionKeysOf(id catalog.TableID) []string {
	if table, ok := s.survivorOf(catalog.ObjectRef{Table: id}); ok {
		return table.table.PartitionKeys
	}
	return nil
}

func (s *State) describeExpired(t *catalog.Table, p *catalog.Partition) Waiting {
	start := s.correctedStart(p.Expiry.GraceTime, p.Expiry.GraceJumps)
	return Waiting{
		Path: t.Path, Partition: p.Name, PartitionKeys: t.PartitionKeys, ID: uint64(p.ID), Cause: WaitingExpired,
		Revision: p.Expiry.Seal, Since: p.Expiry.SealTime, Until: start + gracePeriod(t),
		expired: bucketOwner{table: t, partition: p},
	}
}

// Check returns an error unless the selection names a database, a table or a partition.
func (sel Selection) Check() *catalog.Error {
	switch {
	case (sel.Database == "") == (sel.Table == ""):
		return reject(catalog.ErrInvalidArgument,
			"the request has the database %.64q and the table %.64q, want exactly one of them", sel.Database, sel.Table)
	case sel.Partition != "" && sel.Table == "":
		return reject(catalog.ErrInvalidArgument, "the request has the partition %.64q, but no table", sel.Partition)
	case sel.Database != "":
		return asError(catalog.CheckDatabaseName(sel.Database))
	}

	if _, _, err := catalog.SplitPath(sel.Table); err != nil {
		return asError(err)
	}
	return checkString("partition", sel.Partition, maxComment)
}
