package state

import (
	"cmp"
	"slices"
	"strconv"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/rowhash"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// All rows except clients and RemoteStorage are written through the functions in this file. They
// keep the rolling hash, the usage, the indexes and the list of changes consistent.

func utoa(v uint64) string { return strconv.FormatUint(v, 10) }
func itoa(v int64) string  { return strconv.FormatInt(v, 10) }

// smallEvent is an event that has inline space for one change. Most events need no more than that.
type smallEvent struct {
	catalog.Event
	one [1]catalog.Change
}

func (tx *Txn) recordChange(before, after catalog.Object) {
	if tx.event == nil {
		tx.event = new(smallEvent)
	}
	if tx.changes == nil {
		tx.changes = tx.event.one[:0]
	}
	tx.changes = append(tx.changes, catalog.Change{Before: before, After: after})
}

// clusterRow returns a copy of the cluster row for use in a Change.
func (tx *Txn) clusterRow() *catalog.Cluster {
	c := tx.state.cluster
	return &c
}

// row is a pointer to a row type that caches its own hash.
type row[T any] interface {
	*T
	catalog.Object
	rowhash.Row
}

// withoutHash returns a copy of a row that is not part of a state.
func withoutHash[T any, P row[T]](v P) P {
	c := P(new(*v))
	*rowhash.Of(c) = 0
	return c
}

// account updates the state hash and the usage when row v replaces the old row. Either row may be
// nil.
func account[T any, P row[T]](tx *Txn, old, v P) {
	var size, oldSize int64
	if v != nil {
		size = sizeOf(v)
		h := tx.hash.row(v)
		*rowhash.Of(v) = h
		tx.state.hash += h
		tx.state.usage.classify(&tx.state, v, size, 1)
	}
	if old != nil {
		oldSize = sizeOf(old)
		tx.state.hash -= *rowhash.Of(old)
		tx.state.usage.classify(&tx.state, old, oldSize, -1)
	}

	tx.replaced += oldSize
	tx.work += size + oldSize
	tx.charge(cmp.Or(v, old), size-oldSize)
}

// replace updates the state hash and the usage, and records a change for watchers.
func replace[T any, P row[T]](tx *Txn, old, v P) {
	account(tx, old, v)
	switch {
	case old == nil:
		tx.recordChange(nil, v)
	case v == nil:
		tx.recordChange(old, nil)
	default:
		tx.recordChange(old, v)
	}
}

// put writes a row to a tree that has no secondary indexes.
func put[K cmp.Ordered, T any, P row[T]](tx *Txn, t *tree.Map[K, P], k K, old, v P) {
	replace(tx, old, v)
	tree.Set(t, tx.state.gen, k, v)
}

func remove[K cmp.Ordered, T any, P row[T]](tx *Txn, t *tree.Map[K, P], k K, v P) {
	replace(tx, v, nil)
	tree.Delete(t, tx.state.gen, k)
}

func (tx *Txn) putDatabase(old, d *catalog.Database) { put(tx, &tx.state.databases, d.Name, old, d) }
func (tx *Txn) deleteDatabase(d *catalog.Database)   { remove(tx, &tx.state.databases, d.Name, d) }
func (tx *Txn) putMember(old, m *catalog.Member)     { put(tx, &tx.state.members, m.NodeID, old, m) }
func (tx *Txn) deleteMember(m *catalog.Member)       { remove(tx, &tx.state.members, m.NodeID, m) }
func (tx *Txn) putCounter(old, c *catalog.Counter)   { put(tx, &tx.state.counters, c.Name, old, c) }
func (tx *Txn) putImport(old, i *catalog.Import)     { put(tx, &tx.state.imports, i.ID.String(), old, i) }

func (tx *Txn) deleteImport(i *catalog.Import) { remove(tx, &tx.state.imports, i.ID.String(), i) }

// putTable writes a table row. The name index has neither dropped tables nor pending successors.
func (tx *Txn) putTable(old, t *catalog.Table) {
	var was *catalog.Placement
	if old != nil {
		was = old.Placement
	}
	if was != nil && was == t.Placement && tree.Len(&tx.state.failing) > 0 { // the new revision marks it as settled
		e := tx.state.elector(t.ID)
		t.Placement = tx.settlePlacement(&e, catalog.BucketRef{Table: t.ID}, was, old.Revision)
	}

	tx.rehost(objectID(t.ID), was, t.Placement)
	replace(tx, old, t)
	tx.forgetViolations()
	tx.recountTable(old, t)
	g := tx.state.gen
	tx.state.provisional.replace(g, old, t)
	tree.Set(&tx.state.tableIDs, g, t.ID, t)
	tx.indexReshard(catalog.ObjectRef{Table: t.ID}, t.Reshard)
	if t.Returning || tree.Has(&tx.state.unswept, t.ID) {
		tx.indexSweep(t.ID)
	}
	if t.Dropped {
		if cur, ok := tree.Get(&tx.state.tables, t.Path); ok && cur.ID == t.ID {
			tree.Delete(&tx.state.tables, g, t.Path)
		}
		tree.Set(&tx.state.dropping, g, t.ID, struct{}{})
	} else if !t.Origin.IsPending() {
		tree.Set(&tx.state.tables, g, t.Path, t)
	}
	if !t.Partitioned() && t.Placement == nil && !t.Dropped {
		tree.Set(&tx.state.unplacedTables, g, t.ID, struct{}{})
	} else {
		tree.Delete(&tx.state.unplacedTables, g, t.ID)
	}
}

// putBookkeeping replaces a table that has its name, for a change that watchers do not see and that no index covers.
func (tx *Txn) putBookkeeping(old, t *catalog.Table) {
	account(tx, old, t)
	tree.Set(&tx.state.tableIDs, tx.state.gen, t.ID, t)
	tree.Set(&tx.state.tables, tx.state.gen, t.Path, t)
}

// deleteTable removes a table row. The caller must already have removed the table's partitions. The bucket counts of its
// past partitions stay while it can return.
func (tx *Txn) deleteTable(t *catalog.Table) {
	g := tx.state.gen
	replace(tx, t, nil)
	tx.forgetViolations()
	tx.recountTable(t, nil)
	tx.state.provisional.replace(g, t, nil)
	tx.rehost(objectID(t.ID), t.Placement, nil)
	if !tx.state.canReturn(t.ID) {
		tx.deletePartitionSet(t.ID)
	}

	tx.deleteStored(t.ID, catalog.Opt[catalog.PartitionID]{})
	tx.indexReshard(catalog.ObjectRef{Table: t.ID}, nil)
	tree.Delete(&tx.state.tableIDs, g, t.ID)
	if cur, ok := tree.Get(&tx.state.tables, t.Path); ok && cur.ID == t.ID {
		tree.Delete(&tx.state.tables, g, t.Path)
	}

	tree.Delete(&tx.state.unplacedTables, g, t.ID)
	tree.Delete(&tx.state.dropping, g, t.ID)
	tx.indexSweep(t.ID)
}

// deletePartitionSet removes what is left of a table that has no partitions. Its row or its drop record must exist.
func (tx *Txn) deletePartitionSet(id catalog.TableID) {
	set, ok := tree.Get(&tx.state.parts, id)
	if !ok {
		return
	}

	tx.state.hash -= set.pastHash
	tx.charge(&catalog.PastPartition{Table: id}, -set.pastSize)
	tree.Delete(&tx.state.parts, tx.state.gen, id)
}

// ownPartitions returns a writable copy of a table's partition set, which the transaction owns.
func (tx *Txn) ownPartitions(id catalog.TableID) *partitionSet {
	set, ok := tree.Get(&tx.state.parts, id)
	if ok && set.gen == tx.state.gen {
		return set
	}
	own := &partitionSet{}
	if ok {
		*own = *set
	}
	own.gen = tx.state.gen
	tree.Set(&tx.state.parts, tx.state.gen, id, own)
	return own
}

func (tx *Txn) putPartition(old, p *catalog.Partition) {
	g := tx.state.gen
	replace(tx, old, p)
	tx.forgetViolations()
	set := tx.ownPartitions(p.Table)

	var was *catalog.Placement
	if old != nil {
		was = old.Placement
	}
	tx.recountPartition(set, p.Table, was, p.Placement)
	replicasChanged := tx.rehost(partitionBit|objectID(p.ID), was, p.Placement)
	if replicasChanged {
		tx.recountLoads(set, was, p.Placement)
	}

	if old == nil {
		if p.Legacy {
			set.legacy++
		}
		if p.Origin.IsPending() {
			set.successors++
		}
		n, _ := tree.Get(&set.perEpoch, p.Epoch)
		tree.Set(&set.perEpoch, g, p.Epoch, n+1)
	}

	tree.Add(&set.byName, g, nameKey(p), p)
	tree.Add(&tx.state.partIDs, g, p.ID, p)
	tx.indexReshard(catalog.ObjectRef{Table: p.Table, Partition: catalog.Some(p.ID)}, p.Reshard)

	switch {
	case p.Seal() != 0:
		tree.Set(&set.sealed, g, p.ID, struct{}{})
	case old.Seal() != 0:
		tree.Delete(&set.sealed, g, p.ID)
	}

	wasUnplaced := old != nil && old.Placement == nil
	switch {
	case p.Placement == nil && !wasUnplaced:
		tree.Set(&set.unplaced, g, p.ID, struct{}{})
		tx.state.unplacedParts++
		if tree.Len(&set.unplaced) == 1 {
			tree.Set(&tx.state.unplacedSets, g, p.Table, struct{}{})
		}
	case p.Placement != nil && wasUnplaced:
		tx.unindexUnplaced(set, p)
	}
}

// unindexUnplaced removes a partition from the index of unassigned partitions.
func (tx *Txn) unindexUnplaced(set *partitionSet, p *catalog.Partition) {
	tree.Delete(&set.unplaced, tx.state.gen, p.ID)
	tx.state.unplacedParts--
	if tree.Len(&set.unplaced) == 0 {
		tree.Delete(&tx.state.unplacedSets, tx.state.gen, p.Table)
	}
}

func (tx *Txn) deletePartition(p *catalog.Partition) {
	g := tx.state.gen
	replace(tx, p, nil)
	tx.forgetViolations()
	set := tx.ownPartitions(p.Table)
	tx.recountPartition(set, p.Table, p.Placement, nil)
	tx.rehost(partitionBit|objectID(p.ID), p.Placement, nil)
	tx.recountLoads(set, p.Placement, nil)
	tree.Delete(&set.byName, g, nameKey(p))
	tx.indexReshard(catalog.ObjectRef{Table: p.Table, Partition: catalog.Some(p.ID)}, nil)
	if p.Origin.IsPending() {
		set.successors--
	}
	if p.Legacy {
		set.legacy--
	}
	if p.Seal() != 0 {
		tree.Delete(&set.sealed, g, p.ID)
	}

	if n, _ := tree.Get(&set.perEpoch, p.Epoch); n > 1 {
		tree.Set(&set.perEpoch, g, p.Epoch, n-1)
	} else {
		tree.Delete(&set.perEpoch, g, p.Epoch)
	}

	tree.Delete(&tx.state.partIDs, g, p.ID)
	if p.Placement == nil {
		tx.unindexUnplaced(set, p)
	}
	tx.deleteStored(p.Table, catalog.Some(p.ID))
}

func (tx *Txn) putServer(old, v *catalog.Server, silent bool) {
	if silent {
		account(tx, old, v)
	} else {
		replace(tx, old, v)
	}

	if !sameForGoals(old, v) {
		tx.forgetViolations()
	}

	tx.recountServer(old, v)
	tree.Set(&tx.state.servers, tx.state.gen, v.ID, v)
	if v.Failover.Passes > 0 {
		tree.Set(&tx.state.failing, tx.state.gen, v.ID, v.Failover.Passes)
	} else {
		tree.Delete(&tx.state.failing, tx.state.gen, v.ID)
	}
	tx.poolKnown = false
}

func (tx *Txn) deleteServer(v *catalog.Server) {
	replace(tx, v, nil)
	tx.forgetViolations()
	tx.recountServer(v, nil)
	tree.Delete(&tx.state.servers, tx.state.gen, v.ID)
	tree.Delete(&tx.state.failing, tx.state.gen, v.ID)
	tx.poolKnown = false
}

func (tx *Txn) putKeyValue(old, v *catalog.KeyValue) {
	replace(tx, old, v)
	if old != nil {
		tx.work -= int64(len(old.Value)) // it is neither read nor copied
	}
	tree.Set(&tx.state.kv, tx.state.gen, v.Key, v)
	if key, ok := queueKey(v); ok {
		tree.Set(&tx.state.queues, tx.state.gen, key, v)
	}
	tx.moveKey(old, v)
}

func (tx *Txn) deleteKeyValue(v *catalog.KeyValue) {
	tx.retireVersion(v.Version)
	replace(tx, v, nil)
	tree.Delete(&tx.state.kv, tx.state.gen, v.Key)
	if key, ok := queueKey(v); ok {
		tree.Delete(&tx.state.queues, tx.state.gen, key)
	}
	tx.moveKey(v, nil)
}

// moveKey updates the session key index when a key's session changes. Either row may be nil. The
// key lists are shared with earlier states, so moveKey copies them. They are short, so copying is
// cheap.
func (tx *Txn) moveKey(old, v *catalog.KeyValue) {
	var from, to catalog.ClientID
	if old != nil {
		from = old.Session
	}
	if v != nil {
		to = v.Session
	}
	if from == to {
		return
	}
	if from != 0 {
		keys, _ := tree.Get(&tx.state.sessions, from)
		if len(keys) == 1 {
			tree.Delete(&tx.state.sessions, tx.state.gen, from)
			tx.state.usage.pools[sessionPool].add(tx.state.gen, tx.state.accountOf(from), -1)
		} else {
			i, _ := slices.BinarySearch(keys, old.Key)
			tree.Set(&tx.state.sessions, tx.state.gen, from, slices.Concat(keys[:i], keys[i+1:]))
		}
	}
	if to != 0 {
		keys, _ := tree.Get(&tx.state.sessions, to)
		if len(keys) == 0 {
			tx.state.usage.pools[sessionPool].add(tx.state.gen, tx.state.accountOf(to), 1)
		}
		i, _ := slices.BinarySearch(keys, v.Key)
		tree.Set(&tx.state.sessions, tx.state.gen, to, slices.Concat(keys[:i], []string{v.Key}, keys[i:]))
	}
}

func (tx *Txn) putRebalance(r *catalog.Rebalance) {
	replace(tx, tx.state.rebalance, r)
	tx.state.rebalance = r
}

// putDropped writes a drop record. The old record, if any, must be in the same tree.
func (tx *Txn) putDropped(old, d *catalog.DroppedObject) {
	g := tx.state.gen
	tx.indexReplicated(old, d)
	switch kind := d.Kind(); {
	case kind == catalog.DroppedMember:
		if tx.state.isReplicatedTable(d.Table) { // the feed needs the change
			replace(tx, old, d)
		} else {
			account(tx, old, d)
		}
		tree.Set(&tx.state.droppedMembers, g, memberKey(d), d)
		tx.indexSweep(d.Table)
		return
	case kind == catalog.DroppedDatabase:
		account(tx, old, d)
		tree.Set(&tx.state.droppedDatabases, g, keptKey(d), d)
	case kind == catalog.DroppedMoved:
		put(tx, &tx.state.droppedBuckets, bucketKey(droppedBucket(d)), old, d)
	case d.Partition.Set:
		put(tx, &tx.state.droppedParts, d.Partition.V, old, d)
	default:
		put(tx, &tx.state.droppedTables, d.Table, old, d)
		tx.indexSweep(d.Table)
	}

	if d.LastRescaleToken != 0 {
		tree.Set(&tx.state.droppedTokens, g, tokenKey(d), d)
	}
	switch {
	case d.IsKept():
		tree.Set(&tx.state.keptDrops, g, keptKey(d), d)
	case old.IsKept():
		tree.Delete(&tx.state.keptDrops, g, keptKey(old))
	}
}

func (tx *Txn) deleteDropped(d *catalog.DroppedObject) {
	g := tx.state.gen
	tx.indexReplicated(d, nil)
	switch kind := d.Kind(); {
	case kind == catalog.DroppedMember:
		account(tx, d, nil)
		tree.Delete(&tx.state.droppedMembers, g, memberKey(d))
		tx.indexSweep(d.Table)
		return
	case kind == catalog.DroppedDatabase:
		account(tx, d, nil)
		tree.Delete(&tx.state.droppedDatabases, g, keptKey(d))
	case kind == catalog.DroppedMoved:
		remove(tx, &tx.state.droppedBuckets, bucketKey(droppedBucket(d)), d)
	case d.Partition.Set:
		remove(tx, &tx.state.droppedParts, d.Partition.V, d)
	default:
		remove(tx, &tx.state.droppedTables, d.Table, d)
		tx.indexSweep(d.Table)
	}

	if d.LastRescaleToken != 0 {
		tree.Delete(&tx.state.droppedTokens, g, tokenKey(d))
	}
	if d.IsKept() {
		tree.Delete(&tx.state.keptDrops, g, keptKey(d))
	}
}
