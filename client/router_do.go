package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/status"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/routing"
)

// leaderCheckInterval is how often Do checks the leader of a bucket while the send callback is
// blocked.
const leaderCheckInterval = time.Second

// errLeaderChanged is the cancellation cause for the send callback's context after a leader change.
var errLeaderChanged = errors.New("the server no longer leads the bucket")

// Do routes a row and calls the send callback until the leader of the row's bucket accepts the
// request. The callback must pass r.Request() to the server at r.Addr(), and return nil or the
// server's error with its catalog.Code; see routing.ParseError. The callback runs on the caller's
// goroutine, and is only called with a route that has a leader.
//
// Do waits while the bucket has no leader, and follows leader changes. It routes the row again if
// the bucket count is stale, or if the partition or table was dropped. If the callback is blocked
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
//     these only with the Idempotent option. Use that option for all reads, and for writes that may
//     be repeated.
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
// RouterOptions.Attempts attempts. The client's timeout applies to each metadata lookup, but not to
// the callback or to the whole call. The error also wraps catalog.ErrOutcomeUnknown if any attempt
// had an unknown outcome.
func (r *Router) Do(
	ctx context.Context, row []routing.Value, send func(ctx context.Context, r routing.Route) error, opts ...RouteOption,
) error {
	key, err := r.orderKey(ctx, row)
	if err != nil {
		return err
	}
	if key != "" {
		turn := r.order.Enter(key)
		defer turn.Leave()
		if err := turn.Wait(ctx); err != nil {
			return fmt.Errorf("wait for earlier calls with the same key: %w", err)
		}
	}

	o := mergeRouteOptions(opts)
	o.roundRobin = true
	unknown, err := r.deliver(ctx, row, send, o)
	if err != nil && unknown && !errors.Is(err, catalog.ErrOutcomeUnknown) {
		return fmt.Errorf("%w: %w", catalog.ErrOutcomeUnknown, err)
	}
	return err
}

// orderKey returns the key by which Do orders a row, or "" if the row has no such key. If no layout
// is cached, orderKey uses the table's last known key columns. It waits for a lookup only if those
// reject the row, because calls that wait for a lookup resume in arbitrary order.
func (r *Router) orderKey(ctx context.Context, row []routing.Value) (string, error) {
	if key, err := encodeOrderKey(r.layout.keys.Load(), row); err == nil {
		return key, nil
	}

	key, err := withCurrentKeys(ctx, r, func(l *routing.Layout) (string, error) {
		key, err := encodeOrderKey(l.Keys(), row)
		if isNullKey(l.Table(), row, err) { // a prefix lookup has no complete key, so it is not ordered
			return "", nil
		}
		return key, err
	})
	if errors.Is(err, routing.ErrRow) { // routing needs fewer columns, so it may still accept the row
		return "", nil
	}
	return key, err
}

// isNullKey reports whether err rejects a key column for which the row has no value.
func isNullKey(t *catalog.Table, row []routing.Value, err error) bool {
	rejected, ok := errors.AsType[*routing.ColumnError](err)
	if !ok {
		return false
	}
	i := slices.IndexFunc(t.Schema().Columns, func(c catalog.Column) bool { return c.Name == rejected.Column })
	return i >= 0 && i < len(row) && row[i].IsNull()
}

func encodeOrderKey(keys *routing.TableKeys, row []routing.Value) (string, error) {
	encoder := keys.PrimaryKey()
	if encoder == nil {
		encoder = keys.BucketKey()
	}
	if encoder == nil {
		return "", nil
	}

	key, err := keys.AppendPartition(make([]byte, 0, 64), row)
	if err != nil {
		return "", err
	}

	key, err = encoder.Append(append(key, 0), row)
	return string(key), err
}

// deliver is the retry loop of Do. It returns unknown=true if any failed attempt may have been
// executed.
func (r *Router) deliver(
	ctx context.Context, row []routing.Value, send func(context.Context, routing.Route) error, o RouteOption,
) (unknown bool, err error) {
	route, err := r.Route(ctx, row, o)
	if err != nil {
		return false, err
	}

	for attempt := 1; ; attempt++ {
		if ctx.Err() != nil {
			return unknown, context.Cause(ctx)
		}
		if r.finder.ctx.Err() != nil {
			return unknown, r.finder.closedError(lookupKey{name: route.Name()})
		}

		failure := r.sendOnce(ctx, route, send)
		if failure == nil {
			return unknown, nil
		}

		maybeExecuted, cause := classifySendError(failure)
		if maybeExecuted {
			unknown = true
			mayRepeat := o.idempotent && ctx.Err() == nil
			if !mayRepeat {
				r.layout.forgetLeader(route) // otherwise every later call would go to the same failed server
				return unknown, failure
			}
		}

		if errors.Is(cause, catalog.ErrNotEnoughReplicas) && r.layout.isKeyless(route) {
			r.finder.refreshInBackground(route.Name()) // so that later rows avoid the bucket
		}

		next, err := r.nextRoute(ctx, row, route, attempt, cause, o)
		if err != nil {
			return unknown, err
		}
		route = r.reassign(route, next, unknown)
	}
}

// reassign returns the next route with the bucket in which to retry a row. It only affects rows
// without a bucket key.
func (r *Router) reassign(failed, next routing.Route, maybeExecuted bool) routing.Route {
	if !hasSameBuckets(failed, next) {
		return next
	}

	if maybeExecuted { // a server can only detect a duplicate in the same bucket
		next.Bucket = failed.Bucket
	} else if r.layout.isKeyless(next) {
		next.In = r.layout.latestPartition(next)
		next.Bucket = r.layout.assign.Other(next.In, failed.Bucket)
	}
	return next
}

// nextRoute returns the route to use for the next attempt after an attempt has failed.
func (r *Router) nextRoute(
	ctx context.Context, row []routing.Value, sent routing.Route, attempt int, cause error, o RouteOption,
) (routing.Route, error) {
	next, err := r.Retry(ctx, sent, attempt, cause)
	code := api.CodeOf(err)
	if action := react(code); !action.DropPartition && !action.DropTable {
		return next, err
	}
	if attempt >= r.options.Attempts {
		return routing.Route{}, fmt.Errorf("%w: %s after %d attempts: %w", routing.ErrAttempts,
			sent.TableBucket(), attempt, err)
	}

	next, routeErr := r.Route(ctx, row, o)
	if routeErr != nil {
		return routing.Route{}, routeErr
	}
	if same := checkReroute(sent, next); same != nil {
		if code == catalog.ErrStaleMetadata { // a partition's bucket count never changes, so waiting does not help
			return routing.Route{}, fmt.Errorf("%w: %w", same, err)
		}
		// The server reported that the table or partition was dropped, but a restore has brought it
		// back.
		if platform.Sleep(ctx, backoff(attempt, maxRetryPause)) != nil {
			return routing.Route{}, fmt.Errorf("%w: %w", r.client.stopReason(ctx), err)
		}
	}
	return next, nil
}

// classifySendError reports whether a request that failed with err may have been executed. It also
// returns err, wrapped with the error code that Retry needs.
func classifySendError(err error) (maybeExecuted bool, cause error) {
	code, ok := errors.AsType[catalog.Code](err)
	if !ok {
		if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "dial" {
			return false, fmt.Errorf("%w: %w", catalog.ErrNetwork, err)
		}
		st, ok := status.FromError(err)
		if !ok {
			return true, fmt.Errorf("%w: %w", catalog.ErrNetwork, err)
		}
		err = api.ErrorFromStatus(st)
		code = api.CodeOf(err)
	}

	switch code {
	case catalog.ErrRequestTimeOut, catalog.ErrOutcomeUnknown:
		return true, fmt.Errorf("%w: %w", catalog.ErrNetwork, err) // makes Retry look for another leader
	case catalog.ErrNetwork, catalog.ErrNotEnoughReplicasAfterAppend, catalog.ErrStorage, catalog.ErrLogStorage,
		catalog.ErrKVStorage:
		return true, err
	default:
		return false, err
	}
}

// sendOnce calls the send callback if the route has a leader, and cancels the callback if the
// leader changes. Without cancellation, a request to a partitioned server would hang forever. A
// fixed timeout would not work, because it would also fail slow requests to a healthy server.
func (r *Router) sendOnce(
	ctx context.Context, route routing.Route, send func(context.Context, routing.Route) error,
) error {
	leader, ok := route.Leader()
	if !ok {
		return &catalog.Error{Code: catalog.ErrLeaderNotAvailable, Message: route.TableBucket().String() + " has no leader"}
	}

	ctx, cancel := context.WithCancelCause(ctx)
	var watching sync.WaitGroup
	watching.Add(1)
	timer := time.AfterFunc(leaderCheckInterval, func() {
		defer watching.Done()
		for r.mayLead(ctx, route, leader) {
			if platform.Sleep(ctx, leaderCheckInterval) != nil {
				return
			}
		}
		cancel(errLeaderChanged)
	})
	defer func() {
		cancel(nil)
		if !timer.Stop() {
			watching.Wait()
		}
	}()
	return send(ctx, route)
}

// mayLead reports whether the route's server may still lead the route's bucket. It returns false if
// the cluster reports that the bucket was dropped, has no leader, or has a different leader or
// leader address.
func (r *Router) mayLead(ctx context.Context, route routing.Route, was routing.Leader) bool {
	l, err := r.finder.get(ctx, lookupKey{name: route.Name()}, laterLookup)
	if err != nil {
		return !errors.Is(err, catalog.ErrPartitionNotExists) && !errors.Is(err, catalog.ErrTableNotExist)
	}
	p, ok := l.PartitionByID(route.Partition)
	if !ok || l.Table().ID != route.Table {
		return false
	}
	now, ok := p.Leader(route.Bucket)
	return ok && now.Server == was.Server && now.Addr() == was.Addr()
}
