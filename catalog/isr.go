package catalog

import "slices"

// MaxBucketChanges is the maximum number of buckets in one AdjustISR, ElectLeaders, ReportLogs or
// CommitSnapshots command.
const MaxBucketChanges = 256

// ISRChange is a new ISR that the leader of a bucket requests.
type ISRChange struct {
	Bucket      BucketRef
	LeaderEpoch LeaderEpoch
	BucketEpoch BucketEpoch
	Coordinator CoordinatorEpoch
	ISR         []ServerID
	Standby     []ServerID
	// Added names the incarnation that caught up, for each member of ISR that is not in the current
	// ISR. The change is rejected if one of these servers has registered again, because it may have
	// lost its data (Kafka's KIP-903).
	Added []Lease
	// Resign passes leadership to the preferred replica, which must be in ISR. The leader must have
	// stopped serving the bucket.
	Resign bool
}

// AdjustISR changes the in-sync replicas of buckets and advances the running rebalance. Each change
// is accepted or rejected separately; see Result.Buckets. If the changes span many large partitions,
// the later ones get ErrBusy, and must be sent again.
type AdjustISR struct {
	Server      ServerID
	Incarnation ServerIncarnation
	Changes     []ISRChange
}

// adjustISR applies an AdjustISR command. It also completes each rebalance move whose new replicas
// are now in sync, and starts the next moves.
func (tx *Txn) adjustISR(c AdjustISR) (Result, *Error) {
	if n := len(c.Changes); n < 1 || n > MaxBucketChanges {
		return Result{}, rejectLimit(ErrInvalidArgument, MaxBucketChanges, uint64(n),
			"request has %d ISR changes, want 1..%d", n, MaxBucketChanges)
	}
	if err := tx.checkCaller(c.Server, c.Incarnation); err != nil {
		return Result{}, err
	}
	r := Result{Buckets: make([]Code, len(c.Changes))}
	edits := tx.editBuckets()
	for i := range c.Changes {
		ch := &c.Changes[i]
		b, code := edits.bucket(ch.Bucket)
		if code == Done {
			code = tx.checkISR(c.Server, ch, &b)
		}
		if r.Buckets[i] = code; code == Done {
			b.changeISR(ch)
			edits.set(ch.Bucket, b)
		}
	}
	tx.finishMoves(edits.write())
	r.Changed = len(tx.changes) > 0
	return r, nil
}

// changeISR applies a valid change. The replicas that it removes stay eligible if the new ISR is
// too small to commit anything.
func (b *Bucket) changeISR(c *ISRChange) {
	outside := func(id ServerID) bool { return !slices.Contains(c.ISR, id) }
	b.Eligible, b.Suspect = filter(slices.Concat(b.Eligible, b.ISR), outside), filter(b.Suspect, outside)
	b.ISR, b.Standby, b.Yield = c.ISR, c.Standby, b.Yield && !outside(b.Replicas[0])
	if b.normalize(); c.Resign {
		b.promote(b.Replicas[0])
		b.LeaderEpoch++
	}
}

// checkISR runs the same checks as Fluss, in the same order, and then checks the incarnations.
// Unlike Fluss, it accepts changes from a leader that is draining. Otherwise, no replica could join
// the ISR and take over from that leader.
func (tx *Txn) checkISR(server ServerID, c *ISRChange, b *Bucket) Code {
	switch {
	case c.LeaderEpoch > b.LeaderEpoch || c.BucketEpoch > b.BucketEpoch || c.Coordinator > tx.s.cluster.Coordinator:
		return ErrInvalidCoordinator
	case c.LeaderEpoch < b.LeaderEpoch:
		return ErrFencedLeaderEpoch
	case c.BucketEpoch < b.BucketEpoch:
		return ErrInvalidUpdateVersion
	case b.Leader != server:
		return ErrFencedLeaderEpoch
	case !slices.Contains(c.ISR, b.Leader) || repeated(c.ISR):
		return ErrIneligibleReplica
	case slices.ContainsFunc(c.ISR, func(id ServerID) bool { return id != b.Leader && !tx.s.alive(id) }):
		return ErrIneligibleReplica
	case !allIn(c.ISR, b.Replicas) || !allIn(c.Standby, b.Replicas) || slices.Contains(c.Standby, b.Leader) ||
		repeated(c.Standby):
		return ErrFencedLeaderEpoch
	case len(c.Added) > len(c.ISR) || c.Resign && !(slices.Contains(c.ISR, b.Replicas[0]) && tx.s.alive(b.Replicas[0])):
		return ErrIneligibleReplica
	}
	for _, id := range c.ISR {
		if v, _ := tx.s.servers.get(id); !slices.Contains(b.ISR, id) && !slices.Contains(c.Added, Lease{id, v.Incarnation}) {
			return ErrIneligibleReplica
		}
	}
	return Done
}

func repeated(ids []ServerID) bool {
	if len(ids) > 16 { // the scan below is quadratic
		sorted := slices.Clone(ids)
		slices.Sort(sorted)
		return len(slices.Compact(sorted)) < len(ids)
	}
	for i, id := range ids {
		if slices.Contains(ids[:i], id) {
			return true
		}
	}
	return false
}
