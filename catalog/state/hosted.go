package state

import (
	"maps"
	"math/bits"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/election"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// objectID identifies a table or a partition. Tables sort first.
type objectID uint64

const partitionBit objectID = 1 << 63

func objectOf(ref catalog.BucketRef) objectID {
	if ref.Partition.Set {
		return partitionBit | objectID(ref.Partition.V)
	}
	return objectID(ref.Table)
}

// findPlacement returns the first bucket, the placement and the revision of a table or partition, which may be kept. The
// placement is nil if the object does not exist, or is frozen.
func (s *State) findPlacement(id objectID) (catalog.BucketRef, *catalog.Placement, catalog.Revision) {
	if id&partitionBit == 0 {
		if t, ok := tree.Get(&s.tableIDs, catalog.TableID(id)); ok && !t.Dropped {
			return catalog.BucketRef{Table: t.ID}, t.Placement, t.Revision
		}
	} else if p, ok := tree.Get(&s.partIDs, catalog.PartitionID(id&^partitionBit)); ok {
		if !tree.Has(&s.dropping, p.Table) || s.isReplicatedTable(p.Table) {
			return catalog.BucketRef{Table: p.Table, Partition: catalog.Some(p.ID)}, p.Placement, p.Revision
		}
	}

	if d := s.replicatedRecord(id); d != nil {
		return droppedBucket(d), d.Rows.Placement(), d.Rows.Revision()
	}
	return catalog.BucketRef{}, nil, 0
}

// objectSet is a copy-on-write bitmap of objects. IDs are allocated in sequence, so the word that
// was last used is kept outside the tree, where it overrides any entry with the same key.
type objectSet struct {
	words    tree.Map[objectID, uint64] // keyed by ID / 64
	key      objectID
	openWord uint64
}

// word returns a pointer to the word that contains an object's bit.
func (s *objectSet) word(gen uint64, id objectID) *uint64 {
	if id/64 != s.key {
		if s.openWord == 0 {
			tree.Delete(&s.words, gen, s.key)
		} else {
			tree.Set(&s.words, gen, s.key, s.openWord)
		}
		s.key = id / 64
		s.openWord, _ = tree.Get(&s.words, s.key)
	}
	return &s.openWord
}

// next returns the lowest object in the set that is not below the given one.
func (s *objectSet) next(from objectID) (id objectID, ok bool) {
	tree.Ascend(&s.words, from/64, func(key objectID, word uint64) bool {
		if key != s.key { // the tree's copy of the open word is outdated
			id, ok = firstInWord(key, word, from)
		}
		return !ok
	})

	open, inOpenWord := firstInWord(s.key, s.openWord, from)
	if !inOpenWord {
		return id, ok
	}
	if !ok {
		return open, true
	}
	return min(id, open), true
}

// firstInWord returns the lowest object in one word of an objectSet that is not below the given one.
func firstInWord(key objectID, word uint64, from objectID) (objectID, bool) {
	if key == from/64 {
		word &^= 1<<(from%64) - 1
	}
	if key < from/64 || word == 0 {
		return 0, false
	}
	return key*64 + objectID(bits.TrailingZeros64(word)), true
}

// hostIndex is the index of one server's replicas, which lets a failover ignore all other buckets.
type hostIndex struct {
	gen     uint64
	objects objectSet
	hostedCounts
}

type hostedCounts struct {
	replicas int
	leaders  int
	// preferred counts the buckets of which the server is the preferred leader.
	preferred int
	// sole counts the buckets of which the server is the only holder.
	sole int
	// displaced counts the buckets that the server could lead as their preferred replica, but does not.
	displaced int
	// waiting and indispensable are the counts of ServerDuty.
	waiting, indispensable int
	// lost counts the buckets that have no holder, and lagging the others whose ISR lacks the server.
	lost, lagging int
}

// count adds a server's replica of a bucket to the counts if sign is 1, and removes it if sign is
// -1.
func (c *hostedCounts) count(id catalog.ServerID, b *catalog.Bucket, sign int) {
	c.replicas += sign
	if id == b.Replicas[0] {
		c.preferred += sign
	}
	if id == b.Leader {
		c.leaders += sign
	} else if id == b.Replicas[0] && election.IsDisplaced(b) {
		c.displaced += sign
	}
	if election.CountHolders(&b.BucketState) == 1 && election.IsHolder(&b.BucketState, id) {
		c.sole += sign
	}
	if awaitsOtherReplicas(b, id) {
		c.waiting += sign
	}
	if int(b.MinISR) >= len(b.Replicas) {
		c.indispensable += sign
	}
	if election.IsLost(&b.BucketState) {
		c.lost += sign
	} else if !slices.Contains(b.ISR, id) {
		c.lagging += sign
	}
}

var nothingHosted hostIndex

// hostIndexes has the index of each server that has a replica.
type hostIndexes = tree.Map[catalog.ServerID, *hostIndex]

func indexOf(hosts *hostIndexes, id catalog.ServerID) *hostIndex {
	if h, ok := tree.Get(hosts, id); ok {
		return h
	}
	return &nothingHosted
}

// hostedBy returns the index of a server's replicas, except for those in drop records. The caller must not modify it.
func (s *State) hostedBy(id catalog.ServerID) *hostIndex { return indexOf(&s.hosts, id) }

// ReplicaCount returns the number of bucket replicas, except for those in drop records.
func (s *State) ReplicaCount() (n int) {
	for h := range tree.Values(&s.hosts) {
		n += h.replicas
	}
	return n
}

// keptBy is like hostedBy for the replicas in replicated drop records.
func (s *State) keptBy(id catalog.ServerID) *hostIndex { return indexOf(&s.keptHosts, id) }

// ownHosted returns a writable index of a server's replicas.
func (tx *Txn) ownHosted(hosts *hostIndexes, id catalog.ServerID) *hostIndex {
	h := indexOf(hosts, id)
	if h == &nothingHosted || h.gen != tx.state.gen {
		h = new(*h)
		h.gen = tx.state.gen
		tree.Set(hosts, tx.state.gen, id, h)
	}
	return h
}

// rehost updates State.hosts when the placement of an object is replaced. Either placement may be nil. It reports
// whether a replica list has changed.
func (tx *Txn) rehost(id objectID, old, p *catalog.Placement) bool {
	return tx.rehostIn(&tx.state.hosts, id, old, p)
}

func (tx *Txn) rehostIn(hosts *hostIndexes, id objectID, old, p *catalog.Placement) bool {
	if old == p {
		return false
	}

	var before, after [stackServers]catalog.ServerID
	if p.SameReplicas(old) {
		for i := range p.Len() {
			if old.SameBucket(p, i) {
				continue
			}
			was := old.Unpack(i, before[:0])
			b := p.Unpack(i, after[:0])
			for _, server := range b.Replicas {
				h := tx.ownHosted(hosts, server)
				h.count(server, &was, -1)
				h.count(server, &b, 1)
			}
		}
		return false
	}

	tx.addWork(indexReplicaWork * int64(old.ReplicaCount()+p.ReplicaCount()))
	for i := range old.Len() {
		b := old.Unpack(i, before[:0])
		for _, server := range b.Replicas {
			h := tx.ownHosted(hosts, server)
			*h.objects.word(tx.state.gen, id) &^= 1 << (id % 64)
			h.count(server, &b, -1)
			if h.replicas == 0 {
				tree.Delete(hosts, tx.state.gen, server)
			}
		}
	}

	for i := range p.Len() {
		b := p.Unpack(i, after[:0])
		for _, server := range b.Replicas {
			h := tx.ownHosted(hosts, server)
			*h.objects.word(tx.state.gen, id) |= 1 << (id % 64)
			h.count(server, &b, 1)
		}
	}
	return true
}

// serverLoad counts the replicas that one server has of the partitions of one table.
type serverLoad struct{ replicas, preferred int32 }

// recountLoads updates the loads of a table when the replicas of a partition change. Either
// placement may be nil. The work that rehost records for each replica covers this too.
func (tx *Txn) recountLoads(set *partitionSet, old, p *catalog.Placement) {
	if old == nil && tx.deferredLoads != nil {
		tx.deferLoads(set, p)
		return
	}
	set.countLoads(tx.state.gen, old, -1)
	set.countLoads(tx.state.gen, p, 1)
}

// sharedPlacement is a placement that several partitions of a table may have.
type sharedPlacement struct {
	set       *partitionSet
	placement *catalog.Placement
}

// deferLoads lets a Loader count each placement once for all partitions that share it, as most of a snapshot's do.
func (tx *Txn) deferLoads(set *partitionSet, p *catalog.Placement) {
	const maxDeferred = 4096
	tx.deferredLoads[sharedPlacement{set: set, placement: p}]++
	if len(tx.deferredLoads) >= maxDeferred {
		tx.countDeferredLoads()
	}
}

func (tx *Txn) countDeferredLoads() {
	for shared, partitions := range tx.deferredLoads { // sums do not depend on the order
		shared.set.countLoads(tx.state.gen, shared.placement, partitions)
	}
	clear(tx.deferredLoads)
}

// countLoads adds a number of partitions that have the placement p. A negative number removes them.
func (set *partitionSet) countLoads(gen uint64, p *catalog.Placement, partitions int32) {
	var space [stackServers]catalog.ServerID
	for i := range p.Len() {
		for slot, id := range p.Unpack(i, space[:0]).Replicas {
			n, _ := tree.Get(&set.loads, id)
			n.replicas += partitions
			if slot == 0 {
				n.preferred += partitions
			}

			if n.replicas == 0 {
				tree.Delete(&set.loads, gen, id)
			} else {
				tree.Set(&set.loads, gen, id, n)
			}
		}
	}
}

// hosts compares the index of each server's replicas with a scan.
func (c *checker) hosts() {
	s := c.state
	scanned := New().Begin()
	for id, t := range tree.All(&s.tableIDs) {
		c.advance(1 + t.Placement.Len())
		scanned.rehost(objectID(id), nil, t.Placement)
	}

	for id, p := range tree.All(&s.partIDs) {
		c.advance(1 + p.Placement.Len())
		scanned.rehost(partitionBit|objectID(id), nil, p.Placement)
	}
	c.compareHosts(&s.hosts, &scanned.state.hosts)
}

func (c *checker) compareHosts(indexes, scanned *hostIndexes) {
	if got, want := tree.Len(indexes), tree.Len(scanned); got != want {
		c.failf("I10: %d servers are indexed as hosting replicas, but a scan found %d", got, want)
	}

	for id, want := range tree.All(scanned) {
		got := indexOf(indexes, id)
		if got.hostedCounts != want.hostedCounts {
			c.failf("I10: server %d has the cached counts %+v, but a scan found %+v", id, got.hostedCounts, want.hostedCounts)
		}

		more := true
		for at := objectID(0); more; at++ {
			c.advance(1)
			indexed, ok := got.objects.next(at)
			at, more = want.objects.next(at)
			if at != indexed || more != ok {
				c.failf("I10: the next object of server %d is %#x in the index, but %#x in a scan", id, indexed, at)
				break
			}
		}
	}
}

// loads compares the loads of each table with a scan.
func (c *checker) loads() {
	for id, set := range tree.All(&c.state.parts) {
		var scanned partitionSet
		for p := range tree.Values(&set.byName) {
			c.advance(1 + p.Placement.Len())
			scanned.countLoads(1, p.Placement, 1)
		}
		if !maps.Equal(maps.Collect(tree.All(&set.loads)), maps.Collect(tree.All(&scanned.loads))) {
			c.failf("I10: the cached server loads of table %d differ from a scan", id)
		}
	}
}
