package client

import (
	"context"

	"github.com/stavedb/stave/client/internal/router"
	"github.com/stavedb/stave/routing"
)

// Do routes a row and calls the send callback until the leader of the row's bucket accepts the
// request. The callback must pass r.Request() to the server at r.Addr(), and return nil or the
// server's error with its catalog.Code; see routing.ParseError. The callback runs on the caller's
// goroutine, and is only called with a route that has a leader.
//
// Do waits while the bucket has no leader, and follows leader changes. It routes the row again if
// the bucket count is stale, or if the partition or table was dropped or resharded. If the callback is blocked
// on a server that has lost leadership, Do cancels the callback's context within about a second.
// The context is also canceled when the callback returns, so the callback must read the whole
// response.
//
// # Tables without a bucket key
//
// Do sends rows in turn to the buckets that have a leader and enough in-sync replicas. It retries a
// rejected row in another bucket, unless an earlier attempt may have been executed.
//
// # Errors returned by the callback
//
// By default, Do never repeats a request that may have been executed:
//
//   - If the server rejected the request with a transient code, or the
//     connection could not be established (a *net.OpError from dialing), Do retries. If the
//     callback knows for another reason that nothing was sent, it can return
//     catalog.ErrLeaderNotAvailable.
//   - Any other error without a code is a transport error, after which the outcome is unknown. The
//     same holds for catalog.ErrNetwork, ErrRequestTimeOut, ErrNotEnoughReplicasAfterAppend, the
//     storage errors, and the gRPC statuses Unavailable, DeadlineExceeded and Canceled. Do retries
//     these only with the option ReadOnly or Idempotent. Use the first for all reads, and the second
//     for writes that may be repeated.
//   - Do returns all other errors that have a code.
//
// To report a result such as "not found", the callback should store it in a variable and return
// nil.
//
// # Ordering
//
// Concurrent calls for the same key run one at a time, in the order in which they entered Do, so a
// retry never overwrites the row of a later call. The key consists of the partition and the primary
// key, or of the partition and the bucket key if the table has no primary key. Rows without a
// complete key, as in a prefix lookup, are not ordered. The callback must not call Do for the same
// key. A request with an unknown outcome may still reach its server after a later request. In that
// case, only the server can reject it.
//
// # Errors
//
// Do returns the errors of Route and Retry, the context's error, and routing.ErrAttempts after
// RouterOptions.Attempts attempts. It returns routing.ErrSameRoute if a server rejects a route as stale that the
// cluster confirms. The client's timeout applies to each metadata lookup, but not to
// the callback or to the whole call. The error also wraps catalog.ErrOutcomeUnknown if any attempt
// had an unknown outcome.
func (r *Router) Do(
	ctx context.Context, row []routing.Value, send func(ctx context.Context, r routing.Route) error, opts ...RouteOption,
) (err error) {
	return r.inner.Do(ctx, row, send, mergeRouteOptions(opts))
}

// RowBatch is the content of one request to a tablet server.
type RowBatch struct {
	// Addr is the host:port of the server, which leads all of the buckets.
	Addr string
	// Buckets has one entry per bucket. The callback may reorder the entries, but must not remove any.
	Buckets []BucketRows
}

// BucketRows is the part of a RowBatch that belongs to one bucket.
type BucketRows struct {
	// Route is the route of all of the rows. Send Route.Request with them. It must not be modified.
	Route routing.Route
	// Rows lists indexes into the rows that were passed to DoAll. The server must store the rows in
	// this order. It must not be modified.
	Rows []int
	// Err is nil when the callback is called. The callback sets it if the bucket has failed.
	Err error
}

// DoAll is the batch form of Do, and has the same guarantees. It routes the rows, groups them by
// leader and bucket, and calls send once for each leader. Rows that were routed with different bucket
// counts are never in the same BucketRows. If a bucket fails, only its rows are retried or routed
// again, and later calls of send receive them.
//
// The callback reports the failure of one bucket in its Err field. It returns an error only if the
// whole request has failed, because that error applies to every bucket whose Err is nil. Do describes
// how the errors are handled. Calls run concurrently, after a failure even for the same leader, and all
// have returned when DoAll returns. A blocked call is canceled if its server no longer leads one of the
// buckets. Calls run on other goroutines, so the caller of DoAll cannot recover from their panics.
//
// Rows with the same key are in the same BucketRows, in their original order. DoAll sends nothing until
// all earlier calls of Do and DoAll with one of its keys have returned. The callback must not call
// them for these keys. In a table without a bucket key, the rows go to the buckets in turn. If the
// table is recreated with other keys, rows that share a key only in the new table may be reordered.
//
// DoAll returns nil if every row was accepted. Otherwise, it returns one entry per row: nil, or the
// error that Do would have returned. An invalid row does not cause the others to be rejected. However, all
// rows are routed before any is sent, and a row that is invalid or has an uncached partition needs a lookup.
// While the cluster is unreachable, such a row delays the batch until the lookup or ctx times out.
func (r *Router) DoAll(
	ctx context.Context, rows [][]routing.Value, send func(ctx context.Context, b RowBatch) error, opts ...RouteOption,
) []error {
	lend := func(ctx context.Context, addr string, buckets []router.Bucket) (map[int]error, error) {
		lent := make([]BucketRows, len(buckets)) // the callback may sort or filter its slice
		for i, b := range buckets {
			lent[i] = BucketRows{Route: b.Route, Rows: b.Rows}
		}

		err := send(ctx, RowBatch{Addr: addr, Buckets: lent})
		return outcomesByFirstRow(lent), err
	}
	return r.inner.DoAll(ctx, rows, lend, mergeRouteOptions(opts))
}

// outcomesByFirstRow returns the Err of each bucket that a callback has left in its slice.
func outcomesByFirstRow(buckets []BucketRows) map[int]error {
	outcomes := make(map[int]error, len(buckets))
	for _, b := range buckets {
		if len(b.Rows) == 0 { // slices.Delete has cleared it
			continue
		}
		if first := b.Rows[0]; outcomes[first] == nil { // filtering in place can leave a second copy
			outcomes[first] = b.Err
		}
	}
	return outcomes
}
