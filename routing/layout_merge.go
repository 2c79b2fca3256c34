package routing

import (
	"cmp"
	"math/bits"
	"sync/atomic"

	"github.com/stavedb/stave/catalog"
)

// floorLimit is the maximum number of partitionFloor entries in a layout.
const floorLimit = 4096

// partitionSet indexes partitions by name and by ID. It also stores a partitionFloor for the name
// of each removed partition, so that a stale response cannot re-add a dropped partition.
type partitionSet struct {
	names  shardMap[string, *LayoutPartition]
	ids    shardMap[catalog.PartitionID, *LayoutPartition]
	floors shardMap[string, partitionFloor]
	// floor replaces the per-name floors when there are too many of them. A new partition is only
	// added if it was read at or after this revision.
	floor catalog.Revision
	// cache is a direct-mapped cache that lets most routes avoid a map lookup.
	// Each slot keeps the earliest partition that was stored in it. Invariant: every cached
	// partition is in the names map.
	cache [cacheSlots]atomic.Pointer[LayoutPartition]
	// sources is the index of Layout.Source. It is built on first use.
	sources atomic.Pointer[map[TableBucket]*SourceBucket]
}

const cacheSlots = 256

// cachedPartition is like s.byName, but checks the direct-mapped cache first.
func cachedPartition[T string | []byte](s *partitionSet, name T) *LayoutPartition {
	const multiplier = 0x9e3779b97f4a7c15
	n := len(name)
	h := uint64(n)
	if n >= 8 {
		h += wordAt(name, n-8)
		for i := 0; i < n-8; i += 8 {
			h = bits.RotateLeft64(h*multiplier, 32) + wordAt(name, i)
		}
	} else {
		for i := range n {
			h = h<<8 + uint64(name[i])
		}
	}

	slot := &s.cache[(h^h>>32)*multiplier>>56]
	p := slot.Load()
	if p != nil && p.Name == string(name) {
		return p
	}

	var found *LayoutPartition
	switch name := any(name).(type) {
	case string:
		found = s.byName(name)
	case []byte:
		found = s.byNameBytes(name)
	}
	if p == nil && found != nil { // never evict, so that colliding partitions do not thrash the slot
		slot.CompareAndSwap(nil, found)
	}
	return found
}

// wordAt returns eight bytes as a little-endian number.
func wordAt[T string | []byte](text T, at int) uint64 {
	b := text[at : at+8]
	return uint64(b[0]) | uint64(b[1])<<8 | uint64(b[2])<<16 | uint64(b[3])<<24 |
		uint64(b[4])<<32 | uint64(b[5])<<40 | uint64(b[6])<<48 | uint64(b[7])<<56
}

// partitionFloor is a lower bound for a partition name. A partition with that name is only added if
// its ID and revision are at least these values.
type partitionFloor struct {
	id       catalog.PartitionID
	revision catalog.Revision
}

func (s *partitionSet) byName(name string) *LayoutPartition {
	return s.names.shards[nameShard(name)][name]
}

func (s *partitionSet) byNameBytes(name []byte) *LayoutPartition {
	return s.names.shards[bytesShard(name)][string(name)]
}

func (s *partitionSet) byID(id catalog.PartitionID) *LayoutPartition {
	return s.ids.shards[partitionShard(id)][id]
}

// partitionEdit builds a modified copy of a partitionSet.
type partitionEdit struct {
	names  shardEdit[string, *LayoutPartition]
	ids    shardEdit[catalog.PartitionID, *LayoutPartition]
	floors shardEdit[string, partitionFloor]
	floor  catalog.Revision
}

func (s *partitionSet) edit() *partitionEdit {
	return &partitionEdit{names: s.names.edit(), ids: s.ids.edit(), floors: s.floors.edit(), floor: s.floor}
}

func (e *partitionEdit) finish() *partitionSet {
	return &partitionSet{names: *e.names.result, ids: *e.ids.result, floors: *e.floors.result, floor: e.floor}
}

// put adds a partition unless the set has newer information. Of two partitions with the same name, the one that was
// read later is current, whatever its ID, because an undrop brings back a lower one. The "complete" argument is the
// revision of the latest complete layout.
func (e *partitionEdit) put(p *LayoutPartition, complete catalog.Revision) {
	h := nameShard(p.Name)
	switch existing := e.names.result.shards[h][p.Name]; {
	case existing == nil:
		f := e.floors.result.shards[h][p.Name]
		if p.Revision < max(complete, e.floor, f.revision) || p.ID < f.id {
			return // the partition may have been dropped since it was read
		}
	case cmp.Or(cmp.Compare(p.Revision, existing.Revision), cmp.Compare(p.ID, existing.ID)) <= 0:
		return
	default:
		e.ids.delete(partitionShard(existing.ID), existing.ID)
	}

	e.names.set(h, p.Name, p)
	e.ids.set(partitionShard(p.ID), p.ID, p)
	e.floors.delete(h, p.Name)
}

func (e *partitionEdit) remove(p *LayoutPartition) {
	e.names.delete(nameShard(p.Name), p.Name)
	e.ids.delete(partitionShard(p.ID), p.ID)
}

// raiseFloor keeps put from adding a partition with this name whose ID or revision is below f.
//
// To limit memory, it forgets all names once there are more than floorLimit. From then on, put rejects
// every unknown partition that was read before now, which is the layout's current revision.
func (e *partitionEdit) raiseFloor(name string, f partitionFloor, now catalog.Revision) {
	h := nameShard(name)
	old := e.floors.result.shards[h][name]
	e.floors.set(h, name, partitionFloor{id: max(f.id, old.id), revision: max(f.revision, old.revision)})
	if e.floors.result.size > floorLimit {
		e.floors = (&shardMap[string, partitionFloor]{}).edit()
		e.floor = max(e.floor, now)
	}
}

// isNewer reports whether l is newer than o. It compares incarnations, then revisions, then
// table IDs. The result is only meaningful if both layouts have the same table path.
func (l *Layout) isNewer(o *Layout) bool {
	if o == nil {
		return true
	}
	if c := l.incarnation.Compare(o.incarnation); c != 0 {
		return c > 0
	}
	if l.revision != o.revision {
		return l.revision > o.revision
	}
	return l.table.ID > o.table.ID
}

// With returns the result of merging l and o. The result does not depend on the order in which
// layouts are merged:
//
//   - A layout from an older incarnation, or an older one for another table with the same path, is ignored.
//   - The table record and the revision come from the newer layout.
//   - If a partition is in both layouts, the more recently read version wins. An older layout can
//     add partitions that the newer one lacks.
//   - A complete layout removes any partition that it does not contain and that was read at an
//     earlier revision.
//
// The cost is proportional to the size of o. If o is complete, it also depends on the size of l.
func (l *Layout) With(o *Layout) *Layout {
	sameTable := l.incarnation == o.incarnation && l.table.ID == o.table.ID
	partitioned := l.whole == nil && o.whole == nil
	if !sameTable || !partitioned { // there are no partitions to merge
		if o.isNewer(l) {
			return o
		}
		return l
	}

	out := *l
	e := l.parts.edit()
	out.floor = max(l.floor, o.floor)
	if o.revision > l.revision {
		out.revision = o.revision
		out.table = o.table
		out.keys = o.keys
		out.complete = o.complete
	} else if o.revision == l.revision {
		out.complete = l.complete || o.complete
	}
	if o.floor > l.floor { // o has seen a later list of all partitions
		l.parts.ids.each(func(id catalog.PartitionID, p *LayoutPartition) {
			if p.Revision < o.floor && o.parts.byID(id) == nil {
				e.remove(p)
			}
		})
	}

	e.floor = max(e.floor, o.parts.floor)
	if o.parts.floors.size > 0 {
		o.parts.floors.each(func(name string, f partitionFloor) { e.raiseFloor(name, f, out.revision) })
	}

	o.parts.ids.each(func(_ catalog.PartitionID, p *LayoutPartition) { e.put(p, l.floor) })
	out.parts = e.finish()
	return &out
}

// Without returns a copy of the layout that omits the given partition. Use it when the partition's
// metadata may be stale. Merging a layout with a lower revision does not re-add the partition. The
// new layout is incomplete.
func (l *Layout) Without(id catalog.PartitionID) *Layout {
	gone := l.parts.byID(id)
	if gone == nil {
		return l
	}
	return l.without(gone.Name, id, partitionFloor{revision: l.revision})
}

// WithoutAll returns a copy of the layout with no partitions. Merging a layout with a lower
// revision does not add any partitions, so evicted and dropped partitions do not reappear. For an
// unpartitioned table, WithoutAll returns l.
//
// Unstable: only Stave's own packages may use this method.
func (l *Layout) WithoutAll() *Layout {
	if l.whole != nil {
		return l
	}
	out := *l
	out.parts = &partitionSet{floors: l.parts.floors, floor: max(l.parts.floor, l.revision)}
	out.complete = false
	return &out
}

// WithoutDropped is like Without, but for a partition that was dropped. The layout does not have to
// contain the partition. A partition with the same ID is never added again, but a new partition
// with the same name can be added.
//
// Unstable: only Stave's own packages may use this method.
func (l *Layout) WithoutDropped(name string, id catalog.PartitionID) *Layout {
	if l.whole != nil {
		return l
	}
	return l.without(name, id, partitionFloor{id: id + 1})
}

// Dropped reports whether a partition is known to have been dropped. Layouts derived from l may no
// longer have this information.
func (l *Layout) Dropped(name string, id catalog.PartitionID) bool {
	if p := l.parts.byName(name); p != nil {
		return p.ID > id
	}
	return l.parts.floors.shards[nameShard(name)][name].id > id
}

func (l *Layout) without(name string, id catalog.PartitionID, f partitionFloor) *Layout {
	out := *l
	e := l.parts.edit()
	if gone := l.parts.byID(id); gone != nil {
		e.remove(gone)
		out.complete = false
	}
	e.raiseFloor(name, f, l.revision)
	out.parts = e.finish()
	return &out
}
