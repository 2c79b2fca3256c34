package state

import (
	"cmp"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/balance"
	"github.com/stavedb/stave/catalog/internal/election"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/internal/base/knob"
)

// elector applies the election rules to the buckets of one table. The rules for moves and stand-ins build on them.
type elector struct {
	election.Elector
	state *State
}

func (s *State) elector(id catalog.TableID) elector {
	t := s.tableOf(id)
	return elector{Elector: election.Elector{Servers: electionView{s}, Table: t, Shared: s.sharedStorage()}, state: s}
}

// electionView is a state as package election reads it.
type electionView struct{ *State }

func (s electionView) IsBackingOff(v *catalog.Server) bool { return s.isBackingOff(v) }

func (tx *Txn) electLeaders(c catalog.ElectLeaders) (catalog.Result, *catalog.Error) {
	switch n := len(c.Buckets); {
	case c.Reason > catalog.ElectReplica:
		return catalog.Result{}, reject(catalog.ErrInvalidArgument, "unknown election reason %d, want 0..%d", c.Reason,
			catalog.ElectReplica)
	case c.AcceptDataLoss && c.Reason != catalog.ElectReplica:
		return catalog.Result{}, reject(catalog.ErrInvalidArgument,
			"data loss can only be accepted when a named replica is elected")
	case c.Reason == catalog.ElectControlledShutdown:
		return tx.shutDownServer(c)
	case c.Reason == catalog.ElectReplica:
		return tx.electReplica(c)
	case c.Server.Set:
		return catalog.Result{}, reject(catalog.ErrInvalidArgument,
			"a server can only be specified for a controlled shutdown, or to elect a named replica")
	case n < 1 || n > catalog.MaxBucketChanges:
		return catalog.Result{}, rejectLimit(catalog.ErrInvalidArgument, catalog.MaxBucketChanges, uint64(n),
			"election request has %d buckets, want 1..%d", n, catalog.MaxBucketChanges)
	}

	edits := tx.editBuckets()
	r := catalog.Result{Buckets: make([]catalog.Code, len(c.Buckets))}
	for i, ref := range c.Buckets {
		r.Buckets[i] = tx.electPreferred(edits, ref, c)
	}

	edits.write()
	r.Changed = len(tx.changes) > 0
	return r, nil
}

// electPreferred settles one bucket of an election request. Unless the reason is ElectDefault, it then moves
// leadership to the preferred replica.
func (tx *Txn) electPreferred(edits *bucketEdits, ref catalog.BucketRef, c catalog.ElectLeaders) catalog.Code {
	b, code := edits.bucket(ref)
	if code != catalog.Done {
		return code
	}
	if c.Reason == catalog.ElectDefault { // settling has elected a leader, if there is a candidate
		if b.Leader == catalog.NoServer {
			return catalog.ErrLeaderNotAvailable
		}
		return catalog.Done
	}

	preferred := b.Replicas[0]
	if b.Leader == preferred {
		return catalog.Done
	}
	if !slices.Contains(b.ISR, preferred) {
		return catalog.ErrIneligibleReplica
	}

	e := tx.state.elector(ref.Table)
	e.PassLeadership(&b.BucketState, preferred)
	if b.Leader == preferred {
		b.LeaderEpoch++
	}
	edits.set(ref, b)
	return catalog.Done
}

// electReplica elects the replica that an operator has named.
func (tx *Txn) electReplica(c catalog.ElectLeaders) (catalog.Result, *catalog.Error) {
	if len(c.Buckets) != 1 || !c.Server.Set {
		return catalog.Result{}, reject(catalog.ErrInvalidArgument,
			"electing a named replica requires a server and exactly 1 bucket, but the request has %d", len(c.Buckets))
	}

	ref := c.Buckets[0]
	id := c.Server.V
	b, ok := tx.state.settledBucket(ref)
	name := tx.state.bucketName(ref)
	switch {
	case !ok:
		return catalog.Result{}, reject(catalog.ErrUnknownTableOrBucket, "%s does not exist or has no replicas yet", name)
	case !slices.Contains(b.Replicas, id):
		return catalog.Result{}, reject(catalog.ErrIneligibleReplica,
			"tablet server %d has no replica of %s; its replicas are %s", id, name, idList(b.Replicas))
	}

	if source, _ := tx.state.owner(ref.Object()); source.isUndecided() {
		return catalog.Result{}, undecidedError(source)
	}

	isCandidate := election.IsComplete(&b.BucketState, id) && tx.state.isAlive(id)
	if b.Leader != id && !isCandidate {
		switch {
		case !tx.state.isAlive(id):
			return catalog.Result{}, reject(catalog.ErrIneligibleReplica, "tablet server %d is down or draining; start it first",
				id)
		case b.Leader != catalog.NoServer:
			return catalog.Result{}, reject(catalog.ErrIneligibleReplica,
				"tablet server %d is not in sync with server %d, the leader of %s; wait until it has caught up", id, b.Leader, name)
		case !c.AcceptDataLoss:
			return catalog.Result{}, withReason(reject(catalog.ErrIneligibleReplica,
				"tablet server %d may lack acknowledged rows of %s: %s", id, name, tx.state.leaderlessCause(&b),
			), catalog.ReasonDataLoss)
		}

		// This replica's log becomes the truth, so the other replicas are no longer complete.
		election.ClearRecovery(&b.BucketState)
	}

	edits := tx.editBuckets()
	_, _ = edits.bucket(ref) // it settles the row, and cannot fail for the first bucket
	isElected := b.Leader != id
	if isElected {
		election.Promote(&b.BucketState, id)
		b.LeaderEpoch++
	}
	mayLoseRows := !tx.state.sharedStorage() && len(b.ISR) < len(b.Replicas)
	isNewLoss := c.AcceptDataLoss && mayLoseRows && b.LossEpoch != b.LeaderEpoch
	if isNewLoss {
		b.LossEpoch = b.LeaderEpoch
	}
	if isElected || isNewLoss {
		edits.set(ref, b)
	}

	edits.write()
	return catalog.Result{Changed: len(tx.changes) > 0, Buckets: []catalog.Code{catalog.Done}}, nil
}

// shutDownServer starts to move leadership away from a server and to remove the server from the
// ISRs. The server remains the leader of any bucket that no other server can lead, or that it has yet to resign from.
func (tx *Txn) shutDownServer(c catalog.ElectLeaders) (catalog.Result, *catalog.Error) {
	old, ok := tree.Get(&tx.state.servers, c.Server.V)
	if !c.Server.Set || !ok {
		return catalog.Result{}, reject(catalog.ErrServerNotExist, "tablet server %d is not registered", c.Server.V)
	}
	if named := cmp.Or(c.Stopped, c.Draining); named != 0 && named != old.Incarnation {
		return catalog.Result{}, replacedBy(old, named)
	}
	if !old.Live {
		return catalog.Result{}, noLease(old.ID, old.Incarnation, "has an expired lease")
	}

	v := *old
	v.ShuttingDown = true
	if c.Stopped != 0 {
		v.Resigns = false // there is nothing left to wait for
	}

	isRepeated := old.ShuttingDown && v.Resigns == old.Resigns
	if !isRepeated {
		v.Revision = tx.rev
	}

	restartFailover(&v.Failover)
	tx.putServer(old, &v, isRepeated)
	tx.failOver(v.ID)
	return catalog.Result{
		Changed:    len(tx.changes) > 0,
		LedBuckets: int32(tx.state.hostedBy(v.ID).leaders),
		More:       tree.Has(&tx.state.failing, v.ID),
	}, nil
}

// LeaderBalancer finds buckets whose leadership should return to the preferred replica. It
// remembers where it stopped, so that each call does a limited amount of work. The zero value is
// ready to use. It is not safe for concurrent use.
type LeaderBalancer struct{ next map[catalog.ServerID]objectID }

const (
	// balanceDelay is how long a server must have been registered before leadership returns to it.
	balanceDelay catalog.Millis = 10_000
	// One call of LeaderBalancer.Next returns up to 1/balanceShare of the buckets that each server should lead, and at
	// most maxBalanced in total. It examines at most maxBalanceScan rows.
	balanceShare   = 10
	maxBalanceScan = 65_536
)

var maxBalanced = knob.New("state.maxBalanced", 256*catalog.MaxBucketChanges, 1)

// Next returns the next buckets for an ElectPreferred election at the given wall clock time. It skips
// servers that are tagged or full, have just registered or have stalled, and returns nothing during a failover.
func (l *LeaderBalancer) Next(s *State, now catalog.Millis) (out []catalog.BucketRef) {
	if tree.Len(&s.failing) > 0 {
		return nil
	}

	next := map[catalog.ServerID]objectID{}
	scan := maxBalanceScan
	var space [stackServers]catalog.ServerID
	for id, v := range tree.All(&s.servers) {
		h := s.hostedBy(id)
		age := now - v.RegisterTime
		justRegistered := age >= 0 && age < balanceDelay
		if h.displaced == 0 || !balance.IsAssignable(v) || justRegistered || s.isBackingOff(v) {
			continue
		}

		share := min((h.preferred+balanceShare-1)/balanceShare, h.displaced)
		want := min(len(out)+share, maxBalanced.Get())
		at, ok := h.objects.next(l.next[id])
		for ; ok && scan > 0 && len(out) < want; scan-- {
			ref, p, _ := s.findPlacement(at)
			for i := 0; i < p.Len() && len(out) < want; i++ {
				if b := p.Unpack(i, space[:0]); b.Replicas[0] == id && election.IsDisplaced(&b) {
					ref.Bucket = catalog.BucketID(i)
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
