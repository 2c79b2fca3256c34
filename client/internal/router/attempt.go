package router

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/routing"
)

// leaderCheckInterval is how often the leaders of a request's buckets are checked while the send
// callback is blocked.
const leaderCheckInterval = time.Second

// errLeaderChanged is the cancellation cause for the send callback's context after a leader change.
var errLeaderChanged = errors.New("the server no longer leads the bucket")

// attemptContext is the context of one call of a send callback. It is canceled if the server no longer
// leads one of the buckets, because a request to a partitioned server would hang forever. A fixed
// timeout would not work, because it would also fail slow requests to a healthy server.
//
// A cancelable context and a timer cost several times as much as routing a row, and a callback that
// only writes to memory needs neither. They are therefore created when the context is first used.
type attemptContext struct {
	parent context.Context
	router *Router
	routes []routing.Route
	watch  atomic.Pointer[leaderWatch] // nil until the first use
}

// attemptEnded is the watch of an attempt whose callback returned without using the context.
var attemptEnded = &leaderWatch{}

// run calls send with a, and then cancels a. All routes must have a leader.
func (a *attemptContext) run(
	ctx context.Context, r *Router, routes []routing.Route, send func(context.Context) error,
) error {
	a.parent = ctx
	a.router = r
	a.routes = routes
	defer a.end()
	return send(a)
}

func (a *attemptContext) end() {
	if !a.watch.CompareAndSwap(nil, attemptEnded) {
		a.watch.Load().stop()
	}
}

// current returns the context that a stands for.
func (a *attemptContext) current() context.Context {
	if a.watch.Load() == nil {
		w := a.router.watchLeaders(a.parent, a.routes)
		if !a.watch.CompareAndSwap(nil, w) {
			w.stop()
		}
	}

	if w := a.watch.Load(); w != attemptEnded {
		return w.ctx
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(a.parent))
	cancel()
	return ctx
}

func (a *attemptContext) Deadline() (time.Time, bool) { return a.parent.Deadline() }

func (a *attemptContext) Done() <-chan struct{} { return a.current().Done() }

func (a *attemptContext) Err() error { return a.current().Err() }

func (a *attemptContext) Value(key any) any { return a.current().Value(key) }

// leaderWatch cancels its context when a server no longer leads a bucket.
type leaderWatch struct {
	ctx      context.Context
	cancel   context.CancelCauseFunc
	timer    *time.Timer
	checking sync.WaitGroup
}

func (r *Router) watchLeaders(ctx context.Context, routes []routing.Route) *leaderWatch {
	w := &leaderWatch{}
	w.ctx, w.cancel = context.WithCancelCause(ctx)
	w.checking.Add(1)
	w.timer = time.AfterFunc(leaderCheckInterval, func() {
		defer w.checking.Done()
		for r.mayLeadAll(w.ctx, routes) {
			if r.finder.ctx.Err() != nil { // a closed router would never learn of a new leader
				w.cancel(r.cluster.ErrClosed())
				return
			}
			if platform.Sleep(w.ctx, leaderCheckInterval) != nil {
				return
			}
		}
		w.cancel(errLeaderChanged)
	})
	return w
}

// stop cancels the context, and waits for a running check. It must be called once.
func (w *leaderWatch) stop() {
	w.cancel(nil)
	if !w.timer.Stop() {
		w.checking.Wait()
	}
}

// mayLeadAll reports whether the leader in each route may still lead the route's bucket. It returns
// false if the cluster reports that a bucket was dropped, has no leader, or has a different leader or
// leader address.
func (r *Router) mayLeadAll(ctx context.Context, routes []routing.Route) bool {
	byPartition := map[string][]routing.Route{}
	for _, route := range routes {
		byPartition[route.Name()] = append(byPartition[route.Name()], route)
	}

	// Concurrent lookups share their RPCs, so that many partitions do not take many round trips.
	var changed atomic.Bool
	for chunk := range slices.Chunk(slices.Collect(maps.Values(byPartition)), r.lookupsPerCall()) {
		concurrently(len(chunk), func(i int) {
			if !r.mayLeadInPartition(ctx, chunk[i]) {
				changed.Store(true)
			}
		})
		if changed.Load() {
			return false
		}
	}
	return true
}

// mayLeadInPartition is like mayLeadAll, for one or more routes with the same partition name.
func (r *Router) mayLeadInPartition(ctx context.Context, routes []routing.Route) bool {
	l, err := r.finder.get(ctx, lookupKey{name: routes[0].Name()}, laterLookup)
	if err != nil {
		return !errors.Is(err, catalog.ErrPartitionNotExists) && !errors.Is(err, catalog.ErrTableNotExist)
	}

	for _, route := range routes {
		if !hasSameLeader(l, route) {
			return false
		}
	}
	return true
}

func hasSameLeader(l *routing.Layout, route routing.Route) bool {
	p, ok := l.PartitionByID(route.Partition)
	if !ok || l.Table().ID != route.Table {
		return false
	}
	was, _ := route.Leader()
	now, ok := p.Leader(route.Bucket)
	return ok && now.Server == was.Server && now.Addr() == was.Addr()
}
