package tablet

import (
	"context"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/routing"
)

// role is the store's role for a bucket, such as leader or follower.
type role struct {
	kind  roleKind
	epoch catalog.LeaderEpoch // zero unless the store is a follower or the leader
}

type roleKind uint8

const (
	stopped roleKind = iota
	following
	leading
	// The role is unknown while a Store call is running, and after a Store call has failed. This is
	// never the desired role.
	unknown
)

// bucket tracks one replica from the time it is assigned until the store has stopped it. Server.mu
// protects all fields.
type bucket struct {
	id routing.TableBucket
	// latest is the bucket's most recent state from the feed. It is only up to date while
	// the assigned field is true.
	latest   feed.Activation
	assigned bool
	// want is the role that the store should have.
	want role
	// wantTime is when want last changed.
	wantTime time.Time
	// have is the role that the store has.
	have role
	// needsFollow is set when Store.Lead succeeds, and cleared when Store.Follow next succeeds.
	needsFollow bool
	// idle is non-nil while a goroutine has exclusive access to the store for this
	// bucket. That goroutine closes the channel once the bucket has its desired role, or the server
	// has stopped.
	idle chan struct{}
	// cancel, if not nil, interrupts the current Store call or backoff for this bucket.
	cancel context.CancelFunc
}

func (b *bucket) isServing() bool { return b.have.kind == leading && b.have == b.want }

// hasStopped reports whether the store has stopped the bucket, or has had as long for that as when a lease expires.
// Check has failed all that time, so a Follow call that hangs or fails does not keep the bucket from other servers.
func (b *bucket) hasStopped(ttl time.Duration) bool {
	return b.want.kind == stopped && (b.have == b.want || time.Since(b.wantTime) >= ttl)
}

func (b *bucket) replica() Replica {
	a := &b.latest
	return Replica{
		Bucket: b.id, Table: a.Table, Partition: a.Partition, Count: a.Count,
		Leader: a.State.Leader, LeaderEpoch: a.State.LeaderEpoch, Replicas: a.Replicas, ISR: a.State.ISR,
		MinISR: a.State.MinISR,
	}
}

// assign applies one feed update to the buckets and deletions. The caller must hold s.mu.
func (s *Server) assign(step *feed.Step) {
	if step.Snapshot {
		for b := range s.mu.buckets.all() {
			b.assigned = false
		}
		s.withdrawDeletions(step.Deletions)
	}

	for _, a := range step.Activations {
		id := feed.TableBucket(a.Bucket)
		if _, ok := s.mu.reg.guard.Replica(id); !ok {
			continue // the bucket has already been dropped
		}

		b := s.mu.buckets.get(id)
		if b == nil {
			b = &bucket{id: id}
			s.mu.buckets.put(id, b)
		}

		b.latest = a
		b.assigned = true

		for _, key := range deletionsCovering(id) {
			if d := s.mu.deletions[key]; d != nil {
				d.withdraw()
				d.blocksBucket = s.cfg.Logs == nil
			}
		}

		s.reconcile(b)
		s.maintainer.maybeQueue(b)
	}

	for _, ref := range step.Removed {
		if b := s.mu.buckets.get(feed.TableBucket(ref)); b != nil {
			b.assigned = false
			s.reconcile(b)
		}
	}

	if step.Snapshot {
		s.reconcileAll()
	}
	s.startDeletions(step.Deletions)
}

// forgetAssignments stops all buckets and cancels all deletions. They resume when the feed delivers
// its next snapshot. The caller must hold s.mu.
func (s *Server) forgetAssignments() {
	s.withdrawDeletions(nil)
	for b := range s.mu.buckets.all() {
		b.assigned = false
		s.reconcile(b)
	}
}

// reconcileAll reconciles every bucket. The caller must hold s.mu.
func (s *Server) reconcileAll() {
	for b := range s.mu.buckets.all() {
		s.reconcile(b)
	}
}

// reconcile computes the role that a bucket should have, and starts the Store calls that are needed
// to reach that role. A role change makes Check fail immediately. The caller must hold s.mu.
func (s *Server) reconcile(b *bucket) {
	want := s.roleFor(b)
	if want != b.want {
		b.wantTime = time.Now()
		if b.cancel != nil {
			b.cancel()
		}
	}

	b.want = want
	if s.cfg.Logs != nil { // a log changes its role without I/O
		l := s.logs.ensure(b.id)
		l.observe(&b.latest, want)
		s.resharder.reconcileCopy(l, b)
		b.have = want
	}
	if b.idle != nil {
		return // converge is queued or running, and will see the new role
	}

	switch {
	case b.have != b.want:
		b.idle = make(chan struct{})
		s.mu.awaitingRole = append(s.mu.awaitingRole, b)
		if len(s.mu.awaitingRole) == 1 {
			s.wg.Go(s.convergeNext)
		}
	case !b.assigned:
		s.mu.buckets.remove(b.id)
	}
}

// roleFor returns the role that a bucket should have. The caller must hold s.mu.
func (s *Server) roleFor(b *bucket) role {
	state := &b.latest.State
	awaitsDeletion := s.cfg.Logs == nil && s.mu.isDeleting(b.id) // a log is offline instead
	mayRun := s.mu.active && b.assigned && !awaitsDeletion
	switch {
	case !mayRun || state.Leader == catalog.NoServer:
		return role{kind: stopped}
	case state.Leader != s.cfg.ID:
		return role{kind: following, epoch: state.LeaderEpoch}
	case state.Yield && s.cfg.Logs == nil:
		return role{kind: stopped} // a leader must stop serving before it resigns; a log first finishes its appends
	default:
		return role{kind: leading, epoch: state.LeaderEpoch}
	}
}

// convergeNext converges the first bucket that awaits its role, after it has started a goroutine for the second. A
// change of the lease concerns every bucket. If all their goroutines started at once, renewals would wait for s.mu
// behind them.
func (s *Server) convergeNext() {
	s.mu.Lock()
	defer s.mu.Unlock()

	b := s.mu.awaitingRole[0]
	s.mu.awaitingRole = s.mu.awaitingRole[1:]
	if len(s.mu.awaitingRole) > 0 {
		s.wg.Go(s.convergeNext)
	} else {
		s.mu.awaitingRole = nil // release the array
	}
	s.converge(b)
}

// converge calls the store until the bucket has the desired role. The caller must have set b.idle, and must hold
// s.mu, which is released during each call.
func (s *Server) converge(b *bucket) {
	for failures := 0; b.have != b.want && s.ctx.Err() == nil; {
		next := b.want
		latest := b.latest
		r := b.replica()
		if next.kind == leading && b.needsFollow {
			next = role{kind: stopped} // Store promises a Follow call between two Lead calls
		}
		if next.kind == stopped {
			r.Leader = catalog.NoServer
		}

		method := "Follow"
		call := s.cfg.Store.Follow
		if next.kind == leading {
			method = "Lead"
			call = func(ctx context.Context, r Replica) error { return s.lead(ctx, &latest, r) }
		}

		ctx, cancel := context.WithCancel(s.ctx)
		b.have = role{kind: unknown}
		b.cancel = cancel
		s.mu.Unlock()

		err := call(ctx, r)
		if err != nil && ctx.Err() == nil {
			s.cfg.Logger.Warn("store call failed, retrying", "method", method, "bucket", b.id.String(), "error", err)
			_ = platform.Sleep(ctx, backoff(failures)) // the loop handles cancellation
			failures++
		}

		cancel()

		s.mu.Lock()
		if err == nil {
			b.have = next
			b.needsFollow = next.kind == leading
			failures = 0
		}
	}

	s.maintainer.maybeQueue(b)
	close(b.idle)
	b.idle = nil
	b.cancel = nil
	if !b.assigned && b.have == b.want {
		s.mu.buckets.remove(b.id)
	}
}
