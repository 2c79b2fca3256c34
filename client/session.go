package client

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/backoff"
	"github.com/stavedb/stave/client/internal/call"
	"github.com/stavedb/stave/internal/base/platform"
)

// Session is a lease that owns locks, election claims and keys. The client renews the session every
// TTL/3. A session lasts until it is closed or expires. It expires if it is not renewed for one
// TTL. Time during which the cluster has no leader does not count, so an outage does not cause a
// session to expire. Everything that the session owns is deleted atomically with the session.
//
// Nodes that are starved of CPU and have many clients extend the TTL, to at most a minute, so that the session
// is renewed less often. Its keys and locks then outlive a crashed process for that long.
//
// A session is not renewed once its principal may no longer write one of its keys.
//
// A process only needs one session for any number of locks. Session is safe for concurrent use.
type Session struct {
	client *Client
	id     catalog.ClientID
	ttl    time.Duration
	// The contexts life and held are canceled when the session is closed or expires. They differ only
	// in their cause: held is the parent of the claims' contexts, so its cause is ErrLockLost.
	life, held             context.Context
	cancelLife, cancelHeld context.CancelCauseFunc
	grant                  atomic.Pointer[grant] // from the last successful renewal
	claims                 atomic.Uint64         // number of claims created so far
}

// maxExtendedTTL is the longest TTL to which a node extends a session.
const maxExtendedTTL = time.Minute

// grant is the cluster's promise to keep a session.
type grant struct {
	sent time.Time     // when it was requested
	ttl  time.Duration // at least the session's
}

// remaining returns the time until the grant ends on the clock that has less of it. The monotonic clock stops while the
// machine is suspended, and the wall clock can be set back.
func (g *grant) remaining() time.Duration {
	end := g.sent.Add(g.ttl)
	return min(time.Until(end), time.Until(end.Round(0)))
}

// OpenSession creates a session with the given TTL, which must be between 1 s and 1 h. Call
// Session.Close to release the session. If the client is closed while the session is still open,
// the session expires after its TTL. Like any write, OpenSession fails if the cluster is unavailable
// until the call's deadline, so a long-running program should retry it.
func (c *Client) OpenSession(ctx context.Context, ttl time.Duration) (*Session, error) {
	if ttl < minTTL || ttl > maxTTL {
		return nil, &catalog.Error{
			Code: catalog.ErrInvalidArgument, Message: fmt.Sprintf("session TTL is %s, want %s to %s", ttl, minTTL, maxTTL),
		}
	}

	ctx, cancel := c.calls.WithDefaultTimeout(ctx)
	defer cancel()

	sent := time.Now()
	id, err := c.calls.Register(ctx, ttl)
	if err != nil {
		return nil, err
	}

	s := &Session{client: c, id: id, ttl: ttl}
	s.grant.Store(&grant{sent: sent, ttl: ttl})
	s.life, s.cancelLife = context.WithCancelCause(c.calls.Life())
	s.held, s.cancelHeld = context.WithCancelCause(context.Background())
	started := c.calls.Go(func(context.Context) {
		err := s.keepAlive()
		s.end(err)
	})
	if !started {
		return nil, c.calls.CloseReason()
	}
	return s, nil
}

func (s *Session) end(cause error) {
	s.cancelLife(cause)
	s.cancelHeld(lockLost(s.Err()))
}

// keepAlive renews the session until a renewal fails permanently or the session is closed, and
// returns the reason. It keeps trying while the cluster has no leader, because sessions do not expire
// during that time.
func (s *Session) keepAlive() error {
	interval := s.ttl / 3
	sent := s.grant.Load().sent
	for {
		wait := max(interval-time.Since(sent), time.Until(s.nextRenewal()))
		if err := platform.Sleep(s.life, wait); err != nil {
			return err
		}

		sent = time.Now()
		ctx, cancel := context.WithTimeout(s.life, renewalTimeout(s.ttl, s.client.calls.IsNodeStarved()))
		err := s.renew(ctx)
		cancel()
		if err != nil && !isTransient(err) {
			return err
		}
	}
}

// nextRenewal returns when a third of the granted TTL has passed, and up to another third of its extension. A whole
// fleet learns of an extension at once, and would otherwise renew at once.
func (s *Session) nextRenewal() time.Time {
	last := s.grant.Load()
	spread := (last.ttl - s.ttl) / 3
	return last.sent.Add(last.ttl/3 + rand.N(spread+1))
}

// renewalTimeout is the same after an outage as before it. The timeout also limits how long the client bears a slow
// node, so a shorter one would make a fleet dial more often the slower the cluster gets.
//
// A starved node extends the sessions, and reads their renewals in order. If they timed out while they wait for that,
// it would do nothing but work that has been abandoned.
func renewalTimeout(ttl time.Duration, isNodeStarved bool) time.Duration {
	if isNodeStarved {
		ttl = max(ttl, maxExtendedTTL)
	}
	return ttl - ttl/3
}

// isTransient reports whether a renewal may succeed later, for example after an election.
func isTransient(err error) bool {
	switch api.RetryOf(err) {
	case api.RetryBackoff, api.RetryElsewhere, api.RetryRefresh, api.RetrySameSequence:
		return true
	default:
		return false
	}
}

func (s *Session) renew(ctx context.Context) error {
	sent := time.Now()
	request := &pb.RenewClientRequest{ClientId: uint64(s.id)}
	response, err := pb.NewClusterClient(s.client).RenewClient(ctx, request)
	if err != nil {
		return err
	}

	// The margin covers only the requested TTL, so the same share of an extension stays unused.
	extension := max(0, time.Duration(response.GetTtlMs())*time.Millisecond-s.ttl)
	next := &grant{sent: sent, ttl: s.ttl + extension - extension/10}

	// Renewals may be concurrent, and the grant that ends last counts.
	for {
		last := s.grant.Load()
		if last.remaining() > next.remaining() {
			return nil
		}
		if s.grant.CompareAndSwap(last, next) {
			return nil
		}
	}
}

// refresh renews the session if the last renewal is overdue. Otherwise, a claim that is acquired
// right after an outage would be lost immediately.
func (s *Session) refresh(ctx context.Context) error {
	for s.remaining() < 2*s.margin() {
		err := s.renew(ctx)
		if err == nil {
			continue
		}
		if !isTransient(err) {
			return err
		}
		if platform.Sleep(ctx, backoff.Jitter(s.margin())) != nil {
			return err
		}
	}
	return nil
}

// remaining returns the time until SafeUntil.
func (s *Session) remaining() time.Duration { return s.grant.Load().remaining() }

// margin returns how long before SafeUntil the session's claims are canceled. It allows for clock
// drift, late timers and the time that a holder needs to stop.
func (s *Session) margin() time.Duration { return s.ttl / 10 }

// ID returns the session's ID. Set it in catalog.PutKV or catalog.Op to make the session own the
// key.
func (s *Session) ID() catalog.ClientID { return s.id }

// Err returns the reason why the session has ended, such as ErrClosed or catalog.ErrSessionExpired.
// It returns nil otherwise, including while the cluster is unreachable and the session may have
// expired. To find out whether a lock is still held, use Claim.Context.
func (s *Session) Err() error { return context.Cause(s.life) }

// SafeUntil returns the earliest time at which another session could acquire this session's locks.
// This time is one TTL, and nine tenths of any extension, after a successful renewal was sent.
// The context of each Claim is canceled a tenth of the TTL earlier.
func (s *Session) SafeUntil() time.Time {
	last := s.grant.Load()
	return last.sent.Add(last.ttl)
}

// Close cancels the session's claims, and deletes the session and everything that it owns. It waits
// for the cluster to confirm the deletion. The wait is limited by the session's remaining TTL and by
// the client's timeout. If Close returns an error, the session expires after its TTL instead.
func (s *Session) Close() error {
	s.end(ErrClosed)

	remaining := max(call.UnregisterBudget, time.Until(s.SafeUntil()))
	ctx, cancel := context.WithTimeout(context.Background(), min(s.client.cfg.calls.Timeout, remaining))
	defer cancel()
	_, err := pb.NewClusterClient(s.client).UnregisterClient(ctx, &pb.UnregisterClientRequest{ClientId: uint64(s.id)})
	return err
}
