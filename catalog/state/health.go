package state

import (
	"math"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// BucketHealth classifies a bucket, and describes what it is waiting for if it has no leader. It
// does not count a failed server, even if the failover has not reached the bucket yet. A bucket
// that does not exist is leaderless.
//
// An ISR is full if it contains all replicas, or if its size is at least the table's replication
// factor. The extra replicas of a bucket that is being moved therefore do not make the bucket
// under-replicated.
func (s *State) BucketHealth(ref catalog.BucketRef) (health catalog.BucketHealth, cause string) {
	p, ok := s.bucket(ref)
	if !ok {
		return catalog.BucketLeaderless, ""
	}

	b, _ := s.settledBucket(ref)
	if b.Leader == catalog.NoServer {
		return catalog.BucketLeaderless, s.leaderlessCause(&b)
	}
	if _, epoch := p.Leader(int(ref.Bucket)); epoch != b.LeaderEpoch {
		return catalog.BucketLeaderless, "it waits for the next steps of a failover"
	}

	return b.Health(s.tableOf(ref.Table).Replication), ""
}

// UnhealthyBuckets holds the number of buckets with each problem. Buckets that have not been
// assigned replicas, and the buckets of dropped tables, are not counted.
type UnhealthyBuckets struct {
	Leaderless int
	// UnderReplicated includes the buckets that are counted in BelowMinISR, but not those that are
	// counted in Leaderless.
	UnderReplicated int
	BelowMinISR     int
}

// add adds the counts of o, multiplied by sign, which is 1 or -1.
func (u *UnhealthyBuckets) add(o UnhealthyBuckets, sign int) {
	u.Leaderless += sign * o.Leaderless
	u.UnderReplicated += sign * o.UnderReplicated
	u.BelowMinISR += sign * o.BelowMinISR
}

// count adds sign, which is 1 or -1, to the counts of a bucket's problem.
func (u *UnhealthyBuckets) count(health catalog.BucketHealth, sign int) {
	switch health {
	case catalog.BucketLeaderless:
		u.Leaderless += sign
	case catalog.BucketBelowMinISR:
		u.BelowMinISR += sign
		u.UnderReplicated += sign
	case catalog.BucketUnderReplicated:
		u.UnderReplicated += sign
	case catalog.BucketHealthy:
	}
}

// countUnhealthy counts the unhealthy buckets of a placement, which may be nil.
func countUnhealthy(p *catalog.Placement, replication int32) (u UnhealthyBuckets) {
	for i := range p.Len() {
		u.count(p.Health(i, replication), 1)
	}
	return u
}

// healthCounts summarizes buckets for any replication factor, so that altering the factor does not have to visit them.
type healthCounts struct {
	// certain counts the buckets that are unhealthy regardless of the factor.
	certain UnhealthyBuckets
	// partial counts the other buckets that have a replica outside the ISR, by the size of the ISR.
	partial tree.Map[int, int]
}

// add adds bucket i of a placement, if it has one, when sign is 1, and removes it when sign is -1.
func (c *healthCounts) add(gen uint64, p *catalog.Placement, i, sign int) {
	if i >= p.Len() {
		return
	}
	health := p.Health(i, math.MaxInt32)
	if health != catalog.BucketUnderReplicated {
		c.certain.count(health, sign)
		return
	}

	var space [stackServers]catalog.ServerID
	size := len(p.Unpack(i, space[:0]).ISR)
	n, _ := tree.Get(&c.partial, size)
	tree.Set(&c.partial, gen, size, n+sign)
}

// forFactor returns the counts for a table with the given replication factor.
func (c *healthCounts) forFactor(replication int32) UnhealthyBuckets {
	u := c.certain
	for size, n := range tree.All(&c.partial) {
		if size < int(replication) {
			u.UnderReplicated += n
		}
	}
	return u
}

// UnhealthyBuckets returns the numbers of unhealthy buckets in one table. It does not scan the
// table's partitions.
func (s *State) UnhealthyBuckets(t *catalog.Table) UnhealthyBuckets {
	if t.Dropped {
		return UnhealthyBuckets{}
	}
	u := countUnhealthy(t.Placement, t.Replication)
	if set, ok := tree.Get(&s.parts, t.ID); ok {
		u.add(set.unhealthy.forFactor(t.Replication), 1)
	}
	return u
}

// recountTable updates the bucket counts when a table row is replaced. Either row may be nil.
func (tx *Txn) recountTable(old, t *catalog.Table) {
	if old != nil {
		tx.state.unhealthy.add(tx.state.UnhealthyBuckets(old), -1)
	}
	if t != nil {
		tx.state.unhealthy.add(tx.state.UnhealthyBuckets(t), 1)
	}
}

// recountPartition updates the bucket counts when the placement of a partition is replaced. Either placement may be
// nil. If the table's replication factor changes, recountTable corrects the totals.
func (tx *Txn) recountPartition(set *partitionSet, table catalog.TableID, old, p *catalog.Placement) {
	t, ok := tree.Get(&tx.state.tableIDs, table)
	if !ok {
		return // the snapshot being loaded is invalid, which Check reports
	}

	before := set.unhealthy.forFactor(t.Replication)
	for i := range max(old.Len(), p.Len()) {
		if !old.SameBucket(p, i) {
			set.unhealthy.add(tx.state.gen, old, i, -1)
			set.unhealthy.add(tx.state.gen, p, i, 1)
		}
	}

	if !t.Dropped {
		tx.state.unhealthy.add(before, -1)
		tx.state.unhealthy.add(set.unhealthy.forFactor(t.Replication), 1)
	}
}

// recountServer updates the number of expired servers when a server row is replaced. Either row may
// be nil.
func (tx *Txn) recountServer(old, v *catalog.Server) {
	if old != nil && !old.Live {
		tx.state.expiredServers--
	}
	if v != nil && !v.Live {
		tx.state.expiredServers++
	}
}

// health compares the counts of unhealthy buckets and expired servers with a scan.
func (c *checker) health() {
	s := c.state
	var total UnhealthyBuckets
	for id, t := range tree.All(&s.tableIDs) {
		var scanned UnhealthyBuckets
		for p := range s.PartitionsAndSuccessors(id) {
			c.advance(1 + p.Placement.Len())
			scanned.add(countUnhealthy(p.Placement, t.Replication), 1)
		}
		if set, ok := tree.Get(&s.parts, id); ok {
			if cached := set.unhealthy.forFactor(t.Replication); cached != scanned {
				c.failf("I10: table %d has the cached bucket counts %+v, but a scan found %+v", id, cached, scanned)
			}
		}
		if !t.Dropped {
			total.add(scanned, 1)
			total.add(countUnhealthy(t.Placement, t.Replication), 1)
		}
	}

	if s.unhealthy != total {
		c.failf("I10: the cached bucket counts are %+v, but a scan found %+v", s.unhealthy, total)
	}

	expired := 0
	for v := range s.Servers() {
		if !v.Live {
			expired++
		}
	}

	if s.expiredServers != expired {
		c.failf("I10: the cached count of expired servers is %d, but a scan found %d", s.expiredServers, expired)
	}
}
