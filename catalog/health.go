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

// Health classifies a bucket that has a leader, in a table with the given replication factor.
func (b *Bucket) Health(replication int32) BucketHealth {
	switch {
	case len(b.ISR) < int(b.MinISR):
		return BucketBelowMinISR
	case len(b.ISR) < min(len(b.Replicas), int(replication)):
		return BucketUnderReplicated
	}
	return BucketHealthy
}

// Health is like [Bucket.Health], but is faster and also classifies a bucket without a leader.
func (p *Placement) Health(bucket int, replication int32) BucketHealth {
	packed := p.packed(bucket)
	flags := packed[0]
	rest := packed[1:]
	if ServerID(rest.readNumber()) == NoServer {
		return BucketLeaderless
	}
	if flags&flagOwnISR == 0 { // the usual case, which needs no unpacking
		return BucketHealthy
	}
	var space [stackServers]ServerID
	b := p.Unpack(bucket, space[:0])
	return b.Health(replication)
}
