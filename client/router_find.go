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

// routerLayout is a router's layout cache. It tolerates out-of-order responses: a stale response
// never resurrects a dropped partition.
type routerLayout struct {
	current atomic.Pointer[routing.Layout]    // nil if nothing is cached; read without mu
	keys    atomic.Pointer[routing.TableKeys] // table keys from the most recent layout, kept even after eviction
	assign  *assigners                        // per-partition state, evicted along with the cached partition
	limit   int                               // maximum number of cached partitions

	mu          sync.Mutex          // protects the fields below, and serializes updates to r.current
	incarnation catalog.Incarnation // the newest incarnation seen
	drops       int                 // the number of drops at unknown revisions that have emptied the cache
	lastDrop    catalog.Revision    // the revision of the latest other drop that has emptied it
}

// cacheState is what a routerLayout knew when a request was sent.
type cacheState struct {
	layout   *routing.Layout // may be nil
	drops    int
	lastDrop catalog.Revision
}

func (r *routerLayout) snapshot() cacheState {
	r.mu.Lock()
	defer r.mu.Unlock()
	return cacheState{layout: r.current.Load(), drops: r.drops, lastDrop: r.lastDrop}
}

// add merges a response into the cached layout and returns the new layout. If the cache limit would
// be exceeded, it first evicts all cached partitions. It returns ok=false if the response is from
// an older incarnation, or may be from before a drop, in which case the lookup must be retried. The sent argument is
// from before the request.
func (r *routerLayout) add(fetched *routing.Layout, names []string, sent cacheState) (l *routing.Layout, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	known := r.current.Load()
	switch order := fetched.Incarnation().Compare(r.incarnation); {
	case order < 0:
		return fetched, false
	case order > 0:
		r.incarnation = fetched.Incarnation()
		known = nil
	}

	predatesDrop := sent.lastDrop != r.lastDrop && fetched.Revision() < r.lastDrop
	if predatesDrop || sent.drops != r.drops {
		return fetched, false
	}
	if known != nil {
		added := 0
		for _, name := range names {
			_, exists := fetched.Partition(name)
			p, cached := known.Partition(name)
			if exists && !cached {
				added++
			}

			responseIsNewer := cached && known.Table().ID == fetched.Table().ID && p.Revision < fetched.Revision()
			if !exists && responseIsNewer {
				known = known.WithoutDropped(name, p.ID)
				r.assign.Forget(p.ID)
			}
		}

		if added > 0 && known.Len()+added > r.limit {
			known = known.WithoutAll()
		}
		fetched = known.With(fetched)
	}

	r.keys.Store(fetched.Keys())
	r.current.Store(fetched)
	return fetched, true
}

// layoutFor returns the cached layout if that layout has the same table and incarnation as the
// route. Otherwise it returns nil.
func (r *routerLayout) layoutFor(sent routing.Route) *routing.Layout {
	if l := r.current.Load(); l != nil && l.Incarnation() == sent.Incarnation && l.Table().ID == sent.Table {
		return l
	}
	return nil
}

// isKeyless reports whether the route's table is cached and has no bucket key.
func (r *routerLayout) isKeyless(sent routing.Route) bool {
	l := r.layoutFor(sent)
	return l != nil && l.Keys().BucketKey() == nil
}

// latestPartition returns the cached metadata of the route's partition, or else the route's own.
func (r *routerLayout) latestPartition(sent routing.Route) *routing.LayoutPartition {
	l := r.layoutFor(sent)
	if l == nil {
		return sent.In
	}
	if p, ok := l.PartitionByID(sent.Partition); ok && p.Count == sent.Count {
		return p
	}
	return sent.In
}

// dropPartition evicts the route's partition from the cache. The caller must know that the
// partition was dropped.
func (r *routerLayout) dropPartition(sent routing.Route) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if l := r.layoutFor(sent); l != nil {
		r.assign.Forget(sent.Partition)
		r.current.Store(l.WithoutDropped(sent.Name(), sent.Partition))
	}
}

// invalidate evicts the route's partition after a server rejected the route. It keeps the partition
// if the cached bucket count already differs from the route's bucket count.
func (r *routerLayout) invalidate(sent routing.Route) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if l := r.layoutFor(sent); l != nil {
		r.assign.Forget(sent.Partition)
		if p, ok := l.PartitionByID(sent.Partition); ok && p.Count == sent.Count {
			r.current.Store(l.Without(sent.Partition))
		}
	}
}

// forgetLeader forces the router to reload the partition's leaders the next time it routes a row to
// that partition.
func (r *routerLayout) forgetLeader(sent routing.Route) {
	if sent.Partition == routing.NoPartition {
		r.forget(sent.Incarnation, sent.Table)
	} else {
		r.invalidate(sent)
	}
}

// forget evicts a table from the cache, but does not record it as dropped. Only a read from the
// cluster can confirm a drop, because tablet servers may be unaware of a restore that brought the
// table back.
func (r *routerLayout) forget(in catalog.Incarnation, id catalog.TableID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.layoutFor(routing.Route{Incarnation: in, Table: id}) != nil {
		r.current.Store(nil)
	}
}

// evict empties the cache after a drop, and rejects the responses in flight that may predate it. The revision of the
// drop is 0 if it is unknown.
func (r *routerLayout) evict(revision catalog.Revision) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if revision == 0 {
		r.drops++
	}
	r.lastDrop = max(r.lastDrop, revision)
	r.current.Store(nil)
}

// dropTable evicts a table from the cache. The caller must know that the table was dropped.
func (r *routerLayout) dropTable(id catalog.TableID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.drops++
	if l := r.current.Load(); l != nil && l.Table().ID == id {
		r.current.Store(nil)
	}
}
