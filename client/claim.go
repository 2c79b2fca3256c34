package client

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/call"
	"github.com/stavedb/stave/internal/base/platform"
)

// ErrLockLost means that a lock or an election's leadership was lost before its holder released it.
// The returned error also wraps the reason, such as catalog.ErrSessionExpired or ErrClosed.
var ErrLockLost = errors.New("the lock was lost")

// errReleased is the cause of a claim's context after the holder released the claim.
var errReleased = fmt.Errorf("the lock was released: %w", context.Canceled)

func lockLost(reason error) error { return fmt.Errorf("%w: %w", ErrLockLost, reason) }

// Claim represents a lock that a session holds, or an election that a session has won. Do the work
// that the claim protects under its Context, and fence writes with Token or IfHeld. A Claim is safe
// for concurrent use.
type Claim struct {
	session *Session
	key     string
	token   catalog.Revision
	ctx     context.Context // the lifetime of the claim
	cancel  context.CancelCauseFunc
	once    sync.Once
	leave   chan struct{} // closed when the claim is released
	gone    chan struct{} // closed when the key is deleted or the session has expired
	err     error         // why the claim did not last until its key was deleted; valid once gone is closed
}

// Context returns a context that is canceled when the claim is released or lost. After a loss,
// context.Cause returns ErrLockLost. The context is independent of the one that was used to acquire
// the claim.
//
// The context is canceled before another session can acquire the claim if the holder releases the
// claim, closes its session, or cannot renew its session, for example during a partition or a
// cluster outage. In the last case, the holder has a tenth of the session's TTL to stop. A lost
// claim stays lost, and the client releases it after that time. Closing the client and restoring
// the cluster are also safe, unless the operator shortens the restore's grace period.
//
// Two cases are not covered, and only Token and IfHeld protect against them:
//   - Someone else deletes the claim's key or closes its session. The next session acquires the
//     claim immediately. The holder learns of this through a watch, normally within milliseconds,
//     and within the TTL if it is partitioned.
//   - The process is paused after it has checked the context, or a request that it has already sent
//     is delayed.
func (c *Claim) Context() context.Context { return claimContext{c.ctx, c} }

// claimContext checks the clock whenever it is used. A process that resumes after a pause could
// otherwise run before the timer that cancels the context.
type claimContext struct {
	context.Context // this type is a context
	claim           *Claim
}

// Done implements context.Context.
func (c claimContext) Done() <-chan struct{} {
	c.claim.cancelIfLapsed()
	return c.Context.Done()
}

// Err implements context.Context.
func (c claimContext) Err() error {
	c.claim.cancelIfLapsed()
	return c.Context.Err()
}

// Token returns the claim's fencing token, which is the revision at which the claim was created.
// Every later holder has a higher token. A resource can exclude previous holders by rejecting
// tokens below the highest one that it has seen.
func (c *Claim) Token() catalog.Revision { return c.token }

// IfHeld returns a comparison that is true while the claim is valid. Add it to the Compares of a
// catalog.Txn, so that the transaction fails with catalog.ErrVersionConflict if the claim was
// lost.
func (c *Claim) IfHeld() catalog.Compare {
	return catalog.Compare{Key: c.key, Revision: catalog.Some(c.token)}
}

// cancelIfLapsed returns how long the claim lasts without another renewal, and cancels it if that time is up.
func (c *Claim) cancelIfLapsed() time.Duration {
	left := c.session.remaining() - c.session.margin()
	if left <= 0 && c.ctx.Err() == nil {
		ttl := c.session.grant.Load().ttl
		c.cancel(lockLost(&catalog.Error{
			Code: catalog.ErrUnavailable,
			Message: fmt.Sprintf(
				"session %d was not renewed for %s of its TTL of %s",
				c.session.id,
				ttl-c.session.margin(),
				ttl,
			),
		}))
	}
	return left
}

// monitor starts the goroutines that detect the loss of a claim that was held in the given state.
func (c *Claim) monitor(held Meta) {
	// If the client is closed, the session cancels the claim.
	c.session.client.calls.Go(func(context.Context) { c.watchKey(held) })
	c.session.client.calls.Go(func(context.Context) {
		for c.ctx.Err() == nil {
			left := c.cancelIfLapsed()
			_ = platform.Sleep(c.ctx, left)
		}
	})
}

// watchKey cancels the claim if its key is deleted or overwritten. It also reads the key once per
// TTL, because the TTL may be shorter than the time that a watch needs to leave an unhealthy node.
func (c *Claim) watchKey(held Meta) {
	for c.ctx.Err() == nil {
		ctx, cancel := context.WithTimeout(c.ctx, c.session.ttl)
		if err := awaitChange(ctx, c.session.client, c.key, held); err != nil {
			_ = platform.Sleep(ctx, call.MaxBackoff)
		}

		cancel()
		if c.ctx.Err() != nil {
			return
		}

		row, at, err := c.session.client.KeyValue(c.ctx, c.key)
		deleted := errors.Is(err, catalog.ErrKeyNotExist)
		overwritten := err == nil && row.Revision != c.token
		switch {
		case deleted, overwritten:
			c.cancel(c.keyLostError())
		case err == nil:
			held = at
		default:
			_ = platform.Sleep(c.ctx, call.MaxBackoff)
		}
	}
}

func (c *Claim) keyLostError() error {
	return lockLost(&catalog.Error{
		Code: catalog.ErrKeyNotExist, Message: fmt.Sprintf("key %q was deleted or overwritten", c.key),
	})
}

// abandon cancels the claim, and then starts the deletion of its key.
func (c *Claim) abandon() {
	c.cancel(errReleased)
	c.once.Do(func() { close(c.leave) })
}

// release implements Unlock and Resign.
func (c *Claim) release(ctx context.Context) error {
	c.cancelIfLapsed()
	c.abandon()
	if cause := context.Cause(c.ctx); !errors.Is(cause, errReleased) {
		return cause
	}
	if errors.Is(context.Cause(ctx), errReleased) { // the caller passed the claim's own context
		ctx = context.WithoutCancel(ctx)
	}

	ctx, cancel := c.session.client.calls.WithDefaultTimeout(ctx)
	defer cancel()

	select {
	case <-c.gone:
		return c.err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// holdKey creates the claim's key and deletes it when the claim is released or lost. It retries both
// writes until they complete or the session expires, even if Lock has returned, because a leftover
// key would block the queue.
func (c *Claim) holdKey(value []byte, queued chan<- error) {
	defer close(c.gone)
	ctx, cancel := context.WithTimeout(c.session.life, noTimeout)
	defer cancel()

	res, err := c.session.client.Do(ctx, catalog.PutKV{
		Key: c.key, Value: value, ExpectedVersion: catalog.Some[uint64](0), Session: c.session.id,
	})
	c.token = res.Revision
	queued <- err
	if err != nil {
		call, inDoubt := asUnknownOutcome(err)
		if !inDoubt {
			return
		}
		// Wait for the outcome first, so that the put cannot take effect after the delete.
		if _, state := c.session.client.Outcome(ctx, call.Client, call.Sequence); state == OutcomeNever {
			return
		}
	}

	<-c.ctx.Done()
	select {
	case <-c.leave:
	case <-ctx.Done():
	case <-time.After(c.session.margin()): // the holder of a lost claim is still stopping
	}
	c.err = c.deleteKey(ctx)
}

// asUnknownOutcome returns the details of a write's error if the write may have been executed.
func asUnknownOutcome(err error) (*CallError, bool) {
	if !errors.Is(err, catalog.ErrOutcomeUnknown) {
		return nil, false
	}
	return errors.AsType[*CallError](err)
}

// deleteKey deletes the claim's key. It returns ErrLockLost if someone else has deleted or
// overwritten the key.
func (c *Claim) deleteKey(ctx context.Context) (lost error) {
	txn := catalog.Txn{Compares: []catalog.Compare{c.IfHeld()}, Ops: []catalog.Op{{Key: c.key, Delete: true}}}
	for ctx.Err() == nil {
		_, err := c.session.client.Do(ctx, txn)
		if call, inDoubt := asUnknownOutcome(err); inDoubt {
			if res, state := c.session.client.Outcome(ctx, call.Client, call.Sequence); state == OutcomeKnown {
				err = res.Err()
			}
		}

		switch {
		case err == nil:
			return lost
		case errors.Is(err, catalog.ErrVersionConflict): // an overwritten key would still block the queue
			lost = c.keyLostError()
			txn.Compares = nil
		default: // retry rejections too, because a revoked permission may be granted again
			_ = platform.Sleep(ctx, call.MaxBackoff)
		}
	}
	return lockLost(c.session.Err())
}
