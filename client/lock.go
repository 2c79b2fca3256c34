package client

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// noTimeout is an effectively infinite timeout. It is needed because a context without a deadline
// would get the client's default timeout.
const noTimeout = math.MaxInt64 * time.Nanosecond

// Lock is a held distributed lock.
type Lock struct{ *Claim }

// LockOption configures one call to Session.Lock or Session.TryLock.
type LockOption struct{ purpose string }

// Purpose adds text to the description of the lock's holder, which operators and waiting sessions see.
func Purpose(text string) LockOption { return LockOption{purpose: text} }

// Lock blocks until the session acquires the named lock, ctx is done or the session expires.
// Sessions acquire the lock in the order in which they called Lock. The lock is not reentrant: a
// second call on the same session also blocks. The context only limits the wait. Use the lock's
// Context for the work that it protects.
//
// Lock returns catalog.ErrSessionExpired if the session expires, or an error from Client.Do. The
// value of the lock's key describes the holder, and is included in the error if Lock gives up
// waiting. With TLS, the principal needs the Writer role on the key prefix "lock/NAME/".
//
// After a restore, Lock waits until earlier holders are guaranteed to have expired before it joins
// the queue. If ctx is done first, the error also matches catalog.ErrGracePeriod.
func (s *Session) Lock(ctx context.Context, name string, opts ...LockOption) (Lock, error) {
	c, err := s.claim(ctx, "lock", name, s.describeHolder(opts), true)
	return Lock{c}, err
}

// ErrLocked is returned by TryLock if the lock is not free.
var ErrLocked = errors.New("the lock is not free")

// TryLock is like Lock, but does not wait. It returns ErrLocked if the lock has a holder or a waiter, and
// catalog.ErrGracePeriod if a holder from before a restore may still be running.
func (s *Session) TryLock(ctx context.Context, name string, opts ...LockOption) (Lock, error) {
	ctx, cancel := s.client.calls.WithDefaultTimeout(ctx)
	defer cancel()
	c, err := s.claim(ctx, "lock", name, s.describeHolder(opts), false)
	return Lock{c}, err
}

// describeHolder returns a description of this process, which is the value of a lock's key.
func (s *Session) describeHolder(opts []LockOption) []byte {
	host, err := os.Hostname()
	if err != nil {
		host = "an unknown host"
	}
	text := fmt.Appendf(nil, "%s on %s, process %d", s.client.cfg.calls.Name, host, os.Getpid())
	for _, o := range opts {
		if o.purpose != "" {
			text = fmt.Appendf(text, " (%s)", o.purpose)
		}
	}
	return text
}

// Unlock cancels the lock's Context and releases the lock to the next session in the queue. It
// returns ErrLockLost if the lock was lost before the call. If ctx is done first, Unlock returns the
// context's error and the client finishes releasing the lock in the background. Unlock may be called
// more than once, and with the lock's own Context.
func (l Lock) Unlock(ctx context.Context) error { return l.release(ctx) }

// queuePrefix returns the key prefix for the queue of a lock or an election.
func queuePrefix(kind, name string) (string, error) {
	const maxLen = catalog.MaxKeyBytes - len("election//") - 2*20 - 1
	if name == "" || len(name) > maxLen {
		return "", &catalog.Error{
			Code:    catalog.ErrInvalidArgument,
			Message: fmt.Sprintf("%s name has %d bytes, want 1 to %d", kind, len(name), maxLen),
		}
	}
	return kind + "/" + name + "/", nil
}

// claim adds a key to the named queue and waits until the key is at the front. If the wait argument
// is false and the key is not at the front, claim fails immediately.
func (s *Session) claim(ctx context.Context, kind, name string, value []byte, wait bool) (*Claim, error) {
	queue, err := queuePrefix(kind, name)
	if err != nil {
		return nil, err
	}

	ctx, release := context.WithTimeout(ctx, noTimeout)
	defer release()

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stop := context.AfterFunc(s.life, func() { cancel(s.Err()) })
	defer stop()

	var c *Claim
	if wait {
		c, err = retryAfterGrace(ctx, s.client, func() (*Claim, error) { return s.enqueue(ctx, queue, value, true) })
	} else {
		c, err = s.enqueue(ctx, queue, value, false)
	}
	if err == nil {
		return c, nil
	}
	if s.Err() != nil {
		err = s.Err()
	}
	return nil, fmt.Errorf("%s %s: %w", kind, name, err)
}

// enqueue makes a single attempt to join the queue and reach its front. The claim's key contains
// the session ID, so Claim.IfHeld is valid only in the current incarnation of the cluster.
func (s *Session) enqueue(ctx context.Context, queue string, value []byte, wait bool) (*Claim, error) {
	c := &Claim{
		session: s, key: fmt.Sprintf("%s%d.%d", queue, s.id, s.claims.Add(1)), leave: make(chan struct{}),
		gone: make(chan struct{}),
	}
	c.ctx, c.cancel = context.WithCancelCause(s.held)
	queued := make(chan error, 1)
	started := s.client.calls.Go(func(context.Context) { c.holdKey(value, queued) })
	if !started {
		return nil, s.client.calls.CloseReason()
	}

	held, err := c.acquire(ctx, queued, queue, wait)
	if err != nil {
		c.abandon()
		if errors.Is(err, ErrLocked) { // wait for the key's deletion, so that it cannot fail the next TryLock
			select {
			case <-c.gone:
			case <-ctx.Done():
			}
		}
		return nil, err
	}

	c.monitor(held)
	return c, nil
}

// acquire waits until holdKey has queued the claim, the claim is first, and its session has time left.
// It returns the state in which the claim was first.
func (c *Claim) acquire(ctx context.Context, queued <-chan error, queue string, wait bool) (Meta, error) {
	select {
	case err := <-queued:
		if err != nil {
			return Meta{}, err
		}
	case <-ctx.Done():
		return Meta{}, context.Cause(ctx)
	}

	held, err := c.awaitTurn(ctx, queue, wait)
	if err != nil {
		return Meta{}, err
	}
	if err := c.session.refresh(ctx); err != nil {
		return Meta{}, err
	}
	return held, nil
}

// awaitTurn waits until the queue has no older claim. Each claim only watches its immediate
// predecessor, so that a release wakes just one waiter. This is the ZooKeeper lock recipe that
// avoids the herd effect. It returns the state in which the claim was first.
func (c *Claim) awaitTurn(ctx context.Context, queue string, wait bool) (Meta, error) {
	for {
		rows, meta, err := readQueue(ctx, c.session.client, queue, c.token)
		if err != nil {
			return meta, err
		}

		var before *catalog.KeyValue
		present := false
		for _, r := range rows {
			if r.CreateRevision < c.token {
				before = r
			}
			if r.Key == c.key && r.Revision == c.token {
				present = true
			}
		}

		switch {
		case !present:
			if err := c.session.renew(ctx); err != nil { // the session may have expired without the client noticing
				return meta, err
			}
			return meta, &catalog.Error{
				Code: catalog.ErrKeyNotExist, Message: fmt.Sprintf("queue entry %q was deleted or overwritten", c.key),
			}
		case before == nil:
			return meta, nil
		case !wait:
			return meta, fmt.Errorf("held by %s: %w", describeHolder(rows[0]), ErrLocked)
		}

		if err := awaitChange(ctx, c.session.client, before.Key, meta); err != nil {
			return meta, fmt.Errorf("held by %s: %w", describeHolder(rows[0]), err)
		}
	}
}

// describeHolder returns the value of a queue's first key. A key without a session was not written by a lock, and never
// expires.
func describeHolder(head *catalog.KeyValue) string {
	if head.Session == 0 {
		return fmt.Sprintf("the key %q, which has no session and must be deleted", head.Key)
	}
	return string(head.Value)
}

// readQueue returns some entries of a queue, oldest first: its head, the last entry before the given token,
// and the entries that have the token.
func readQueue(
	ctx context.Context, c *Client, queue string, token catalog.Revision,
) ([]*catalog.KeyValue, Meta, error) {
	req := &pb.ListRequest{Prefix: queue, QueueToken: new(uint64(token))}
	return listRows(ctx, c, pb.KV_List_FullMethodName, req,
		(*pb.ListResponse).GetKeyValues, infallible(wire.KeyValueFromProto))
}

// awaitChange waits until a key with the given prefix is modified at a revision later than
// after.Revision. It may return spuriously.
func awaitChange(ctx context.Context, c *Client, prefix string, after Meta) error {
	w, err := c.Watch(ctx, WatchOptions{
		From: catalog.Some(after.Revision), Incarnation: after.Incarnation, Filter: keyFilter(prefix),
		Snapshot: true, // it counts as a change, and costs less than the dials to find a longer history
	})
	if err != nil {
		return err
	}
	defer w.Close() //nolint:errcheck // Close never fails

	for {
		b, err := w.Next(ctx)
		if err != nil || !b.Bookmark() {
			return err
		}
	}
}
