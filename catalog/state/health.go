package state

import (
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

	t, _ := tree.Get(&s.tableIDs, ref.Table)
	return b.Health(t.Replication), ""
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

// countUnhealthy counts the unhealthy buckets of a placement, which may be nil.
func countUnhealthy(p *catalog.Placement, replication int32) (u UnhealthyBuckets) {
	for i := range p.Len() {
		switch p.Health(i, replication) {
		case catalog.BucketLeaderless:
			u.Leaderless++
		case catalog.BucketBelowMinISR:
			u.BelowMinISR++
			u.UnderReplicated++
		case catalog.BucketUnderReplicated:
			u.UnderReplicated++
		case catalog.BucketHealthy:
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
		u.add(set.unhealthy, 1)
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

// recountPartition adds the buckets of a partition to the counts if sign is 1, and removes them if
// sign is -1. The addition and the removal always use the same replication factor, because a
// table's replication factor cannot be altered.
func (tx *Txn) recountPartition(set *partitionSet, p *catalog.Partition, sign int) {
	if p == nil || p.Placement == nil {
		return
	}
	t, ok := tree.Get(&tx.state.tableIDs, p.Table)
	if !ok {
		return // the snapshot being loaded is invalid, which Check reports
	}
	u := countUnhealthy(p.Placement, t.Replication)
	set.unhealthy.add(u, sign)
	if !t.Dropped {
		tx.state.unhealthy.add(u, sign)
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
		for p := range s.Partitions(id, "") {
			c.advance(1 + p.Placement.Len())
			scanned.add(countUnhealthy(p.Placement, t.Replication), 1)
		}
		if set, ok := tree.Get(&s.parts, id); ok && set.unhealthy != scanned {
			c.failf("I10: table %d has the cached bucket counts %+v, but a scan found %+v", id, set.unhealthy, scanned)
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
