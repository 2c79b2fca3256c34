package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/autopartition"
	"github.com/stavedb/stave/routing"
)

// Limits of a router.
const (
	maxRouterPartitions = 1 << 24
	maxRouterAttempts   = 1000
)

// RouterOptions configure a router. Zero values mean the default.
type RouterOptions struct {
	// Assign spreads the rows of a table without bucket key; default routing.Sticky.
	Assign routing.AssignMode
	// Partitions limits the partitions that are cached. Beyond the limit, the router drops all of
	// them and looks them up again. Default 100,000, at most 16,777,216.
	Partitions int
	// Pending limits the partitions that are being looked up or created. Rows of other unknown
	// partitions are refused with catalog.ErrBusy meanwhile. Default 16,384.
	Pending int
	// Attempts limits the attempts of one request in Do and Retry, including those that find no
	// leader, and the repetitions of a lookup whose response is outdated. Default 64, at most 1,000.
	// Pauses between attempts grow from 10 ms to 1 s, so 64 attempts take about 45 s. That covers the
	// failover of a tablet server with a lease TTL of up to 20 s.
	Attempts int
}

func (o RouterOptions) withDefaults() RouterOptions {
	o.Partitions = cmp.Or(o.Partitions, 100_000)
	o.Pending = cmp.Or(o.Pending, 16_384)
	o.Attempts = cmp.Or(o.Attempts, 64)
	return o
}

func (o RouterOptions) validate() error {
	var errs []error
	check := func(field string, v, limit int) {
		if v < 1 || v > limit {
			errs = append(errs, fmt.Errorf("%s is %d, want 1 to %d", field, v, limit))
		}
	}
	check("partitions", o.Partitions, maxRouterPartitions)
	check("pending", o.Pending, maxRouterPartitions)
	check("attempts", o.Attempts, maxRouterAttempts)
	if o.Assign > routing.RoundRobin {
		errs = append(errs, fmt.Errorf("assign is %d, want %d (sticky) or %d (round robin)", o.Assign, routing.Sticky, routing.RoundRobin))
	}
	return errors.Join(errs...)
}

// RouteOption changes one call of Router.Do, Route or RouteAll.
type RouteOption struct{ create, idempotent bool }

// CreatePartition creates the partition of a row if it does not exist. Without this option, the call
// fails with catalog.ErrPartitionNotExists. Use it for writes only, so that a read of a mistyped
// partition creates nothing.
func CreatePartition() RouteOption { return RouteOption{create: true} }

// Idempotent declares that a request may be executed more than once, so that Router.Do also retries it
// after a transport error. Reads are idempotent. So is a write that replaces a row, if it is acceptable
// that a repetition overwrites a concurrent write of another process. Appends and increments are not,
// unless the server detects duplicates. Route and RouteAll ignore this option.
func Idempotent() RouteOption { return RouteOption{idempotent: true} }

func mergeRouteOptions(opts []RouteOption) (all RouteOption) {
	for _, o := range opts {
		all.create = all.create || o.create
		all.idempotent = all.idempotent || o.idempotent
	}
	return all
}

// Router maps the rows of one table to the partition, the bucket, which depends on that partition's
// own count, and its leader. Routes of cached partitions cost no I/O. The router follows the
// table's path: if the table is dropped and created again, it returns the routes of the new table.
//
// Use Do to send one row. Route, RouteAll and Retry are its parts, for writers that send batches.
// Such a writer sends Route.Request with the rows, passes every failure to Retry, routes the rows
// again after catalog.ErrStaleMetadata and catalog.ErrPartitionNotExists, and uses routing.KeyOrder so
// that a retry does not overwrite a newer row.
//
// A Router is safe for concurrent use.
type Router struct {
	c       *Client
	path    string
	o       RouterOptions
	scratch sync.Pool // of *routing.Scratch
	layout  routerLayout
	find    *finder
	order   routing.KeyOrder // of the calls of Do
}

// OpenRouter reads a table and returns a router of its rows. Errors: catalog.ErrTableNotExist,
// catalog.ErrTableImporting, those of routing.NewTableKeys, and those of a read. Closing the client
// also closes the router.
func (c *Client) OpenRouter(ctx context.Context, table string) (*Router, error) {
	return c.OpenRouterWith(ctx, table, RouterOptions{})
}

// OpenRouterWith is like OpenRouter, with options. Its error names every invalid option.
func (c *Client) OpenRouterWith(ctx context.Context, table string, o RouterOptions) (*Router, error) {
	o = o.withDefaults()
	if err := o.validate(); err != nil {
		return nil, fmt.Errorf("router of %s: %w", table, err)
	}
	r := &Router{c: c, path: table, o: o, scratch: sync.Pool{New: func() any { return &routing.Scratch{} }}}
	r.layout.assign, r.layout.limit = routing.NewAssigners(o.Assign, rand.Uint64()), o.Partitions
	r.find = newFinder(r)
	if _, err := r.Layout(ctx); err != nil {
		_ = r.Close()
		return nil, err
	}
	return r, nil
}

// Close ends blocked calls with ErrClosed and waits for lookups in flight. Earlier routes stay
// valid. Close may be called again.
func (r *Router) Close() error {
	r.find.close()
	r.layout.current.Store(nil) // later calls are refused
	return nil
}

// Layout returns the cached layout of the table. It reads the table's row if nothing is cached. The
// layout has only the partitions that were routed to. Errors are those of OpenRouter.
func (r *Router) Layout(ctx context.Context) (*routing.Layout, error) {
	if l := r.layout.current.Load(); l != nil {
		return l, nil
	}
	ctx, cancel := r.c.withDefaultTimeout(ctx)
	defer cancel()
	return r.find.get(ctx, lookupKey{}, false)
}

// Route returns the route of a row. A cached partition costs no I/O and no allocation. Otherwise
// the call blocks until one layout has the partition's id and count, and the bucket is computed
// with that layout; with CreatePartition a missing partition is created first. However many
// callers wait, at most one lookup and one creation are in flight per partition.
//
// row has one value per column, in order; it is not kept. It may lack columns that were added to the
// table later, or have columns that the router has not learned of. Errors: those of the row, as from
// routing.Layout.Route; catalog.ErrPartitionNotExists and catalog.ErrTableNotExist; the refusal of
// a creation, such as catalog.ErrPartitionMaxNum; catalog.ErrStaleMetadata for a partition whose
// count cannot be known; catalog.ErrBusy beyond RouterOptions.Pending; a *CallError if the cluster
// did not answer, ctx ended or the router was closed. If one partition is refused, rows of other
// partitions are still routed.
func (r *Router) Route(ctx context.Context, row []routing.Value, opts ...RouteOption) (route routing.Route, err error) {
	l := r.layout.current.Load()
	if l == nil {
		return r.resolve(ctx, row, opts)
	}
	if l.RouteShort(&route, row) {
		return route, nil
	}
	return r.routeIn(ctx, l, row, opts)
}

// routeIn routes with the cached layout. If a partition is missing there, it looks the partition
// up.
func (r *Router) routeIn(ctx context.Context, l *routing.Layout, row []routing.Value, opts []RouteOption) (routing.Route, error) {
	s := r.scratch.Get().(*routing.Scratch)
	out, err := l.RouteAny(row, s, r.layout.assign)
	r.scratch.Put(s)
	if err != nil && lookupHelps(err) {
		return r.resolve(ctx, row, opts)
	}
	return out, err
}

// lookupHelps reports whether a lookup may resolve the error.
func lookupHelps(err error) bool {
	return errors.Is(err, catalog.ErrPartitionNotExists) || errors.Is(err, catalog.ErrStaleMetadata)
}

// resolve looks the partition of a row up and routes with the layout found.
func (r *Router) resolve(ctx context.Context, row []routing.Value, opts []RouteOption) (routing.Route, error) {
	ctx, cancel := r.c.withDefaultTimeout(ctx)
	defer cancel()
	l, err := r.Layout(ctx)
	if err != nil {
		return routing.Route{}, err
	}
	var s routing.Scratch
	for range r.o.Attempts {
		out, err := l.RouteAny(row, &s, r.layout.assign)
		if err == nil || !lookupHelps(err) {
			return out, err
		}
		name, nerr := partitionOf(l, row)
		if nerr != nil {
			return routing.Route{}, nerr
		}
		table := l.Table()
		if l, nerr = r.find.get(ctx, lookupKey{name, mergeRouteOptions(opts).create, catalog.Some(table.ID)}, false); nerr != nil {
			return routing.Route{}, nerr
		}
		if errors.Is(err, catalog.ErrStaleMetadata) && l.Table().ID == table.ID { // the partition was read again, so this answer is final
			return l.RouteAny(row, &s, r.layout.assign)
		}
	}
	return routing.Route{}, &catalog.Error{
		Code: catalog.ErrUnavailable, Message: fmt.Sprintf("the layout of table %s changed %d times while a row was routed", r.path, r.o.Attempts),
	}
}

// partitionOf returns the partition name of a row; empty for a table without
// partitions.
func partitionOf(l *routing.Layout, row []routing.Value) (string, error) {
	n := l.Keys().Partition()
	if n == nil {
		return "", nil
	}
	name, err := n.Append(nil, row)
	return string(name), err
}

// RouteAll routes many rows. Unknown partitions are looked up, and with CreatePartition created, at
// the same time. errs is nil if every row has a route. Otherwise it has one entry per row, nil for a
// row that has a route. The rows of one partition are routed with one layout.
func (r *Router) RouteAll(ctx context.Context, rows [][]routing.Value, opts ...RouteOption) (routes []routing.Route, errs []error) {
	ctx, cancel := r.c.withDefaultTimeout(ctx)
	defer cancel()
	routes, errs = make([]routing.Route, len(rows)), make([]error, len(rows))
	l, err := r.Layout(ctx)
	if err != nil {
		for i := range errs {
			errs[i] = err
		}
		return routes, errs
	}
	unknown, table := map[string][]int{}, l.Table().ID
	var names []string // in order of first use
	var s routing.Scratch
	for i, row := range rows {
		var missing *routing.UnknownPartitionError
		if routes[i], err = l.RouteAny(row, &s, r.layout.assign); errors.As(err, &missing) {
			if unknown[missing.Name] == nil {
				names = append(names, missing.Name)
			}
			unknown[missing.Name] = append(unknown[missing.Name], i)
		} else if err != nil {
			routes[i], errs[i] = r.Route(ctx, row, opts...)
		}
	}
	for chunk := range slices.Chunk(names, max(r.o.Pending/2, 1)) { // leave room for other callers
		var wg sync.WaitGroup
		for _, name := range chunk {
			wg.Go(func() {
				var s routing.Scratch
				l, err := r.find.get(ctx, lookupKey{name, mergeRouteOptions(opts).create, catalog.Some(table)}, false)
				for _, i := range unknown[name] {
					switch {
					case err != nil:
						errs[i] = err
					case l.Table().ID != table: // a new table, in which the row may have another partition
						routes[i], errs[i] = r.Route(ctx, rows[i], opts...)
					default:
						routes[i], errs[i] = l.RouteAny(rows[i], &s, r.layout.assign)
					}
				}
			})
		}
		wg.Wait()
	}
	if !slices.ContainsFunc(errs, func(err error) bool { return err != nil }) {
		errs = nil
	}
	return routes, errs
}

// NewBatch reports that a batch of rows without bucket key is full. A sticky router then uses
// another bucket of that partition, if there is one.
func (r *Router) NewBatch(full routing.Route) {
	if full.In != nil {
		r.layout.assign.NewBatch(full.In, full.Bucket)
	}
}

// IsPast reports whether the partition of a row belongs to a period before the one that contains now,
// by the time unit, format and zone of the table's automatic partitions. It returns false for a
// partition value that is not a time. Errors: catalog.ErrTableNotPartitioned, and those of Route.
func (r *Router) IsPast(ctx context.Context, row []routing.Value, now time.Time) (bool, error) {
	l, err := r.Layout(ctx)
	if err != nil {
		return false, err
	}
	s, err := autopartition.NewStrategy(l.Table())
	if err != nil {
		return false, err
	}
	name, err := partitionOf(l, row)
	if err != nil {
		return false, err
	}
	return s.IsPast(strings.Split(name, "$")[s.KeyIndex], catalog.Millis(now.UnixMilli())), nil
}

// Historical returns the route of a lookup whose partition was dropped because of its age: the same
// key in the historical partition, which holds the rows of all such partitions. Call it after Route
// has refused the row with catalog.ErrPartitionNotExists, if IsPast returns true. Send Request and
// Past with the lookup: the server checks them with tablet.Server.CheckHistorical. A rejection goes
// to Retry like any other.
//
// The row's bucket depends on the count that the dropped partition had, which is read each time,
// because its name may have been used again. Errors: catalog.ErrPartitionNotExists if the table has
// no historical partition, so that the row does not exist; catalog.ErrPartitionAlreadyExists if the
// partition exists again, so that Route has the route; routing.ErrPastCount if the count was not
// kept; those of Route.
func (r *Router) Historical(ctx context.Context, row []routing.Value) (routing.HistoricalRoute, error) {
	ctx, cancel := r.c.withDefaultTimeout(ctx)
	defer cancel()
	l, err := r.Layout(ctx)
	if err != nil {
		return routing.HistoricalRoute{}, err
	}
	name, err := partitionOf(l, row)
	if err != nil {
		return routing.HistoricalRoute{}, err
	}
	if name == catalog.HistoricalPartition { // the historical partition has no other to continue in
		return routing.HistoricalRoute{}, &routing.UnknownPartitionError{Table: r.path, Name: name}
	}
	if _, known := l.Partition(catalog.HistoricalPartition); !known {
		if l, err = r.find.get(ctx, lookupKey{name: catalog.HistoricalPartition}, false); err != nil {
			return routing.HistoricalRoute{}, err
		}
	}
	count, err := r.pastCount(ctx, name)
	if err != nil {
		return routing.HistoricalRoute{}, err
	}
	var s routing.Scratch
	return l.Historical(row, count, &s)
}

func (r *Router) pastCount(ctx context.Context, partition string) (int32, error) {
	got, _, err := r.c.Layout(ctx, r.path, []string{partition})
	switch {
	case err != nil:
		return 0, err
	case len(got.Partitions) > 0:
		return 0, &catalog.Error{Code: catalog.ErrPartitionAlreadyExists, Message: "partition '" + partition + "' of table " + r.path + " exists"}
	case len(got.Past) > 0:
		return routing.PastCount(got.Table, partition, got.Past[0].Buckets)
	}
	return routing.PastCount(got.Table, partition, 0)
}
