package router

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// Router implements client.Router, which documents its methods. It is safe for concurrent use.
type Router struct {
	cluster Cluster
	lookups *prometheus.CounterVec
	path    string
	options Options
	scratch sync.Pool // contains *routing.Scratch values
	layout  routerLayout
	finder  *finder
	order   routing.KeyOrder // orders concurrent calls of Do and DoAll for the same key
	futile  refreshBudget
}

// New returns a router for the table with the given path. It reads nothing yet, and must be closed. The label of
// the counter tells misses from reads.
func New(c Cluster, path string, o Options, lookups *prometheus.CounterVec) (*Router, error) {
	o = o.WithDefaults()
	if err := o.Validate(); err != nil {
		return nil, fmt.Errorf("router of %s: %w", path, err)
	}

	r := &Router{cluster: c, lookups: lookups, path: path, options: o}
	r.scratch.New = func() any { return &routing.Scratch{} }
	r.finder = newFinder(r)
	r.layout.assign = newAssigners(o.RoundRobin, rand.Uint64(), r.finder.refreshInBackground)
	r.layout.limit = o.Partitions
	return r, nil
}

// EvictIfIn empties the cache after a drop at the given revision, which is 0 if it is unknown. The name is that of the
// database or the table from which rows were dropped.
func (r *Router) EvictIfIn(name string, revision catalog.Revision) {
	if r.path == name || strings.HasPrefix(r.path, name+".") {
		r.layout.evict(revision)
	}
}

// Close implements client.Router.Close.
func (r *Router) Close() {
	r.finder.close()
	r.layout.current.Store(nil) // later calls are rejected
}

// Layout implements client.Router.Layout.
func (r *Router) Layout(ctx context.Context) (*routing.Layout, error) {
	if l := r.layout.current.Load(); l != nil {
		return l, nil
	}
	ctx, cancel := r.cluster.WithDefaultTimeout(ctx)
	defer cancel()
	return r.finder.get(ctx, lookupKey{}, anyLookup)
}

// EnsurePartition implements client.Router.EnsurePartition.
func (r *Router) EnsurePartition(ctx context.Context, table catalog.TableID, name string) (*routing.Layout, error) {
	if strings.Contains(name, "=") { // the cluster would create the partition under another name
		return nil, &catalog.Error{
			Code:    catalog.ErrPartitionSpecInvalid,
			Message: fmt.Sprintf("partition name '%s' contains '='; pass only the values, joined by '$'", name),
		}
	}

	ctx, cancel := r.cluster.WithDefaultTimeout(ctx)
	defer cancel()
	l, err := r.finder.get(ctx, lookupKey{name: name, create: true, table: catalog.Some(table)}, laterLookup)
	if err != nil {
		return nil, err
	}
	if l.Table().ID != table {
		return nil, &catalog.Error{
			Code:    catalog.ErrTableNotExist,
			Message: fmt.Sprintf("table %s with ID %d was dropped and recreated with ID %d", r.path, table, l.Table().ID),
		}
	}
	return l, nil
}

// Cached returns the cached layout, or nil.
func (r *Router) Cached() *routing.Layout { return r.layout.current.Load() }

// Route implements client.Router.Route, which first tries routing.Layout.RouteShort with the cached layout.
func (r *Router) Route(ctx context.Context, row []routing.Value, o RowOptions) (routing.Route, error) {
	return withCurrentKeys(ctx, r, func(l *routing.Layout) (routing.Route, error) { return r.routeIn(ctx, l, row, o) })
}

// routeIn routes a row using layout l. It falls back to a lookup if the layout does not contain the
// row's partition.
func (r *Router) routeIn(
	ctx context.Context, l *routing.Layout, row []routing.Value, o RowOptions,
) (routing.Route, error) {
	out, err := r.routeCached(l, row, o)
	if err != nil && lookupHelps(err) {
		return r.resolve(ctx, l, row, o)
	}
	return out, err
}

// routeCached routes a row using only layout l.
func (r *Router) routeCached(l *routing.Layout, row []routing.Value, o RowOptions) (routing.Route, error) {
	s := r.scratch.Get().(*routing.Scratch)
	defer r.scratch.Put(s)
	return r.routeWith(l, row, s, o)
}

// routeWith is like routeCached, but uses the caller's buffers.
func (r *Router) routeWith(
	l *routing.Layout, row []routing.Value, s *routing.Scratch, o RowOptions,
) (routing.Route, error) {
	if o.roundRobin {
		return l.RouteAny(row, s, r.layout.assign.Next)
	}
	return l.RouteAny(row, s, r.layout.assign.Bucket)
}

// lookupHelps reports whether a lookup may resolve the error.
func lookupHelps(err error) bool {
	return errors.Is(err, catalog.ErrPartitionNotExists) || errors.Is(err, catalog.ErrStaleMetadata)
}

// resolve looks up a row's partition, which l lacks, and routes the row using the resulting layout.
func (r *Router) resolve(
	ctx context.Context, l *routing.Layout, row []routing.Value, o RowOptions,
) (routing.Route, error) {
	ctx, cancel := r.cluster.WithDefaultTimeout(ctx)
	defer cancel()

	for range r.options.Attempts {
		route, routeErr := r.routeCached(l, row, o)
		if !lookupHelps(routeErr) {
			return route, routeErr
		}

		name, err := partitionOf(l, row)
		if err != nil {
			return routing.Route{}, err
		}

		table := l.Table()
		key := lookupKey{name: name, create: o.Create, table: catalog.Some(table.ID)}
		l, err = r.finder.get(ctx, key, cachedOrAny)
		if err != nil {
			return routing.Route{}, err
		}

		// The partition was just refreshed, so this result is final.
		if errors.Is(routeErr, catalog.ErrStaleMetadata) && l.Table().ID == table.ID {
			return r.routeCached(l, row, o)
		}
	}

	return routing.Route{}, r.unstableLayoutError()
}

func (r *Router) unstableLayoutError() error {
	return &catalog.Error{
		Code:    catalog.ErrUnavailable,
		Message: fmt.Sprintf("the layout of table %s changed %d times while a row was routed", r.path, r.options.Attempts),
	}
}

// partitionOf returns a row's partition name, or "" for an unpartitioned table.
func partitionOf(l *routing.Layout, row []routing.Value) (string, error) {
	name, err := l.Keys().AppendPartition(nil, row)
	return string(name), err
}

// RouteAll implements client.Router.RouteAll.
func (r *Router) RouteAll(
	ctx context.Context, rows [][]routing.Value, o RowOptions,
) (routes []routing.Route, errs []error) {
	ctx, cancel := r.cluster.WithDefaultTimeout(ctx)
	defer cancel()

	l, err := r.Layout(ctx)
	if err != nil {
		return make([]routing.Route, len(rows)), slices.Repeat([]error{err}, len(rows))
	}

	routes, errs = r.routeAllIn(ctx, l, rows, o)
	isInvalidRow := func(err error) bool { return errors.Is(err, routing.ErrRow) }
	if !slices.ContainsFunc(errs, isInvalidRow) {
		return routes, errs
	}

	replacement, err := r.findReplacement(ctx, l)
	if err != nil {
		for i := range errs {
			if isInvalidRow(errs[i]) { // the row may be valid
				errs[i] = err
			}
		}
		return routes, errs
	}
	if replacement == nil {
		return routes, errs
	}
	return r.routeAllIn(ctx, replacement, rows, o)
}

// routeAllIn routes rows using layout l, and looks up the partitions that l lacks. If a lookup finds
// that the table was replaced, it routes all rows again, because any of them may now share a key.
func (r *Router) routeAllIn(
	ctx context.Context, l *routing.Layout, rows [][]routing.Value, o RowOptions,
) ([]routing.Route, []error) {
	batch := routedRows{rows: rows, routes: make([]routing.Route, len(rows)), errs: make([]error, len(rows))}
	for range r.options.Attempts {
		replacement := r.routeInTable(ctx, l, batch, o)
		if replacement != nil {
			l = replacement
			continue
		}

		if !slices.ContainsFunc(batch.errs, func(err error) bool { return err != nil }) {
			return batch.routes, nil
		}
		return batch.routes, batch.errs
	}

	return make([]routing.Route, len(rows)), slices.Repeat([]error{r.unstableLayoutError()}, len(rows))
}

// routedRows holds the route or the error of each row.
type routedRows struct {
	rows   [][]routing.Value
	routes []routing.Route
	errs   []error
}

// routeInTable routes a batch in the table of l, and returns nil. If a lookup finds that the table was
// replaced, routeInTable returns the new layout instead, and the results in batch are incomplete.
func (r *Router) routeInTable(ctx context.Context, l *routing.Layout, batch routedRows, o RowOptions) *routing.Layout {
	unknown := map[string][]int{}
	var names []string // in order of first use
	var s routing.Scratch
	for i, row := range batch.rows {
		batch.routes[i], batch.errs[i] = r.routeWith(l, row, &s, o)
		if batch.errs[i] == nil || !lookupHelps(batch.errs[i]) {
			continue
		}

		name, err := partitionOf(l, row)
		if err != nil {
			batch.errs[i] = err
			continue
		}
		if unknown[name] == nil {
			names = append(names, name)
		}
		unknown[name] = append(unknown[name], i)
	}

	var replacement atomic.Pointer[routing.Layout]
	routePartition := func(name string) {
		var s routing.Scratch
		key := lookupKey{name: name, create: o.Create, table: catalog.Some(l.Table().ID)}
		found, err := r.finder.get(ctx, key, cachedOrAny)
		if err == nil && found.Table().ID != l.Table().ID {
			replacement.Store(found)
			return
		}

		for _, i := range unknown[name] {
			batch.errs[i] = err
			if err == nil {
				batch.routes[i], batch.errs[i] = r.routeWith(found, batch.rows[i], &s, o)
			}
		}
	}

	for chunk := range slices.Chunk(names, r.lookupsPerCall()) {
		var wg sync.WaitGroup
		for _, name := range chunk {
			wg.Go(func() { routePartition(name) })
		}
		wg.Wait()
	}
	return replacement.Load()
}

// lookupsPerCall returns how many lookups one batch may wait for at one time. It is only half of
// Options.Pending, to leave room for other callers.
func (r *Router) lookupsPerCall() int { return max(r.options.Pending/2, 1) }

// NewBatch implements client.Router.NewBatch.
func (r *Router) NewBatch(full routing.Route) {
	if full.In != nil {
		r.layout.assign.NewBatch(full.In, full.Bucket)
	}
}
