package router

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// lookupKey identifies a partition lookup. If name is empty, the lookup reads only the table
// record. Lookups that create the partition have a different key from plain lookups, so that a
// plain lookup never waits for a creation.
type lookupKey struct {
	name   string
	create bool
	// table holds the ID of the table that the partition name was computed for, and is optional
	// without create. If that table has been replaced, the lookup returns the new table's layout and creates
	// nothing.
	table catalog.Opt[catalog.TableID]
}

// lookup is the state of one lookup, shared by all callers with the same key. Its layout and error
// are valid once the done channel is closed.
type lookup struct {
	key    lookupKey
	done   chan struct{}
	layout *routing.Layout
	err    error
	next   *lookup // the lookup to start when this one finishes; protected by finder.mu
	// waiting counts the callers. Without any, the lookup creates no partition.
	waiting atomic.Int32
}

// finder looks up and creates partitions for a router. There is at most one lookup in flight per
// key, and lookups for different partitions are coalesced into shared RPCs.
type finder struct {
	router  *Router
	ctx     context.Context // canceled when the router or the client is closed
	end     context.CancelFunc
	jobs    sync.WaitGroup
	reads   *coalescer[string, readResult]
	creates *coalescer[*lookup, createResult]
	failed  atomic.Pointer[error] // the result of the latest RPC; never nil

	mu      sync.Mutex
	pending map[lookupKey]*lookup // lookups in flight
	count   int                   // number of unfinished lookups
}

func newFinder(r *Router) *finder {
	f := &finder{router: r, pending: map[lookupKey]*lookup{}}
	f.ctx, f.end = context.WithCancel(r.cluster.Life())
	f.recordError(nil)
	f.reads = newCoalescer(maxNamesPerRead.Get(), f.read)
	f.creates = newCoalescer(maxSpecsPerCreate.Get(), f.create)
	return f
}

func (f *finder) close() {
	f.mu.Lock() // prevents new lookups from starting
	f.end()
	f.mu.Unlock()
	f.jobs.Wait()
}

// freshness says which lookups a caller may share.
type freshness uint8

const (
	// anyLookup accepts a lookup that is already in flight.
	anyLookup freshness = iota
	// cachedOrAny also accepts the cached partition. A lookup may have added it since the caller
	// loaded its layout.
	cachedOrAny
	// laterLookup accepts only a lookup that starts after the call.
	laterLookup
)

// get looks up the partition or table for key, and returns the resulting layout.
func (f *finder) get(ctx context.Context, key lookupKey, fresh freshness) (*routing.Layout, error) {
	for {
		q, err := f.startOrJoin(key, fresh)
		if err != nil {
			return nil, err
		}

		select {
		case <-q.done:
		case <-ctx.Done():
			q.waiting.Add(-1)
			return nil, f.router.cluster.TimeoutError(ctx, f.describe(key), *f.failed.Load())
		case <-f.ctx.Done():
			return nil, f.closedError(key)
		}

		if errors.Is(q.err, context.DeadlineExceeded) && ctx.Err() == nil {
			continue // the shared lookup timed out, but this caller still has time
		}
		return q.layout, q.err
	}
}

// refreshInBackground starts a lookup of a partition, and does not wait for it.
func (f *finder) refreshInBackground(partition string) {
	_, _ = f.startOrJoin(lookupKey{name: partition}, anyLookup) // after a failure, the cached partition is still usable
}

// startOrJoin starts a lookup, or joins the in-flight lookup for the same key. For laterLookup, it
// instead joins the lookup that is queued behind the in-flight lookup. The in-flight lookup could
// return a state that is older than what the caller has already seen.
func (f *finder) startOrJoin(key lookupKey, fresh freshness) (*lookup, error) {
	f.mu.Lock()
	defer f.mu.Unlock()

	current := f.pending[key]
	q := current
	if fresh == laterLookup && q != nil {
		q = q.next
	}

	cached := f.router.layout.current.Load()
	switch {
	case f.ctx.Err() != nil:
		return nil, f.closedError(key)
	case fresh == cachedOrAny && canRouteTo(cached, key.name):
		q = &lookup{key: key, done: make(chan struct{}), layout: cached}
		close(q.done)
		return q, nil
	case q != nil:
		q.waiting.Add(1)
		return q, nil
	case f.count >= f.router.options.Pending:
		return nil, &catalog.Error{
			Code: catalog.ErrBusy, Limit: uint64(f.router.options.Pending), Size: uint64(f.count),
			Message: fmt.Sprintf("%d partitions of table %s are being looked up", f.count, f.router.path),
		}
	}

	q = &lookup{key: key, done: make(chan struct{})}
	q.waiting.Add(1)
	if current != nil {
		current.next = q
	} else {
		f.pending[key] = q
		f.jobs.Add(1)
		started := f.router.cluster.Go(func() {
			defer f.jobs.Done()
			f.run(q)
		})
		if !started {
			f.jobs.Done()
			return nil, f.closedError(key)
		}
	}

	f.count++
	f.router.lookups.WithLabelValues("miss").Inc()
	return q, nil
}

// canRouteTo reports whether l, which may be nil, has a partition and its bucket count.
func canRouteTo(l *routing.Layout, partition string) bool {
	if l == nil {
		return false
	}
	p, ok := l.Partition(partition)
	return ok && p.Err == nil
}

func (f *finder) closedError(key lookupKey) error {
	return f.router.cluster.ClosedError(f.describe(key))
}

func (f *finder) describe(key lookupKey) string {
	if key.name == "" {
		return "layout of " + f.router.path
	}
	return "partition '" + key.name + "' of " + f.router.path
}

// run executes a lookup, and then any lookups that were queued behind it.
func (f *finder) run(q *lookup) {
	for q != nil {
		q.layout, q.err = f.find(q)
		f.mu.Lock()
		close(q.done)
		f.count--
		if q.next != nil {
			f.pending[q.key] = q.next
		} else {
			delete(f.pending, q.key)
		}
		q = q.next
		f.mu.Unlock()
	}
}
