package state

import (
	"cmp"
	"slices"
	"strconv"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/rowhash"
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

func (tx *Txn) change(before, after catalog.Object) {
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
	c := tx.s.cluster
	return &c
}

// row is a pointer to a row type that caches its own hash.
type row[T any] interface {
	*T
	catalog.Object
	rowhash.Row
}

// account updates the state hash and the usage when row v replaces the old row. Either row may be
// nil.
func account[T any, P row[T]](tx *Txn, old, v P) {
	var size, oldSize int64
	if v != nil {
		size = sizeOf(v)
		h := tx.hash.row(v)
		*rowhash.Of(v) = h
		tx.s.hash += h
		tx.s.usage.classify(&tx.s, v, size, 1)
	}
	if old != nil {
		oldSize = sizeOf(old)
		tx.s.hash -= *rowhash.Of(old)
		tx.s.usage.classify(&tx.s, old, oldSize, -1)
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
		tx.change(nil, v)
	case v == nil:
		tx.change(old, nil)
	default:
		tx.change(old, v)
	}
}

// put writes a row to a tree that has no secondary indexes.
func put[K cmp.Ordered, T any, P row[T]](tx *Txn, t *tree[K, P], k K, old, v P) {
	replace(tx, old, v)
	t.set(tx.s.gen, k, v)
}

func remove[K cmp.Ordered, T any, P row[T]](tx *Txn, t *tree[K, P], k K, v P) {
	replace(tx, v, nil)
	t.delete(tx.s.gen, k)
}

func (tx *Txn) putDatabase(old, d *catalog.Database) { put(tx, &tx.s.databases, d.Name, old, d) }
func (tx *Txn) deleteDatabase(d *catalog.Database)   { remove(tx, &tx.s.databases, d.Name, d) }
func (tx *Txn) putMember(old, m *catalog.Member)     { put(tx, &tx.s.members, m.NodeID, old, m) }
func (tx *Txn) deleteMember(m *catalog.Member)       { remove(tx, &tx.s.members, m.NodeID, m) }
func (tx *Txn) putCounter(old, c *catalog.Counter)   { put(tx, &tx.s.counters, c.Name, old, c) }
func (tx *Txn) putImport(old, i *catalog.Import)     { put(tx, &tx.s.imports, i.ID.String(), old, i) }
func (tx *Txn) deleteImport(i *catalog.Import)       { remove(tx, &tx.s.imports, i.ID.String(), i) }

// putTable writes a table row. A dropped table is removed from the name index.
func (tx *Txn) putTable(old, t *catalog.Table) {
	var was *catalog.Placement
	if old != nil {
		was = old.Placement
	}
	if was != nil && was == t.Placement && tx.s.failing.len() > 0 { // the new revision marks it as settled
		e := tx.s.elector(t.ID)
		t.Placement = tx.settled(&e, was, old.Revision)
	}
	tx.rehost(objectID(t.ID), was, t.Placement)
	replace(tx, old, t)
	tx.recountTable(old, t)
	g := tx.s.gen
	tx.s.tableIDs.set(g, t.ID, t)
	if t.Dropped {
		if cur, ok := tx.s.tables.get(t.Path); ok && cur.ID == t.ID {
			tx.s.tables.delete(g, t.Path)
		}
	} else {
		tx.s.tables.set(g, t.Path, t)
	}
	if t.Dropped {
		tx.s.purging.set(g, t.ID, struct{}{})
	}
	if !t.Partitioned() && t.Placement == nil && !t.Dropped {
		tx.s.unplacedTables.set(g, t.ID, struct{}{})
	} else {
		tx.s.unplacedTables.delete(g, t.ID)
	}
}

// deleteTable removes a table row. The caller must already have removed the table's partitions.
func (tx *Txn) deleteTable(t *catalog.Table) {
	g := tx.s.gen
	replace(tx, t, nil)
	tx.recountTable(t, nil)
	tx.rehost(objectID(t.ID), t.Placement, nil)
	if set, ok := tx.s.parts.get(t.ID); ok {
		tx.s.hash -= set.pastHash
		tx.charge(t, -set.pastSize)
	}
	tx.deleteStored(t.ID, catalog.Opt[catalog.PartitionID]{})
	tx.s.tableIDs.delete(g, t.ID)
	if cur, ok := tx.s.tables.get(t.Path); ok && cur.ID == t.ID {
		tx.s.tables.delete(g, t.Path)
	}
	tx.s.parts.delete(g, t.ID)
	tx.s.unplacedTables.delete(g, t.ID)
	tx.s.purging.delete(g, t.ID)
}

// partitions returns a writable copy of a table's partition set, which the transaction owns.
func (tx *Txn) partitions(id catalog.TableID) *partitionSet {
	set, ok := tx.s.parts.get(id)
	if ok && set.gen == tx.s.gen {
		return set
	}
	own := &partitionSet{}
	if ok {
		*own = *set
	}
	own.gen = tx.s.gen
	tx.s.parts.set(tx.s.gen, id, own)
	return own
}

func (tx *Txn) putPartition(old, p *catalog.Partition) {
	g := tx.s.gen
	replace(tx, old, p)
	set := tx.partitions(p.Table)
	tx.recountPartition(set, old, -1)
	tx.recountPartition(set, p, 1)
	if id := partitionBit | objectID(p.ID); old != nil {
		tx.rehost(id, old.Placement, p.Placement)
	} else {
		tx.rehost(id, nil, p.Placement)
		if p.Legacy {
			set.legacy++
		}
		n, _ := set.perEpoch.get(p.Epoch)
		set.perEpoch.set(g, p.Epoch, n+1)
	}
	set.byName.add(g, p.Name, p)
	tx.s.partIDs.add(g, p.ID, p)
	switch had := old != nil && old.Placement == nil; {
	case p.Placement == nil && !had:
		set.unplaced.set(g, p.ID, struct{}{})
		tx.s.unplacedParts++
		if set.unplaced.len() == 1 {
			tx.s.unplacedSets.set(g, p.Table, struct{}{})
		}
	case p.Placement != nil && had:
		tx.nowPlaced(set, p)
	}
}

// nowPlaced removes a partition from the index of unassigned partitions.
func (tx *Txn) nowPlaced(set *partitionSet, p *catalog.Partition) {
	set.unplaced.delete(tx.s.gen, p.ID)
	tx.s.unplacedParts--
	if set.unplaced.len() == 0 {
		tx.s.unplacedSets.delete(tx.s.gen, p.Table)
	}
}

func (tx *Txn) deletePartition(p *catalog.Partition) {
	g := tx.s.gen
	replace(tx, p, nil)
	set := tx.partitions(p.Table)
	tx.recountPartition(set, p, -1)
	tx.rehost(partitionBit|objectID(p.ID), p.Placement, nil)
	set.byName.delete(g, p.Name)
	if p.Legacy {
		set.legacy--
	}
	if n, _ := set.perEpoch.get(p.Epoch); n > 1 {
		set.perEpoch.set(g, p.Epoch, n-1)
	} else {
		set.perEpoch.delete(g, p.Epoch)
	}
	tx.s.partIDs.delete(g, p.ID)
	if p.Placement == nil {
		tx.nowPlaced(set, p)
	}
	tx.deleteStored(p.Table, catalog.Some(p.ID))
}

func (tx *Txn) putServer(old, v *catalog.Server, silent bool) {
	if silent {
		account(tx, old, v)
	} else {
		replace(tx, old, v)
	}
	tx.recountServer(old, v)
	tx.s.servers.set(tx.s.gen, v.ID, v)
	if v.Failover.Passes > 0 {
		tx.s.failing.set(tx.s.gen, v.ID, v.Failover.Passes)
	} else {
		tx.s.failing.delete(tx.s.gen, v.ID)
	}
	tx.poolKnown = false
}

func (tx *Txn) deleteServer(v *catalog.Server) {
	replace(tx, v, nil)
	tx.recountServer(v, nil)
	tx.s.servers.delete(tx.s.gen, v.ID)
	tx.s.failing.delete(tx.s.gen, v.ID)
	tx.poolKnown = false
}

func (tx *Txn) putKeyValue(old, v *catalog.KeyValue) {
	replace(tx, old, v)
	tx.s.kv.set(tx.s.gen, v.Key, v)
	tx.moveKey(old, v)
}

func (tx *Txn) deleteKeyValue(v *catalog.KeyValue) {
	replace(tx, v, nil)
	tx.s.kv.delete(tx.s.gen, v.Key)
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
		keys, _ := tx.s.sessions.get(from)
		if len(keys) == 1 {
			tx.s.sessions.delete(tx.s.gen, from)
			tx.s.usage.pools[sessionPool].add(tx.s.gen, tx.s.accountOf(from), -1)
		} else {
			i, _ := slices.BinarySearch(keys, old.Key)
			tx.s.sessions.set(tx.s.gen, from, slices.Concat(keys[:i], keys[i+1:]))
		}
	}
	if to != 0 {
		keys, _ := tx.s.sessions.get(to)
		if len(keys) == 0 {
			tx.s.usage.pools[sessionPool].add(tx.s.gen, tx.s.accountOf(to), 1)
		}
		i, _ := slices.BinarySearch(keys, v.Key)
		tx.s.sessions.set(tx.s.gen, to, slices.Concat(keys[:i], []string{v.Key}, keys[i:]))
	}
}

func (tx *Txn) putRebalance(r *catalog.Rebalance) {
	replace(tx, tx.s.rebal, r)
	tx.s.rebal = r
}

// putDropped writes the record of a dropped table or partition.
func (tx *Txn) putDropped(old, d *catalog.DroppedObject) {
	replace(tx, old, d)
	switch {
	case d.Bucket.Set:
		tx.s.droppedBuckets.set(tx.s.gen, bucketKey(droppedBucket(d)), d)
	case d.Partition.Set:
		tx.s.droppedParts.set(tx.s.gen, d.Partition.V, d)
	default:
		tx.s.droppedTables.set(tx.s.gen, d.Table, d)
	}
}

func (tx *Txn) deleteDropped(d *catalog.DroppedObject) {
	replace(tx, d, nil)
	switch {
	case d.Bucket.Set:
		tx.s.droppedBuckets.delete(tx.s.gen, bucketKey(droppedBucket(d)))
	case d.Partition.Set:
		tx.s.droppedParts.delete(tx.s.gen, d.Partition.V)
	default:
		tx.s.droppedTables.delete(tx.s.gen, d.Table)
	}
}
