package catalog

import "slices"

// ElectionReason is the reason for a bucket leader election.
type ElectionReason uint8

// Election reasons.
const (
	// ElectDefault only reports whether each bucket has a leader. A bucket gets one without a
	// request as soon as that is safe.
	ElectDefault ElectionReason = iota
	// ElectPreferred elects the first replica of each bucket, if it is in sync.
	ElectPreferred
	// ElectControlledShutdown moves all leadership away from ElectLeaders.Server.
	ElectControlledShutdown
	// ElectReplica elects ElectLeaders.Server as the leader of one bucket.
	ElectReplica
	// ElectBalance is like ElectPreferred, but on shared storage it sets BucketState.Yield, so that
	// the current leader stops before the next one starts.
	ElectBalance
)

// ElectLeaders elects leaders for buckets, or moves all leadership away from a server.
// Result.Buckets has a code for each listed bucket. It may be ErrBusy, as for [AdjustISR].
//
// For a controlled shutdown, Result.Count is the number of buckets that the server still leads, and
// Result.More is true if the handover continues in later steps.
type ElectLeaders struct {
	Reason  ElectionReason
	Buckets []BucketRef
	Server  Opt[ServerID]
	// AcceptDataLoss allows ElectReplica to elect a replica that is not known to be complete, if
	// the bucket has no leader. All other replicas then discard the rows that this replica lacks.
	AcceptDataLoss bool
}

func (tx *Txn) electLeaders(c ElectLeaders) (Result, *Error) {
	switch n := len(c.Buckets); {
	case c.Reason > ElectBalance:
		return Result{}, reject(ErrInvalidArgument, "unknown election reason %d, want 0..%d", c.Reason, ElectBalance)
	case c.AcceptDataLoss && c.Reason != ElectReplica:
		return Result{}, reject(ErrInvalidArgument, "data loss can only be accepted when a named replica is elected")
	case c.Reason == ElectControlledShutdown:
		return tx.shutDownServer(c)
	case c.Reason == ElectReplica:
		return tx.electReplica(c)
	case c.Server.Set:
		return Result{}, reject(ErrInvalidArgument,
			"a server can only be specified for a controlled shutdown, or to elect a named replica")
	case n < 1 || n > MaxBucketChanges:
		return Result{}, rejectLimit(ErrInvalidArgument, MaxBucketChanges, uint64(n),
			"election request has %d buckets, want 1..%d", n, MaxBucketChanges)
	}
	edits := tx.editBuckets()
	r := Result{Buckets: make([]Code, len(c.Buckets))}
	for i, ref := range c.Buckets {
		b, code := edits.bucket(ref)
		switch {
		case code != Done:
			r.Buckets[i] = code
		case c.Reason == ElectDefault && b.Leader == NoServer:
			r.Buckets[i] = ErrLeaderNotAvailable
		case c.Reason == ElectDefault || b.Leader == b.Replicas[0]:
		case !slices.Contains(b.ISR, b.Replicas[0]):
			r.Buckets[i] = ErrIneligibleReplica
		case c.Reason == ElectBalance && tx.s.sharedStorage():
			b.Yield = true
			edits.set(ref, b)
		default:
			b.promote(b.Replicas[0])
			b.LeaderEpoch++
			edits.set(ref, b)
		}
	}
	edits.write()
	r.Changed = len(tx.changes) > 0
	return r, nil
}

// electReplica elects the replica that an operator has named.
func (tx *Txn) electReplica(c ElectLeaders) (Result, *Error) {
	if len(c.Buckets) != 1 || !c.Server.Set {
		return Result{}, reject(ErrInvalidArgument,
			"electing a named replica requires a server and exactly 1 bucket, but the request has %d", len(c.Buckets))
	}
	ref, id := c.Buckets[0], c.Server.V
	b, ok := tx.s.settledBucket(ref)
	name := tx.s.bucketName(ref)
	switch {
	case !ok:
		return Result{}, reject(ErrUnknownTableOrBucket, "%s does not exist or has no replicas yet", name)
	case !slices.Contains(b.Replicas, id):
		return Result{}, reject(ErrIneligibleReplica,
			"tablet server %d has no replica of %s; its replicas are %s", id, name, idList(b.Replicas))
	case b.Leader == id || b.complete(id) && tx.s.alive(id):
	case !tx.s.alive(id):
		return Result{}, reject(ErrIneligibleReplica, "tablet server %d is down or draining; start it first", id)
	case b.Leader != NoServer:
		return Result{}, reject(ErrIneligibleReplica,
			"tablet server %d is not in sync with server %d, the leader of %s; wait until it has caught up", id, b.Leader, name)
	case !c.AcceptDataLoss:
		return Result{}, reject(ErrIneligibleReplica,
			"tablet server %d may lack acknowledged rows of %s: %s", id, name, tx.s.leaderlessCause(&b),
		).because(ReasonDataLoss)
	default:
		b.clearRecovery()
	}
	edits := tx.editBuckets()
	_, _ = edits.bucket(ref) //nolint:errcheck // it settles the row, and cannot fail for the first bucket
	if b.Leader != id {
		b.promote(id)
		b.LeaderEpoch++
		edits.set(ref, b)
	}
	edits.write()
	return Result{Changed: len(tx.changes) > 0, Buckets: []Code{Done}}, nil
}

// shutDownServer starts to move leadership away from a server and to remove the server from the
// ISRs. The server remains the leader of any bucket that no other server can lead.
func (tx *Txn) shutDownServer(c ElectLeaders) (Result, *Error) {
	old, ok := tx.s.servers.get(c.Server.V)
	if !c.Server.Set || !ok {
		return Result{}, reject(ErrServerNotExist, "tablet server %d is not registered", c.Server.V)
	}
	if !old.Live {
		return Result{}, noLease(old.ID, old.Incarnation, "has an expired lease")
	}
	v := *old
	if !old.ShuttingDown {
		v.ShuttingDown, v.Revision = true, tx.rev
	}
	v.Failover.restart()
	tx.putServer(old, &v, old.ShuttingDown)
	tx.failOver(v.ID)
	return Result{
		Changed: len(tx.changes) > 0, Count: int32(tx.s.hostedBy(v.ID).leaders), More: tx.s.failing.has(v.ID),
	}, nil
}

// LeaderBalancer finds buckets whose leadership should return to the preferred replica. It
// remembers where it stopped, so that each call does a limited amount of work. The zero value is
// ready to use. It is not safe for concurrent use.
type LeaderBalancer struct{ next map[ServerID]objectID }

const (
	// balanceDelay is how long a server must have been registered before leadership returns to it.
	balanceDelay Millis = 10_000
	// One call of LeaderBalancer.Next returns about 1/balanceShare of each server's buckets that
	// are led elsewhere, and at most maxBalanced in total. It examines at most maxBalanceScan rows.
	balanceShare   = 10
	maxBalanced    = 4 * MaxBucketChanges
	maxBalanceScan = 65_536
)

// Next returns the next buckets for an ElectBalance election at the given wall clock time. It skips
// servers that are tagged or have just registered, and returns nothing during a failover.
func (l *LeaderBalancer) Next(s *State, now Millis) (out []BucketRef) {
	if s.failing.len() > 0 {
		return nil
	}
	next, scan := map[ServerID]objectID{}, maxBalanceScan
	for id, v := range s.servers.all {
		h, age := s.hostedBy(id), now-v.RegisterTime
		if h.displaced == 0 || !v.assignable() || age >= 0 && age < balanceDelay {
			continue
		}
		want := min(len(out)+(h.displaced+balanceShare-1)/balanceShare, maxBalanced)
		at, ok := h.objects.next(l.next[id])
		for ; ok && scan > 0 && len(out) < want; scan-- {
			ref, p, _ := s.placed(at)
			for i := 0; i < p.Len() && len(out) < want; i++ {
				if b := p.Bucket(i); b.Replicas[0] == id && b.displaced() {
					ref.Bucket = BucketID(i)
					out = append(out, ref)
				}
			}
			if len(out) < want {
				at, ok = h.objects.next(at + 1)
			}
		}
		if ok {
			next[id] = at
		}
	}
	l.next = next
	return out
}

// displaced reports whether the preferred replica could lead the bucket, but does not.
func (b *Bucket) displaced() bool {
	return len(b.Replicas) > 0 && b.Leader != b.Replicas[0] && !b.Yield && slices.Contains(b.ISR, b.Replicas[0])
}
