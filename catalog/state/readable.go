package state

import (
	"iter"
	"maps"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/election"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// This file tells a reader where the rows of a table are, whether or not they have a name, and which ones are gone.

// readersLevel is the feature level from which dropped rows can be read, and tables remember their deleted partitions.
const readersLevel catalog.FeatureLevel = 2

// Readable is a partition, or a table without partitions, that exists or can return.
type Readable struct {
	Object        catalog.ObjectRef
	Partition     string
	FirstRevision catalog.Revision
	// CloseRevision is the revision of its drop or seal, or 0 if it accepts rows.
	CloseRevision catalog.Revision
	IsDropped     bool
	// Leaders has the leader of each bucket, or catalog.NoServer, or Unreadable.
	Leaders []catalog.ServerID
	// Ends has the final positions of a closed object, as far as they are known.
	Ends []catalog.LogPosition
	// Source is that of its last reshard, if there was one.
	Source catalog.Opt[catalog.ObjectRef]
	// Handovers is like catalog.Origin.Handovers, but only lists the servers that have a complete copy now.
	Handovers []catalog.Handover
}

// Unreadable stands for the leader of a bucket that is not expected to get one: it has never had replicas, or it is
// dropped and either frozen or lost.
const Unreadable catalog.ServerID = -2

// ReadableTable returns the table with a path that has the given ID, or that has had its rows since the given revision.
// It may be dropped. Without an ID, the result is the table that has the name.
//
// If the table with an ID is gone, Error.Current is a revision after which it has not come back from a drop.
func (s *State) ReadableTable(
	path string, id catalog.Opt[catalog.TableID], first catalog.Revision,
) (*catalog.Table, *catalog.Error) {
	if s.cluster.Level < readersLevel {
		return nil, reject(catalog.ErrUnsupportedCommandVersion,
			"readers need feature level %d, the cluster is at %d; upgrade all members and finalize first",
			readersLevel, s.cluster.Level)
	}

	isWanted := func(t *catalog.Table) bool { return t.ID == id.V || FirstRevisionOf(t) == first }
	if t, ok := tree.Get(&s.tables, path); ok && (!id.Set || isWanted(t)) {
		if t.Returning || t.Importing() {
			return nil, reject(catalog.ErrBusy, "table %s is being undropped or imported; retry in a few seconds", path)
		}
		return t, nil
	}
	if !id.Set {
		return nil, reject(catalog.ErrTableNotExist, "table %s does not exist", path)
	}

	for d := range s.keptWithPrefix(namePrefix(path, "")) {
		if d.Kind() == catalog.DroppedTable && isWanted(d.Rows.Table) {
			return d.Rows.Table, nil
		}
	}

	err := reject(catalog.ErrTableNotExist, "table %s with ID %d does not exist, and cannot return", path, id.V)
	err.Current = uint64(s.cluster.LastUndrop)
	return nil, err
}

// FirstRevisionOf returns the revision at which the rows of a table were first created, before all of its reshards.
func FirstRevisionOf(t *catalog.Table) catalog.Revision { return bucketOwner{table: t}.firstRevision() }

// IsDropped reports whether a table has a drop record.
func (s *State) IsDropped(id catalog.TableID) bool { return tree.Has(&s.droppedTables, id) }

// Readables returns an iterator over the objects of a result of ReadableTable, including the dropped ones.
func (s *State) Readables(t *catalog.Table) iter.Seq[Readable] {
	record, _ := tree.Get(&s.droppedTables, t.ID)
	return func(yield func(Readable) bool) {
		if !t.Partitioned() {
			yield(s.describeReadable(bucketOwner{table: t}, record))
			return
		}

		for p := range s.Partitions(t.ID, "") {
			if !yield(s.describeReadable(bucketOwner{table: t, partition: p}, record)) {
				return
			}
		}
		for d := range s.keptPartitions(t) {
			if !yield(s.describeReadable(bucketOwner{table: t, partition: d.Rows.Partition}, d)) {
				return
			}
		}
	}
}

// keptPartitions returns an iterator over the records of a table's partitions that can return, alone or with it.
func (s *State) keptPartitions(t *catalog.Table) iter.Seq[*catalog.DroppedObject] {
	return func(yield func(*catalog.DroppedObject) bool) {
		for d := range s.keptWithPrefix(t.Path + "\x00") {
			if d.Table == t.ID && d.Kind() == catalog.DroppedPartition && !yield(d) {
				return
			}
		}
		s.membersOf(t.ID)(yield)
	}
}

// Returnable is a dropped table or partition that can return.
type Returnable struct {
	Object catalog.ObjectRef
	// IsSuccessor is set if a reshard has created it.
	IsSuccessor bool
}

// Returnables returns an iterator over the dropped tables with the path of t, and the dropped partitions of t.
func (s *State) Returnables(t *catalog.Table) iter.Seq[Returnable] {
	return func(yield func(Returnable) bool) {
		for d := range s.keptWithPrefix(t.Path + "\x00") {
			isRelated := d.Table == t.ID || !d.Partition.Set
			if !isRelated || !d.Kind().CanReturn() {
				continue
			}
			if !yield(Returnable{Object: droppedBucket(d).Object(), IsSuccessor: keptOwner(d).origin() != nil}) {
				return
			}
		}
	}
}

// describeReadable takes the record that covers an object, which is nil unless it is dropped.
func (s *State) describeReadable(o bucketOwner, record *catalog.DroppedObject) Readable {
	r := Readable{
		Object: o.ref(), Partition: o.lineage().partition, FirstRevision: o.firstRevision(), IsDropped: record != nil,
		Leaders: slices.Repeat([]catalog.ServerID{Unreadable}, int(o.count())),
	}

	switch {
	case record != nil:
		r.CloseRevision = record.Revision
	case o.partition != nil && o.partition.Expiry != nil:
		r.CloseRevision = o.partition.Expiry.Seal
		r.Ends = o.partition.Expiry.Ends
	}

	p := o.placement()
	if p == nil && record != nil {
		r.Ends = make([]catalog.LogPosition, o.count())
	}

	var space [stackServers]catalog.ServerID
	for i := range p.Len() {
		b := p.Unpack(i, space[:0])
		isFrozenOrLost := record != nil && (!record.IsReplicated || election.IsLost(&b.BucketState))
		if !isFrozenOrLost {
			r.Leaders[i] = b.Leader
		}
	}

	if origin := o.origin(); origin != nil {
		r.Source = catalog.Some(origin.Source)
		for _, h := range origin.Handovers {
			h.Servers = s.sourceServers(&h)
			r.Handovers = append(r.Handovers, h)
		}
	}
	return r
}

// sourceServers returns the servers that may have each bucket of a source, with the live ones first.
func (s *State) sourceServers(h *catalog.Handover) [][]catalog.ServerID {
	record := s.removalOf(h.Source)
	if !h.IsReadable() || !record.IsKept() {
		return nil
	}

	e := s.elector(0)
	servers := make([][]catalog.ServerID, len(h.Servers))
	for i, holders := range h.Servers {
		since := record.Revision
		if p := replicatedPlacement(record); p != nil {
			holders = holdersOf(new(p.Bucket(i)))
			since = record.Rows.Revision()
		}

		for _, id := range e.intact(holders, since) {
			if s.isAlive(id) {
				servers[i] = slices.Insert(servers[i], 0, id)
			} else {
				servers[i] = append(servers[i], id)
			}
		}
	}
	return servers
}

// maxDeletedPartitions limits catalog.DeletedPartitions.Recent.
const maxDeletedPartitions = 16

// rememberDeletion notes that the rows of a partition are deleted. It stopped accepting rows at the given revision.
func (tx *Txn) rememberDeletion(p *catalog.Partition, closed catalog.Revision) {
	if tx.state.cluster.Level < readersLevel {
		return
	}

	d := catalog.DeletedPartition{
		ID: p.ID, Name: p.Name, FirstRevision: bucketOwner{partition: p}.firstRevision(), CloseRevision: closed,
		Records: countRecords(p),
	}
	if tx.deleted == nil {
		tx.deleted = map[catalog.TableID][]catalog.DeletedPartition{}
	}
	tx.deleted[p.Table] = append(tx.deleted[p.Table], d)
}

// countRecords returns the sum of the final offsets of a partition, or -1 if they are unknown.
func countRecords(p *catalog.Partition) (records int64) {
	if p.Placement == nil && !p.Imported {
		return 0
	}
	if p.Expiry == nil || p.Expiry.Ends == nil {
		return -1
	}

	for _, end := range p.Expiry.Ends {
		if end.Offset == unknownEnd {
			return -1
		}
		records += int64(end.Offset)
	}
	return records
}

// putDeletions writes what rememberDeletion has noted. It runs at the end of a command, so that each table is written
// once, and no row changes while the command refers to it. Watchers do not see a change.
func (tx *Txn) putDeletions() {
	for _, id := range slices.Sorted(maps.Keys(tx.deleted)) {
		if record, isDropped := tree.Get(&tx.state.droppedTables, id); !isDropped {
			old, _ := tree.Get(&tx.state.tableIDs, id)
			tx.putBookkeeping(old, withDeletions(old, tx.deleted[id]))
		} else if record.IsKept() {
			d := *record
			d.Rows = new(*record.Rows)
			d.Rows.Table = withDeletions(record.Rows.Table, tx.deleted[id])
			tx.putDropped(record, &d)
		}
	}
}

func withDeletions(old *catalog.Table, added []catalog.DeletedPartition) *catalog.Table {
	t := *old
	all := slices.Concat(old.Deleted.Recent, added)
	excess := max(0, len(all)-maxDeletedPartitions)
	for _, d := range all[:excess] {
		t.Deleted.LastForgottenClose = max(t.Deleted.LastForgottenClose, d.CloseRevision)
	}
	t.Deleted.Recent = slices.Clone(all[excess:])
	return &t
}

func deletedSize(deleted *catalog.DeletedPartitions) (n int) {
	for i := range deleted.Recent {
		n += 56 + len(deleted.Recent[i].Name)
	}
	return n
}
