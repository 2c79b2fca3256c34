package client

import (
	"context"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/router"
	"github.com/stavedb/stave/routing"
)

// RouterOptions configures a Router. Zero values select the defaults.
type RouterOptions struct {
	// RoundRobin makes Route and RouteAll send each row of a table without a bucket key to the next
	// bucket, as Do always does. By default, they use the same bucket until NewBatch is called.
	RoundRobin bool
	// Partitions is the maximum number of cached partitions. When the limit is exceeded, the whole
	// cache is cleared. The default is 100,000 and the maximum is 16,777,216.
	Partitions int
	// Pending is the maximum number of partitions that are being looked up or created at one time.
	// At the limit, a row that would need another lookup is rejected with catalog.ErrBusy. The
	// default is 16,384.
	Pending int
	// Attempts is the maximum number of attempts per request in Do and Retry, including attempts
	// that find no leader. It also limits the retries of a lookup that returns stale metadata. The
	// default is 64 and the maximum is 1,000.
	//
	// The backoff grows from 10 ms to 1 s, so 64 attempts take about 45 s. That covers the failover
	// of a tablet server with a lease TTL of up to 20 s.
	Attempts int
}

// RouteOption configures one call to Router.Do, Router.DoAll, Router.Route or Router.RouteAll.
type RouteOption struct {
	create, idempotent, readOnly bool
}

// CreatePartition creates a row's partition if the partition does not exist. Without this option,
// the call fails with catalog.ErrPartitionNotExists. Use it for writes only, so that a read with a
// mistyped partition value does not create a partition.
func CreatePartition() RouteOption { return RouteOption{create: true} }

// Idempotent declares that a write may safely be executed more than once, so that Router.Do also
// retries it after a transport error. An upsert is idempotent if it is
// acceptable for a retry to overwrite a concurrent write by another process. Appends and increments
// are not idempotent, unless the server detects duplicates. Route and RouteAll ignore this option.
//
// A write that may have been executed before a reshard is not repeated after it, because the bucket that could
// detect the duplicate no longer exists. Its outcome is unknown.
func Idempotent() RouteOption { return RouteOption{idempotent: true} }

// ReadOnly declares that a request changes nothing, so that Router.Do retries it after any transport error, also
// across a reshard. Route and RouteAll ignore this option.
func ReadOnly() RouteOption { return RouteOption{idempotent: true, readOnly: true} }

func mergeRouteOptions(opts []RouteOption) (all router.RowOptions) {
	for _, o := range opts {
		all.Create = all.Create || o.create
		all.Idempotent = all.Idempotent || o.idempotent
		all.ReadOnly = all.ReadOnly || o.readOnly
	}
	return all
}

// Router maps the rows of one table to their partition, bucket and bucket leader. It caches
// partition metadata, so routing to a cached partition needs no I/O. A router tracks the table by
// path: if the table is dropped and recreated, it routes to the new table.
//
// Use Do to send one row, and DoAll to send many. Writers that accumulate their own batches use the
// lower-level methods Route, RouteAll and Retry, and must:
//
//   - Send Route.Request with the rows.
//   - Pass every failure to Retry.
//   - Reroute the rows after catalog.ErrStaleMetadata or catalog.ErrPartitionNotExists.
//   - Use routing.KeyOrder, so that a retry does not overwrite a newer row.
//
// A Router is safe for concurrent use.
type Router struct {
	client *Client
	inner  *router.Router
}

// OpenRouter reads a table's metadata and returns a router for it. It returns
// catalog.ErrTableNotExist if the table does not exist, and catalog.ErrTableImporting if it is
// being imported. Closing the client also closes the router.
func (c *Client) OpenRouter(ctx context.Context, table string) (*Router, error) {
	return c.OpenRouterWith(ctx, table, RouterOptions{})
}

// OpenRouterWith is like OpenRouter, but takes options. The error lists every invalid option.
func (c *Client) OpenRouterWith(ctx context.Context, table string, o RouterOptions) (*Router, error) {
	inner, err := router.New(routerCluster{c}, table, router.Options(o), c.lookups)
	if err != nil {
		return nil, err
	}

	r := &Router{client: c, inner: inner}
	c.routers.add(r)
	if _, err := r.Layout(ctx); err != nil {
		_ = r.Close()
		return nil, err
	}
	return r, nil
}

// Close fails blocked calls with ErrClosed and waits for in-flight lookups. The context of a blocked
// callback is canceled within about a second. Routes that were already returned remain valid.
// Close is idempotent.
func (r *Router) Close() error {
	r.client.routers.remove(r)
	r.inner.Close()
	return nil
}

// Layout returns the table's cached layout, loading it if necessary. The layout only contains the
// partitions that the router has used. Layout returns the same errors as OpenRouter.
func (r *Router) Layout(ctx context.Context) (*routing.Layout, error) {
	return r.inner.Layout(ctx)
}

// EnsurePartition creates a partition if it does not exist, and returns a layout that contains it.
// The empty name refers to the whole of an unpartitioned table. It always queries the cluster,
// because the cached partition may have been dropped. If the table no longer has the given ID,
// EnsurePartition creates nothing and returns catalog.ErrTableNotExist. It can also return the
// errors of Route.
func (r *Router) EnsurePartition(ctx context.Context, table catalog.TableID, name string) (*routing.Layout, error) {
	return r.inner.EnsurePartition(ctx, table, name)
}

// Route returns the route for a row. If the partition is cached, Route performs no I/O and does not
// allocate. Otherwise it blocks while it looks up the partition, and creates the partition if
// CreatePartition is set. The partition ID and bucket count always come from the same layout.
// Concurrent callers share at most one lookup and one creation per partition, and a failure for one
// partition does not affect the others.
//
// The row must have one value per column, in column order, and is not retained. It may omit columns
// that were added after the table was created, or include new columns that the router does not know
// yet.
//
// Before it rejects a row, Route checks whether the table was recreated with other keys. While
// invalid rows arrive continuously, it checks only every 100 ms.
//
// Route returns:
//
//   - The errors of routing.Layout.Route for an invalid row.
//   - catalog.ErrTableNotExist or catalog.ErrPartitionNotExists.
//   - The cluster's error if it rejects the creation of a partition, such as
//     catalog.ErrPartitionMaxNum.
//   - catalog.ErrStaleMetadata if the partition's bucket count cannot be determined.
//   - catalog.ErrBusy if RouterOptions.Pending is exceeded.
//   - A *CallError if the cluster did not respond, ctx is done or the router was closed.
func (r *Router) Route(ctx context.Context, row []routing.Value, opts ...RouteOption) (route routing.Route, err error) {
	if l := r.inner.Cached(); l != nil && l.RouteShort(&route, row, nil) {
		return route, nil
	}
	return r.inner.Route(ctx, row, mergeRouteOptions(opts))
}

// RouteAll routes a batch of rows. It looks up uncached partitions concurrently, and creates them
// if CreatePartition is set. All rows of a partition are routed with the same layout. The error
// slice is nil if every row was routed. Otherwise, it has one entry per row, which is nil if that
// row was routed. Like Route, RouteAll checks the table before it rejects rows, but once per batch.
func (r *Router) RouteAll(
	ctx context.Context, rows [][]routing.Value, opts ...RouteOption,
) (routes []routing.Route, errs []error) {
	return r.inner.RouteAll(ctx, rows, mergeRouteOptions(opts))
}

// NewBatch tells the router that the caller's batch for a route is full. The router then switches
// to another bucket of the route's partition, if there is one. NewBatch has no effect with
// RouterOptions.RoundRobin, or on a table that has a bucket key.
func (r *Router) NewBatch(full routing.Route) {
	r.inner.NewBatch(full)
}

// IsPast reports whether a row's partition covers a time period, such as a day, that ended before
// the given time. Periods are defined by the table's auto-partitioning time unit, format and time
// zone. IsPast returns false if the partition value is not a valid time. It returns
// catalog.ErrTableNotPartitioned for an unpartitioned table, and can also return the errors of
// Route.
func (r *Router) IsPast(ctx context.Context, row []routing.Value, now time.Time) (bool, error) {
	return r.inner.IsPast(ctx, row, now)
}

// Historical returns the route for looking up a row whose partition has expired and been dropped.
// The table's historical partition serves lookups for all such partitions. Call Historical if Route
// fails with catalog.ErrPartitionNotExists and IsPast returns true. Send the route's Request and
// Past with the lookup, so that the server can validate them with tablet.Server.CheckHistorical.
// Pass rejections to Retry as usual.
//
// The row's bucket depends on the dropped partition's bucket count. Historical reads that count on
// every call, because the partition name may have been reused. In addition to the errors of Route,
// it returns:
//
//   - catalog.ErrPartitionNotExists if the table has no historical partition, which means that the
//     row does not exist.
//   - catalog.ErrPartitionAlreadyExists if the partition was recreated. Use Route instead.
//   - routing.ErrPastCount if the dropped partition's count was not recorded.
func (r *Router) Historical(ctx context.Context, row []routing.Value) (routing.HistoricalRoute, error) {
	return r.inner.Historical(ctx, row)
}

// Retry handles the failure of a request that was sent with the given route, according to the rules
// in docs/reference/routing.md. The attempt argument is the number of attempts so far, starting at 1. The cause
// must wrap a catalog.Code, or the request is not retried. If the server did not respond, wrap
// catalog.ErrNetwork so that the router looks for a new leader.
//
// If the request may be resent, Retry applies any backoff and returns a route with the same bucket
// and bucket count, and with the current leader.
//
// Otherwise the request has failed. Retry evicts any stale metadata, so that the next call to Route
// reloads it, and returns:
//
//   - The cause itself, if the request must not be retried, as with catalog.ErrStaleMetadata.
//   - A *routing.StaleError if the partition's bucket count differs from the route's, regardless of
//     the cause.
//   - catalog.ErrPartitionNotExists or catalog.ErrTableNotExist if the partition or table was
//     dropped.
//   - An error that wraps routing.ErrAttempts and the cause after RouterOptions.Attempts attempts.
//   - The error from refreshing the metadata.
func (r *Router) Retry(ctx context.Context, sent routing.Route, attempt int, cause error) (routing.Route, error) {
	return r.inner.Retry(ctx, sent, attempt, cause)
}
