package state

import (
	"iter"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// bucketOwner is what a reshard treats alike: a partition with its table, or a table without partitions.
type bucketOwner struct {
	table     *catalog.Table
	partition *catalog.Partition // may be nil
}

// owner looks up a table or partition by ID, including a pending successor. It does not find those of a dropped table.
func (s *State) owner(ref catalog.ObjectRef) (bucketOwner, bool) {
	t, ok := tree.Get(&s.tableIDs, ref.Table)
	if !ok || t.Dropped {
		return bucketOwner{}, false
	}
	if !ref.Partition.Set {
		return bucketOwner{table: t}, true
	}

	p, ok := tree.Get(&s.partIDs, ref.Partition.V)
	return bucketOwner{table: t, partition: p}, ok && p.Table == t.ID
}

// Placement returns the placement of a table or partition, or nil if it has none or does not exist.
func (s *State) Placement(ref catalog.ObjectRef) *catalog.Placement {
	o, ok := s.owner(ref)
	if !ok {
		return nil
	}
	return o.placement()
}

// Successor returns a successor whose reshard is not committed yet. The partition is nil for a table without partitions.
func (s *State) Successor(ref catalog.ObjectRef) (*catalog.Table, *catalog.Partition, bool) {
	o, ok := s.owner(ref)
	if !ok || !o.origin().IsPending() {
		return nil, nil, false
	}
	return o.table, o.partition, true
}

// HostedSuccessor is like Successor, but also returns false unless the server is registered and has a replica of the
// successor's source.
func (s *State) HostedSuccessor(
	server catalog.ServerID, ref catalog.ObjectRef,
) (*catalog.Table, *catalog.Partition, bool) {
	o, ok := s.owner(ref)
	if !ok || !o.origin().IsPending() || !tree.Has(&s.servers, server) {
		return nil, nil, false
	}

	source, _ := s.owner(o.origin().Source)
	if !source.placement().HostsAny(server) {
		return nil, nil, false
	}
	return o.table, o.partition, true
}

// ReshardInto returns the reshard of a successor that is not committed yet, or nil.
func (s *State) ReshardInto(successor catalog.ObjectRef) *catalog.Reshard {
	o, ok := s.owner(successor)
	if !ok || !o.origin().IsPending() {
		return nil
	}
	source, _ := s.owner(o.origin().Source)
	return source.reshard()
}

func (o bucketOwner) ref() catalog.ObjectRef {
	ref := catalog.ObjectRef{Table: o.table.ID}
	if o.partition != nil {
		ref.Partition = catalog.Some(o.partition.ID)
	}
	return ref
}

func (o bucketOwner) String() string {
	if o.partition != nil {
		return "partition '" + qualifiedName(o.table.PartitionKeys, o.partition.Name) + "' of table " + o.table.Path
	}
	return "table " + o.table.Path
}

// count returns the effective bucket count, or 0 if it is unknown.
func (o bucketOwner) count() int32 {
	if o.partition != nil {
		count, _ := catalog.EffectiveCount(o.table, o.partition)
		return count
	}
	return o.table.Buckets
}

func (o bucketOwner) placement() *catalog.Placement {
	if o.partition != nil {
		return o.partition.Placement
	}
	return o.table.Placement
}

func (o bucketOwner) reshard() *catalog.Reshard {
	if o.partition != nil {
		return o.partition.Reshard
	}
	return o.table.Reshard
}

func (o bucketOwner) origin() *catalog.Origin {
	if o.partition != nil {
		return o.partition.Origin
	}
	return o.table.Origin
}

func (o bucketOwner) creation() catalog.Creation {
	if o.partition != nil {
		return catalog.Creation{Revision: o.partition.CreateRevision, Time: o.partition.CreateTime}
	}
	return catalog.Creation{Revision: o.table.CreateRevision, Time: o.table.CreateTime}
}

// firstRevision returns the Origin.FirstRevision of a successor of o.
func (o bucketOwner) firstRevision() catalog.Revision {
	if origin := o.origin(); origin != nil && origin.FirstRevision != 0 {
		return origin.FirstRevision
	}
	return o.creation().Revision
}

// revision returns the revision at which the row was last written.
func (o bucketOwner) revision() catalog.Revision {
	if o.partition != nil {
		return o.partition.Revision
	}
	return o.table.Revision
}

func (o bucketOwner) size() int64 {
	if o.partition != nil {
		return sizeOf(o.partition)
	}
	return sizeOf(o.table)
}

// putReshard replaces the reshard of an existing source. It may be nil.
func (tx *Txn) putReshard(source catalog.ObjectRef, r *catalog.Reshard) {
	tx.settleObject(source.Bucket(0))
	tx.writeReshard(source, r, tx.rev)
}

// putProgress is like putReshard for a change that only the reshard's own tablet servers act on, which read it when
// they need it. Like the renewal of a lease, it is no change of its row.
func (tx *Txn) putProgress(source catalog.ObjectRef, r *catalog.Reshard) {
	tx.settleObject(source.Bucket(0))
	o, _ := tx.state.owner(source)

	visibleChanges := len(tx.changes)
	tx.writeReshard(source, r, o.revision())
	tx.changes = tx.changes[:visibleChanges]
}

func (tx *Txn) writeReshard(source catalog.ObjectRef, r *catalog.Reshard, revision catalog.Revision) {
	if source.Partition.Set {
		old, _ := tree.Get(&tx.state.partIDs, source.Partition.V)
		p := *old
		p.Reshard = r
		p.Revision = revision
		tx.putPartition(old, &p)
		return
	}

	old, _ := tree.Get(&tx.state.tableIDs, source.Table)
	t := *old
	t.Reshard = r
	t.Revision = revision
	tx.putTable(old, &t)
}

// dropOwner drops a table or partition, but not its successor.
func (tx *Txn) dropOwner(o bucketOwner, how removal) {
	if o.partition != nil {
		tx.retirePartition(o.table, o.partition, how)
	} else {
		tx.retireTable(o.table, how)
	}
}

// indexReshard updates State.reshards for a row that is written or, if r is nil, deleted.
func (tx *Txn) indexReshard(source catalog.ObjectRef, r *catalog.Reshard) {
	id := objectOf(source.Bucket(0))
	if r != nil {
		tree.Set(&tx.state.reshards, tx.state.gen, id, source)
	} else if tree.Has(&tx.state.reshards, id) {
		tree.Delete(&tx.state.reshards, tx.state.gen, id)
	}
}

// reshardSources returns an iterator over the tables and partitions that are being resharded.
func (s *State) reshardSources() iter.Seq[bucketOwner] {
	return func(yield func(bucketOwner) bool) {
		for ref := range tree.Values(&s.reshards) {
			source, ok := s.owner(ref)
			if ok && !yield(source) {
				return
			}
		}
	}
}

// A pending successor has the name of its source. In partitionSet.byName, its key has successorPrefix, and so sorts
// before firstName and all valid names.
const (
	successorPrefix = "\x00"
	firstName       = "\x01"
)

// nameKey returns the key of a partition in partitionSet.byName.
func nameKey(p *catalog.Partition) string {
	if p.Origin.IsPending() {
		return successorPrefix + p.Name
	}
	return p.Name
}

// pendingSuccessors returns an iterator over the successors whose reshard is not committed. It visits every table.
func (s *State) pendingSuccessors() iter.Seq[bucketOwner] {
	return func(yield func(bucketOwner) bool) {
		for t := range s.TablesByID() {
			if t.Origin.IsPending() && !yield(bucketOwner{table: t}) {
				return
			}

			for p := range s.PartitionsAndSuccessors(t.ID) {
				if !p.Origin.IsPending() {
					break
				}
				if !yield(bucketOwner{table: t, partition: p}) {
					return
				}
			}
		}
	}
}

// PartitionsAndSuccessors is like Partitions, but first yields the successors whose reshard is not committed. Use it to
// find all buckets of a table.
func (s *State) PartitionsAndSuccessors(table catalog.TableID) iter.Seq[*catalog.Partition] {
	return s.partitionsFrom(table, "")
}
