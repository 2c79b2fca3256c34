package client

import (
	"context"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
)

// KeyEvent lists keys that changed atomically. Each key appears at most once. The rows must not be
// modified.
type KeyEvent struct {
	// Revision is the revision of the state that results from the event.
	Revision catalog.Revision
	// Put contains the keys that were created or updated. Deleted contains the deleted keys.
	Put     []*catalog.KeyValue
	Deleted []string
}

// Keys returns the batch's changes to the key-value store. For a snapshot, Put contains all keys.
func (b *Batch) Keys() KeyEvent {
	e := KeyEvent{Revision: b.Revision}
	for _, row := range b.Rows {
		if kv, ok := row.(*catalog.KeyValue); ok {
			e.Put = append(e.Put, kv)
		}
	}

	if b.Event == nil {
		return e
	}

	for _, c := range b.Event.Changes {
		if kv, ok := c.After.(*catalog.KeyValue); ok {
			e.Put = append(e.Put, kv)
		} else if kv, ok := c.Before.(*catalog.KeyValue); ok {
			e.Deleted = append(e.Deleted, kv.Key)
		}
	}
	return e
}

// WatchKeys yields the keys that have the given prefix, and then every change to them, in order. The
// first event is a linearizable read: it lists all existing keys in Put, and may be empty. Each later
// event describes one command.
//
// The watch continues across reconnects. If it cannot resume, because the history was compacted or
// the cluster was restored, it yields one event with the net changes since the previous event. After
// a restore, that event lists every existing key in Put. Applying all events in order therefore
// always reproduces the store. For this purpose, the watch keeps the names of the keys in memory.
//
// The iteration stops when ctx is done or after it yields an error, such as ErrClosed or
// catalog.ErrAuthorization. It waits while the cluster is unreachable. To start at an earlier
// revision, use Watch and Batch.Keys.
func (c *Client) WatchKeys(ctx context.Context, prefix string) iter.Seq2[KeyEvent, error] {
	return func(yield func(KeyEvent, error) bool) {
		err := c.followKeys(ctx, prefix, nil, func(e KeyEvent, changed bool) bool {
			if !changed {
				return true
			}
			return yield(e, nil)
		})
		if err != nil && ctx.Err() == nil {
			yield(KeyEvent{}, err)
		}
	}
}

// followKeys calls deliver for each event of WatchKeys until deliver returns false. It also delivers
// events that only advance the revision, for which changed is false. If progress is not nil, it receives
// the times before which all acknowledged writes have been delivered.
func (c *Client) followKeys(
	ctx context.Context, prefix string, progress func(time.Time), deliver func(e KeyEvent, changed bool) bool,
) error {
	w, err := c.watch(ctx, WatchOptions{Snapshot: true, Filter: keyFilter(prefix)}, progress != nil)
	if err != nil {
		return err
	}
	defer w.Close() //nolint:errcheck // Close never fails

	var incarnation catalog.Incarnation
	known := map[string]catalog.Revision{}
	for first := true; ; first = false {
		b, err := w.Next(ctx)
		if err != nil {
			return err
		}

		if progress != nil && !b.currentAt.IsZero() {
			progress(b.currentAt)
			continue
		}

		e := b.Keys()
		if b.Snapshot {
			missing := maps.Clone(known)
			e.Put = slices.DeleteFunc(e.Put, func(kv *catalog.KeyValue) bool {
				delete(missing, kv.Key)
				return b.Incarnation == incarnation && known[kv.Key] == kv.Revision
			})
			e.Deleted = slices.Sorted(maps.Keys(missing))
			incarnation = b.Incarnation
		}

		for _, kv := range e.Put {
			known[kv.Key] = kv.Revision
		}

		for _, key := range e.Deleted {
			delete(known, key)
		}

		changed := first || len(e.Put) > 0 || len(e.Deleted) > 0
		if more := deliver(e, changed); !more {
			return nil
		}
	}
}

func keyFilter(prefix string) WatchFilter {
	return WatchFilter{Kinds: []catalog.ObjectKind{catalog.ObjectKeyValue}, KeyPrefix: prefix}
}

// maxCacheAge leaves time for a node to stop serving, and for the watch to resume on another one.
const maxCacheAge = 5 * time.Second

// Cache is a local copy of the keys that have a prefix, which WatchKeys keeps up to date. It applies
// each command atomically. It lags behind the cluster, normally by milliseconds; use Wait to read your
// own writes. While it may lack a write that was acknowledged more than five seconds ago, Get and List
// return catalog.ErrUnavailable. To keep using old values during an outage, use WatchKeys.
//
// Once the cache has stopped, its methods return the reason, such as ErrClosed or
// catalog.ErrAuthorization, instead of outdated values. A Cache is safe for concurrent use. The values
// and rows that it returns must not be modified.
type Cache struct {
	prefix string
	stop   context.CancelCauseFunc
	done   chan struct{} // closed when the watch has exited

	mu        sync.RWMutex // protects the fields below
	rows      map[string]*catalog.KeyValue
	revision  catalog.Revision
	changes   uint64    // number of events applied
	currentAt time.Time // the rows contain every write that was acknowledged before then
	err       error
	updated   chan struct{} // closed and replaced whenever another field changes
}

// OpenCache returns a cache of the keys that have the given prefix. The cache contains every write
// that completed before the call. The context only limits the initial load. The cache runs until it
// or the client is closed.
func (c *Client) OpenCache(ctx context.Context, prefix string) (*Cache, error) {
	life, stop := context.WithCancelCause(c.calls.Life())
	k := &Cache{
		prefix: prefix, stop: stop, done: make(chan struct{}), rows: map[string]*catalog.KeyValue{},
		updated: make(chan struct{}), currentAt: time.Now(), // the initial load is linearizable
	}
	started := c.calls.Go(func(context.Context) {
		defer close(k.done)
		err := c.followKeys(life, prefix, k.markCurrent, k.apply)
		stop(err)
		k.update(func() {
			k.rows = nil
			k.err = context.Cause(life)
		})
	})
	if !started {
		return nil, c.calls.CloseReason()
	}

	ctx, cancel := c.calls.WithDefaultTimeout(ctx)
	defer cancel()

	if err := k.await(ctx, func() bool { return k.changes > 0 && k.checkUsableLocked() == nil }); err != nil {
		k.Close() //nolint:errcheck // Close never fails
		if why := c.calls.CheckReachable(); why != nil && ctx.Err() != nil {
			err = fmt.Errorf("%w: %w", err, why)
		}
		return nil, fmt.Errorf("load keys with prefix %q: %w", prefix, err)
	}
	return k, nil
}

func (k *Cache) update(f func()) {
	k.mu.Lock()
	defer k.mu.Unlock()
	f()
	close(k.updated)
	k.updated = make(chan struct{})
}

func (k *Cache) apply(e KeyEvent, changed bool) bool {
	k.update(func() {
		for _, kv := range e.Put {
			k.rows[kv.Key] = kv
		}
		for _, key := range e.Deleted {
			delete(k.rows, key)
		}
		k.revision = e.Revision
		if changed {
			k.changes++
		}
	})
	return true
}

func (k *Cache) markCurrent(at time.Time) {
	k.update(func() {
		if at.After(k.currentAt) {
			k.currentAt = at
		}
	})
}

// checkUsableLocked returns an error if the cache has stopped or is too old.
func (k *Cache) checkUsableLocked() error {
	age := time.Since(k.currentAt)
	if k.err != nil || age <= maxCacheAge {
		return k.err
	}
	return &catalog.Error{Code: catalog.ErrUnavailable, Message: fmt.Sprintf(
		"the cache of prefix %q was last known to be up to date %s ago, and the limit is %s; "+
			"it recovers when it reaches a healthy node", k.prefix, age.Round(time.Millisecond), maxCacheAge)}
}

// await waits until reached returns true. It calls reached with mu held.
func (k *Cache) await(ctx context.Context, reached func() bool) error {
	for {
		k.mu.RLock()
		ok := reached()
		err := k.err
		updated := k.updated
		k.mu.RUnlock()
		if ok || err != nil {
			return err
		}

		select {
		case <-updated:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// Get returns the value of a key, or catalog.ErrKeyNotExist. The key includes the cache's prefix.
// Get returns catalog.ErrInvalidArgument for a key without that prefix.
func (k *Cache) Get(key string) ([]byte, error) {
	k.mu.RLock()
	defer k.mu.RUnlock()

	if err := k.checkUsableLocked(); err != nil {
		return nil, err
	}

	switch kv := k.rows[key]; {
	case kv != nil:
		return kv.Value, nil
	case !strings.HasPrefix(key, k.prefix):
		return nil, &catalog.Error{
			Code: catalog.ErrInvalidArgument, Message: fmt.Sprintf("key is %q, want the cache's prefix %q", key, k.prefix),
		}
	}
	return nil, &catalog.Error{Code: catalog.ErrKeyNotExist, Message: fmt.Sprintf("key %q does not exist", key)}
}

// List returns all keys in byte order, as they were at one revision.
func (k *Cache) List() ([]*catalog.KeyValue, error) {
	k.mu.RLock()
	rows := slices.Collect(maps.Values(k.rows))
	err := k.checkUsableLocked()
	k.mu.RUnlock()
	if err != nil {
		return nil, err
	}
	slices.SortFunc(rows, func(a, b *catalog.KeyValue) int { return strings.Compare(a.Key, b.Key) })
	return rows, nil
}

// Wait waits until the cache contains the write that returned the given revision. The write must
// have changed a key with the cache's prefix. Otherwise, Wait may block until such a key changes.
// A restore can discard the write, and Wait does not detect that.
func (k *Cache) Wait(ctx context.Context, rev catalog.Revision) error {
	return k.await(ctx, func() bool { return k.revision >= rev && k.checkUsableLocked() == nil })
}

// Changes yields the cache's revision immediately, and again after each change. Changes that are
// applied while the loop's body runs are combined into one notification, so a slow caller delays
// nothing and never misses the latest state. The iteration stops when ctx is done, or after it yields
// the reason why the cache stopped.
func (k *Cache) Changes(ctx context.Context) iter.Seq2[catalog.Revision, error] {
	return func(yield func(catalog.Revision, error) bool) {
		var seen uint64
		var rev catalog.Revision
		for {
			err := k.await(ctx, func() bool {
				if k.checkUsableLocked() != nil { // the caller could not read the change yet
					return false
				}
				changed := k.changes > seen
				seen = k.changes
				rev = k.revision
				return changed
			})
			if ctx.Err() != nil {
				return
			}
			more := yield(rev, err)
			if !more || err != nil {
				return
			}
		}
	}
}

// Close stops the cache and releases its memory. It is idempotent, and always returns nil.
func (k *Cache) Close() error {
	k.stop(ErrClosed)
	<-k.done
	return nil
}
