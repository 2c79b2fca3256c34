package catalog

// BucketHealth classifies a bucket by its leader and the size of its ISR.
type BucketHealth uint8

// Bucket health values, from best to worst.
const (
	// BucketHealthy means that the bucket has a leader and a full ISR.
	BucketHealthy BucketHealth = iota
	// BucketUnderReplicated means that the bucket has a leader, and that its ISR is not full but has
	// at least the minimum size.
	BucketUnderReplicated
	// BucketBelowMinISR means that the bucket has a leader, but its ISR is too small for writes.
	BucketBelowMinISR
	// BucketLeaderless means that the bucket has no leader, so it cannot be read or written.
	BucketLeaderless
)

// BucketHealth classifies a bucket, and describes what it is waiting for if it has no leader. It
// does not count a failed server, even if the failover has not reached the bucket yet. A bucket
// that does not exist is leaderless.
//
// An ISR is full if it contains all replicas, or if its size is at least the table's replication
// factor. The extra replicas of a bucket that is being moved therefore do not make the bucket
// under-replicated.
func (s *State) BucketHealth(ref BucketRef) (health BucketHealth, cause string) {
	p, ok := s.bucket(ref)
	if !ok {
		return BucketLeaderless, ""
	}
	b, _ := s.settledBucket(ref)
	if b.Leader == NoServer {
		return BucketLeaderless, s.leaderlessCause(&b)
	}
	if _, epoch := p.Leader(int(ref.Bucket)); epoch != b.LeaderEpoch {
		return BucketLeaderless, "it waits for the next steps of a failover"
	}
	t, _ := s.tableIDs.get(ref.Table)
	return b.health(t.Replication), ""
}

// health classifies a bucket that has a leader, in a table with the given replication factor.
func (b *Bucket) health(replication int32) BucketHealth {
	switch {
	case len(b.ISR) < int(b.MinISR):
		return BucketBelowMinISR
	case len(b.ISR) < min(len(b.Replicas), int(replication)):
		return BucketUnderReplicated
	}
	return BucketHealthy
}

// health is like [Bucket.Health], but is faster and also classifies a bucket without a leader.
func (p *Placement) health(bucket int, replication int32) BucketHealth {
	packed := p.packed(bucket)
	flags, rest := packed[0], packed[1:]
	if ServerID(rest.number()) == NoServer {
		return BucketLeaderless
	}
	if flags&flagOwnISR == 0 { // the usual case, which needs no unpacking
		return BucketHealthy
	}
	var space [stackServers]ServerID
	b := p.unpack(bucket, space[:0])
	return b.health(replication)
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

// unhealthy counts the unhealthy buckets of a placement, which may be nil.
func (p *Placement) unhealthy(replication int32) (u UnhealthyBuckets) {
	for i := range p.Len() {
		switch p.health(i, replication) {
		case BucketLeaderless:
			u.Leaderless++
		case BucketBelowMinISR:
			u.BelowMinISR++
			u.UnderReplicated++
		case BucketUnderReplicated:
			u.UnderReplicated++
		case BucketHealthy:
		}
	}
	return u
}

// UnhealthyBuckets returns the numbers of unhealthy buckets in one table. It does not scan the
// table's partitions.
func (s *State) UnhealthyBuckets(t *Table) UnhealthyBuckets {
	if t.Dropped {
		return UnhealthyBuckets{}
	}
	u := t.Placement.unhealthy(t.Replication)
	if set, ok := s.parts.get(t.ID); ok {
		u.add(set.unhealthy, 1)
	}
	return u
}

// recountTable updates the bucket counts when a table row is replaced. Either row may be nil.
func (tx *Txn) recountTable(old, t *Table) {
	if old != nil {
		tx.s.unhealthy.add(tx.s.UnhealthyBuckets(old), -1)
	}
	if t != nil {
		tx.s.unhealthy.add(tx.s.UnhealthyBuckets(t), 1)
	}
}

// recountPartition adds the buckets of a partition to the counts if sign is 1, and removes them if
// sign is -1. The addition and the removal always use the same replication factor, because a
// table's replication factor cannot be altered.
func (tx *Txn) recountPartition(set *partitionSet, p *Partition, sign int) {
	if p == nil || p.Placement == nil {
		return
	}
	t, ok := tx.s.tableIDs.get(p.Table)
	if !ok {
		return // the snapshot being loaded is invalid, which Check reports
	}
	u := p.Placement.unhealthy(t.Replication)
	set.unhealthy.add(u, sign)
	if !t.Dropped {
		tx.s.unhealthy.add(u, sign)
	}
}

// recountServer updates the number of expired servers when a server row is replaced. Either row may
// be nil.
func (tx *Txn) recountServer(old, v *Server) {
	if old != nil && !old.Live {
		tx.s.expiredServers--
	}
	if v != nil && !v.Live {
		tx.s.expiredServers++
	}
}

// health compares the counts of unhealthy buckets and expired servers with a scan.
func (c *checker) health() {
	s := c.s
	var total UnhealthyBuckets
	for id, t := range s.tableIDs.all {
		var scanned UnhealthyBuckets
		for p := range s.Partitions(id, "") {
			scanned.add(p.Placement.unhealthy(t.Replication), 1)
		}
		if set, ok := s.parts.get(id); ok && set.unhealthy != scanned {
			c.failf("I10: table %d has the cached bucket counts %+v, but a scan found %+v", id, set.unhealthy, scanned)
		}
		if !t.Dropped {
			total.add(scanned, 1)
			total.add(t.Placement.unhealthy(t.Replication), 1)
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
