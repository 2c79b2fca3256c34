package guard

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// Apply applies an update: first epochs and activations, then removals, then drops.
//
//   - Only an update with a higher revision than all earlier ones reactivates a dropped table or partition, which was
//     then undropped. The guard remembers at least the last 65,536 dropped IDs of each kind. They survive a Reset, but
//     not a new incarnation.
//   - An activation is ignored if it has an older leader epoch, or the same leader epoch and an
//     older bucket epoch. It is also ignored if it is not newer than the bucket's removal.
//   - A table's epoch never decreases.
//
// Apply blocks checks while it runs. This takes tens of milliseconds for a snapshot of 100,000
// replicas, and microseconds for an incremental update.
//
// If the update is out of order, Apply returns ErrOrder and changes nothing. Activations with
// an invalid bucket count are skipped and the rest of the update is applied; the returned error
// then joins one *CountError for each of them.
func (g *Guard) Apply(u Update) error {
	g.mu.Lock()
	defer g.mu.Unlock()

	if err := g.checkOrder(&u); err != nil {
		return err
	}
	if g.changesIncarnation(&u) && !g.incarnation.IsZero() {
		g.guardState = New().guardState // IDs are only meaningful within an incarnation
	}

	if u.Revision > g.revision {
		g.undrop(u.Activations)
	}

	g.revision = max(u.Revision, g.revision)
	if !u.Incarnation.IsZero() {
		g.incarnation = u.Incarnation
	}

	before := g.guardState // even a snapshot must not change a bucket count or decrease an epoch
	if u.Reset {
		g.reset()
	}

	for id, e := range u.Epochs {
		if g.droppedTables.has(id) {
			continue
		}
		was := before.tables[id]
		g.tables[id] = guardTable{epoch: max(e, was.epoch), keyless: u.Keyless[id] || was.keyless}
	}

	var errs []error
	for i := range u.Activations {
		if err := g.activate(&u.Activations[i], u.Revision, before.partitions); err != nil {
			errs = append(errs, err)
		}
	}

	for _, b := range u.Removed {
		g.remove(b, u.Revision)
	}

	for _, p := range u.Past {
		if p.Buckets > 0 && !g.droppedTables.has(p.Table) {
			g.past.put(p.Table, p.Name, p.Buckets)
		}
	}

	g.drop(u.DroppedTables, u.DroppedPartitions)
	return errors.Join(errs...)
}

func (s *guardState) changesIncarnation(u *Update) bool {
	return !u.Incarnation.IsZero() && u.Incarnation != s.incarnation
}

// checkOrder returns ErrOrder unless u may follow the updates that were applied so far.
func (s *guardState) checkOrder(u *Update) error {
	if !s.changesIncarnation(u) {
		if u.Revision != 0 && u.Revision < s.revision {
			return fmt.Errorf("%w: revision %d after %d", ErrOrder, u.Revision, s.revision)
		}
		return nil
	}

	if !u.Reset && !s.incarnation.IsZero() {
		return fmt.Errorf("%w: incarnation %s after %s without a snapshot", ErrOrder, u.Incarnation, s.incarnation)
	}
	if u.Incarnation.Compare(s.incarnation) < 0 {
		return fmt.Errorf("%w: incarnation %s after %s", ErrOrder, u.Incarnation, s.incarnation)
	}
	return nil
}

// remove records that the server no longer hosts a bucket. It keeps the bucket's epochs, so that a late
// activation can be recognized.
func (s *guardState) remove(bucket routing.TableBucket, rev catalog.Revision) {
	p := s.partitions[bucket.Table][bucket.Partition]
	if p == nil || bucket.Bucket < 0 || bucket.Bucket >= p.count {
		return
	}

	b := &p.buckets[bucket.Bucket]
	b.hosted = false
	b.leading = false
	b.isr = nil
	b.removedAt = max(rev, 1)
}

// activate applies an activation. The "before" map contains the partitions that were known before
// the update.
func (s *guardState) activate(a *Activation, rev catalog.Revision, before partitionMap) error {
	k := keyOf(a.Bucket)
	if s.droppedTables.has(k.table) || s.isPartitionDropped(k.partition) {
		return nil
	}

	p := s.partitions[k.table][k.partition]
	known := p
	if known == nil {
		known = before[k.table][k.partition]
	}

	switch {
	case known != nil && known.count != a.Count:
		return &CountError{Bucket: a.Bucket, Given: a.Count, Known: known.count}
	case a.Count < 1:
		return &CountError{Bucket: a.Bucket, Given: a.Count}
	}

	if a.Bucket.Bucket < 0 || a.Bucket.Bucket >= a.Count {
		return fmt.Errorf("activation of %s: the bucket is not in 0..%d", a.Bucket, a.Count-1)
	}
	if p == nil {
		p = &guardPartition{count: a.Count, buckets: make([]guardBucket, a.Count)}
		s.partitions.put(k.table, k.partition, p)
	}

	b := &p.buckets[a.Bucket.Bucket]
	if b.supersedes(a, rev) {
		return nil
	}

	p.path = cmp.Or(a.Table, p.path)
	p.name = cmp.Or(a.Partition, p.name)
	*b = guardBucket{
		hosted: true, leading: a.Leading, activated: true, leaderEpoch: a.LeaderEpoch, bucketEpoch: a.BucketEpoch, isr: a.ISR,
	}
	return nil
}

// supersedes reports whether the bucket's state is newer than an activation at revision rev.
func (b *guardBucket) supersedes(a *Activation, rev catalog.Revision) bool {
	switch {
	case !b.activated:
		return false
	case a.LeaderEpoch != b.leaderEpoch:
		return a.LeaderEpoch < b.leaderEpoch
	case a.BucketEpoch != b.bucketEpoch:
		return a.BucketEpoch < b.bucketEpoch
	}
	// The epochs are unchanged, so only the revision can order the activation and a removal.
	return !b.hosted && rev <= b.removedAt
}

func (s *guardState) isPartitionDropped(id catalog.PartitionID) bool {
	return id != routing.NoPartition && s.droppedPartitions.has(id)
}

func (s *guardState) undrop(list []Activation) {
	for i := range list {
		s.droppedTables.remove(list[i].Bucket.Table)
		s.droppedPartitions.remove(list[i].Bucket.Partition)
	}
}

func (s *guardState) drop(tables []catalog.TableID, partitions map[catalog.TableID][]catalog.PartitionID) {
	for table, list := range partitions {
		for _, id := range list {
			s.partitions.remove(table, id)
			s.droppedPartitions.add(id)
		}
	}

	for _, id := range tables {
		delete(s.tables, id)
		delete(s.partitions, id)
		delete(s.past, id)
		s.droppedTables.add(id)
	}
}
