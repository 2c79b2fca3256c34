package client

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
)

// unhurried is the timeout of calls that must go on until they are answered. Without a deadline
// they would get the timeout of the client.
const unhurried = math.MaxInt64 * time.Nanosecond

// Claim is a lock that a session holds, or an election that it won. It is valid until it is
// released or the session ends. A holder that was paused or cut off may not notice the end: its
// writes must be checked by Token or Guard.
type Claim struct {
	s     *Session
	key   string
	token catalog.Revision
	once  sync.Once
	leave chan struct{} // closed when the claim is released
	gone  chan struct{} // closed when the key is deleted, or the session has ended
}

// Token is the revision in which the claim was made. Each later holder has a higher token. A
// resource that refuses tokens below the highest one it saw accepts nothing from a holder that was
// replaced.
func (c *Claim) Token() catalog.Revision { return c.token }

// Guard is true as long as the claim is valid. Add it to the Compares of a catalog.TxnKV: if the
// holder was replaced, the transaction is refused with catalog.ErrVersionConflict.
func (c *Claim) Guard() catalog.CompareKV { return catalog.CompareKV{Key: c.key, Version: 1} }

// release deletes the key of the claim. If ctx ends first, the deletion continues in the
// background.
func (c *Claim) release(ctx context.Context) error {
	c.once.Do(func() { close(c.leave) })
	select {
	case <-c.gone:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Lock is a lock that is held.
type Lock struct{ *Claim }

// Lock waits until the session holds the lock with a name, or ctx or the session ends. Sessions get
// the lock in the order in which they called Lock. A second Lock of the same session waits, too.
// Errors: catalog.ErrSessionExpired, and those of Do. The value of the lock's key names the holder,
// and so does the error of a Lock that did not get the lock.
//
// After a restore, Lock also waits until earlier holders are guaranteed to have expired, and joins
// the queue only then. If ctx is done first, the error also matches catalog.ErrGracePeriod.
func (s *Session) Lock(ctx context.Context, name string) (Lock, error) {
	host, err := os.Hostname()
	if err != nil {
		host = "an unknown host"
	}
	c, err := s.claim(ctx, "lock", name, fmt.Appendf(nil, "%s on %s, process %d", s.c.cfg.name, host, os.Getpid()))
	return Lock{c}, err
}

// Unlock gives the lock to the next session in the queue. An error says that ctx ended first; the
// client continues to release the lock in the background.
func (l Lock) Unlock(ctx context.Context) error { return l.release(ctx) }

// claimsOf returns the prefix of the keys that form the queue of a lock or an election.
func claimsOf(kind, name string) (string, error) {
	const most = catalog.MaxKeyBytes - len("election//") - 2*20 - 1
	if name == "" || len(name) > most {
		return "", &catalog.Error{Code: catalog.ErrInvalidArgument, Message: fmt.Sprintf("name of a %s has %d bytes, want 1 to %d", kind, len(name), most)}
	}
	return kind + "/" + name + "/", nil
}

// claim adds a key to the queue of a name and waits until it is the first.
func (s *Session) claim(ctx context.Context, kind, name string, value []byte) (*Claim, error) {
	queue, err := claimsOf(kind, name)
	if err != nil {
		return nil, err
	}
	ctx, release := context.WithTimeout(ctx, unhurried)
	defer release()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(s.life, func() { cancel(s.Err()) })()
	c, err := afterGrace(ctx, s.c, func() (*Claim, error) { return s.enqueue(ctx, queue, value) })
	if err == nil {
		return c, nil
	}
	if s.Err() != nil {
		err = s.Err()
	}
	return nil, fmt.Errorf("%s %s: %w", kind, name, err)
}

// enqueue makes a single attempt for claim. The key contains the session ID, which binds the guard
// to this incarnation of the cluster.
func (s *Session) enqueue(ctx context.Context, queue string, value []byte) (_ *Claim, err error) {
	c := &Claim{s: s, key: fmt.Sprintf("%s%d.%d", queue, s.id, s.claims.Add(1)), leave: make(chan struct{}), gone: make(chan struct{})}
	queued := make(chan error, 1)
	if !s.c.spawn(func(context.Context) { c.holdKey(value, queued) }) {
		return nil, s.c.closed()
	}
	select {
	case err = <-queued:
	case <-ctx.Done():
		err = context.Cause(ctx)
	}
	if err == nil {
		err = c.await(ctx, queue)
	}
	if err == nil {
		return c, nil
	}
	c.once.Do(func() { close(c.leave) })
	return nil, err
}

// holdKey creates the key of a claim, and deletes it when the claim is released. Both calls are
// repeated until they are answered or the session has ended, even if the caller of Lock has left: a
// key that stays behind would block the queue.
func (c *Claim) holdKey(value []byte, queued chan<- error) {
	defer close(c.gone)
	ctx, cancel := context.WithTimeout(c.s.life, unhurried)
	defer cancel()
	res, err := c.s.c.Do(ctx, catalog.PutKV{Key: c.key, Value: value, ExpectedVersion: catalog.Some[uint64](0), Session: c.s.id})
	c.token = res.Revision
	queued <- err
	var call *CallError
	switch {
	case err == nil:
	case !errors.Is(err, catalog.ErrOutcomeUnknown) || !errors.As(err, &call):
		return
	default: // the create is undecided: the key could appear after it was deleted
		if _, state := c.s.c.Outcome(ctx, call.Client, call.Sequence); state == OutcomeNever {
			return
		}
	}
	select {
	case <-c.leave:
	case <-ctx.Done():
	}
	for ctx.Err() == nil {
		if _, err := c.s.c.Do(ctx, catalog.DeleteKV{Key: c.key, IfExists: true}); err == nil {
			return
		}
		pause(ctx, maxBackoff) // also after a refusal: the permission may be granted again
	}
}

// await waits until the queue has no older claim. It watches only the claim before its own, so that
// the end of a claim wakes one waiter.
func (c *Claim) await(ctx context.Context, queue string) error {
	for {
		rows, meta, err := claimsIn(ctx, c.s.c, queue)
		if err != nil {
			return err
		}
		var first, before *catalog.KeyValue
		there := false
		for _, r := range rows {
			if first == nil || r.CreatedAt < first.CreatedAt {
				first = r
			}
			if r.CreatedAt < c.token && (before == nil || r.CreatedAt > before.CreatedAt) {
				before = r
			}
			there = there || r.Key == c.key
		}
		switch {
		case !there:
			if err := c.s.renew(ctx); err != nil { // the session has ended, and the client may not know it yet
				return err
			}
			return &catalog.Error{Code: catalog.ErrKeyNotExist, Message: fmt.Sprintf("key %q, which had the place in the queue, was deleted", c.key)}
		case before == nil:
			return nil
		}
		if err := changed(ctx, c.s.c, before.Key, meta); err != nil {
			return fmt.Errorf("held by %s: %w", first.Value, err)
		}
	}
}

// claimsIn reads a queue, in no order. It skips the keys of longer names that begin with this one.
func claimsIn(ctx context.Context, c *Client, queue string) (rows []*catalog.KeyValue, meta Meta, err error) {
	all, meta, err := c.KeyValues(ctx, queue)
	for _, r := range all {
		if !strings.Contains(r.Key[len(queue):], "/") {
			rows = append(rows, r)
		}
	}
	return rows, meta, err
}

// changed waits until a key with the prefix changes after the given state. It may return early.
func changed(ctx context.Context, c *Client, prefix string, after Meta) error {
	w, err := c.Watch(ctx, WatchOptions{
		From: catalog.Some(after.Revision), Incarnation: after.Incarnation,
		Filter: WatchFilter{Kinds: []catalog.ObjectKind{catalog.ObjectKeyValue}, KeyPrefix: prefix},
	})
	if err != nil {
		return err
	}
	defer w.Close() //nolint:errcheck // it only waits
	for {
		b, err := w.Next(ctx)
		switch {
		case errors.Is(err, catalog.ErrCompacted), errors.Is(err, catalog.ErrRestored):
			return nil // the caller reads the state again
		case err != nil || !b.Bookmark():
			return err
		}
	}
}
