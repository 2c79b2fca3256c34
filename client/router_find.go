package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/knob"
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
	failed  atomic.Pointer[CallError] // error of the last RPC, or nil if that RPC got a response

	mu      sync.Mutex
	pending map[lookupKey]*lookup // lookups in flight
	count   int                   // number of unfinished lookups
}

func newFinder(r *Router) *finder {
	f := &finder{router: r, pending: map[lookupKey]*lookup{}}
	f.ctx, f.end = context.WithCancel(r.client.pool.ctx)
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
			t := newTrace(f.describe(key))
			if failed := f.failed.Load(); failed != nil {
				t.Attempts = failed.Attempts
				t.Addresses = failed.Addresses
				t.AddressErrors = failed.AddressErrors
				t.Last = failed.Last
			} else {
				t.Last = f.router.client.pool.checkReachable()
			}
			return nil, t.fail(f.router.client.stopReason(ctx))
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
		started := f.router.client.spawn(func(context.Context) {
			defer f.jobs.Done()
			f.run(q)
		})
		if !started {
			f.jobs.Done()
			return nil, f.closedError(key)
		}
	}

	f.count++
	f.router.client.metrics.lookups.WithLabelValues("miss").Inc()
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
	t := newTrace(f.describe(key))
	return t.fail(f.router.client.closeReason())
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

// Limits per RPC. They usually keep the request and the response below the maximum message size.
var (
	maxNamesPerRead   = knob.New("client.maxNamesPerRead", 1024, 1)
	maxSpecsPerCreate = knob.New("client.maxSpecsPerCreate", 256, 1)
)

// find reads the partition or table for a key. If key.create is set, the same call creates the
// partition if it is missing.
func (f *finder) find(q *lookup) (*routing.Layout, error) {
	key := q.key
	for range f.router.options.Attempts {
		a, rejection, err := f.fetch(q)
		if err != nil {
			return nil, err
		}
		if !a.current {
			continue
		}

		tableReplaced := key.table.Set && key.table.V != a.layout.Table().ID
		_, exists := a.layout.Partition(key.name)
		switch {
		case key.name == "" || tableReplaced || exists:
			return a.layout, nil
		case !key.create || !a.layout.Table().Partitioned():
			return nil, &catalog.Error{
				Code:    catalog.ErrPartitionNotExists,
				Message: fmt.Sprintf("partition '%s' of table %s does not exist", key.name, f.router.path),
			}
		case q.waiting.Load() == 0:
			return nil, context.DeadlineExceeded // a caller that joins now starts another lookup
		case rejection != nil:
			return nil, rejection
		}
	}

	return nil, &catalog.Error{
		Code: catalog.ErrUnavailable,
		Message: fmt.Sprintf(
			"%s was dropped or replaced %d times while it was looked up",
			f.describe(key),
			f.router.options.Attempts,
		),
	}
}

// fetch returns a layout for a lookup. If the creation of its partition fails, fetch reads the
// partition instead, because a partition that exists is usable even if the cluster rejects writes.
// The rejection is nil if it is worth trying the creation again.
func (f *finder) fetch(q *lookup) (_ readResult, rejection, err error) {
	if q.key.create && q.key.name != "" {
		a, err := f.creates.do(q)
		switch {
		case err == nil && a.includes(q):
			return a.readResult, nil, nil
		case err == nil, isAnyOf(err, catalog.ErrTableNotExist, catalog.ErrOutcomeUnknown):
			// The read shows what has happened.
		default:
			rejection = err
		}
	}

	a, err := f.reads.do(q.key.name)
	return a, rejection, err
}

// newRPCContext returns the context for one RPC. Its timeout is slightly shorter than the client's default
// timeout, so that waiting callers get the RPC's error instead of a bare timeout.
func (f *finder) newRPCContext() (context.Context, context.CancelFunc) {
	return context.WithTimeout(f.ctx, f.router.client.cfg.timeout-f.router.client.cfg.timeout/8)
}

// recordError saves an RPC's error, so that it can be reported to callers that time out before
// their own lookup finishes.
func (f *finder) recordError(err error) {
	failed, _ := errors.AsType[*CallError](err)
	f.failed.Store(failed)
}

// readResult is the result of finder.read.
type readResult struct {
	layout  *routing.Layout // the cached layout, updated with the response
	current bool            // false if the response was stale
}

// read fetches the table record and the named partitions from the cluster. An empty name requests
// only the table record, which every response includes.
func (f *finder) read(names []string) (readResult, error) {
	ctx, cancel := f.newRPCContext()
	defer cancel()

	names = slices.DeleteFunc(slices.Clone(names), func(name string) bool { return name == "" })
	f.router.client.metrics.lookups.WithLabelValues("read").Inc()
	known := f.router.layout.snapshot()
	got, meta, err := f.router.client.readLayout(ctx, f.router.path, names)
	f.recordError(err)
	if err != nil {
		if errors.Is(err, catalog.ErrTableNotExist) && known.layout != nil {
			f.router.layout.dropTable(known.layout.Table().ID)
		}
		return readResult{}, err
	}
	return f.addResponse(known, names, got, meta)
}

// addResponse merges a response into the cache. The known state is from before the request.
func (f *finder) addResponse(known cacheState, names []string, got tableLayout, meta Meta) (readResult, error) {
	fetched, err := routing.NewLayout(meta.Incarnation, meta.Revision, got.Table, got.Partitions, got.Servers)
	if err != nil {
		return readResult{}, err
	}

	// A partition that is recorded as dropped exists again after an undrop, or if a tablet server that missed a restore has
	// reported the drop.
	wronglyDropped := func(name string) bool {
		p, exists := fetched.Partition(name)
		return exists && known.layout.Dropped(name, p.ID)
	}
	if known.layout != nil && slices.ContainsFunc(names, wronglyDropped) {
		f.router.layout.forget(fetched.Incarnation(), fetched.Table().ID)
	}

	l, current := f.router.layout.add(fetched, names, known)

	// The cache rejects a partition that was read before its last eviction. The partition may still
	// exist, so it must be read again.
	wasRejected := func(name string) bool {
		_, exists := fetched.Partition(name)
		_, cached := l.Partition(name)
		return exists && !cached
	}
	return readResult{l, current && !slices.ContainsFunc(names, wasRejected)}, nil
}

// createResult is the result of finder.create.
type createResult struct {
	readResult
	requested []*lookup
}

func (c createResult) includes(q *lookup) bool { return slices.Contains(c.requested, q) }

// create fetches the partitions of lookups, and creates the missing ones. It skips lookups that have
// no callers left, and lookups for another table with the path.
func (f *finder) create(lookups []*lookup) (createResult, error) {
	ctx, cancel := f.newRPCContext()
	defer cancel()

	table := lookups[len(lookups)-1].key.table.V // the latest lookup has the most recent layout
	var out createResult
	var names []string
	for _, q := range lookups {
		if q.key.table.V == table && q.waiting.Load() > 0 {
			out.requested = append(out.requested, q)
			names = append(names, q.key.name)
		}
	}
	if len(names) == 0 {
		return out, nil
	}

	f.router.client.metrics.lookups.WithLabelValues("read").Inc()
	known := f.router.layout.snapshot()
	res, err := pb.NewCatalogClient(f.router.client).EnsureLayout(ctx, &pb.EnsureLayoutRequest{
		Table: f.router.path, TableId: new(uint64(table)), Names: names, CompactSchemas: true,
	})
	f.recordError(err)
	if err != nil {
		return createResult{}, err
	}

	got, meta, err := layoutFromProto(res)
	if err != nil {
		return createResult{}, err
	}
	out.readResult, err = f.addResponse(known, names, got, meta)
	return out, err
}
