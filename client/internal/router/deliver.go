package router

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"

	"google.golang.org/grpc/status"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/backoff"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/routing"
)

// delivery sends and retries the rows of one call to Do or DoAll.
//
// Its unit of work is a bucket. Each is accepted, fails, is retried, or is split by routing its rows
// again. All rows of a key are routed with one layout, so they always stay together and in order.
type delivery struct {
	router *Router
	rows   [][]routing.Value
	send   SendFunc
	option RowOptions
	// retrySlots limits the buckets that prepare a retry at one time, because each can need a lookup.
	retrySlots chan struct{}

	mu   sync.Mutex
	errs []error // by row; nil until a row has failed
}

func (r *Router) newDelivery(
	rows [][]routing.Value, send SendFunc, o RowOptions,
) *delivery {
	return &delivery{router: r, rows: rows, send: send, option: o, retrySlots: make(chan struct{}, r.lookupsPerCall())}
}

// fail records the final error of the rows of b.
func (d *delivery) fail(b Bucket, err error) {
	if b.maybeExecuted && !errors.Is(err, catalog.ErrOutcomeUnknown) {
		err = fmt.Errorf("%w: %w", catalog.ErrOutcomeUnknown, err)
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	for _, i := range b.Rows {
		if d.errs == nil {
			d.errs = make([]error, len(d.rows))
		}
		d.errs[i] = err
	}
}

// remainingRows returns the indexes of the rows that have not failed. It must precede deliver.
func (d *delivery) remainingRows() []int {
	indexes := make([]int, 0, len(d.rows))
	for i := range d.rows {
		if d.errs == nil || d.errs[i] == nil {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

// enter takes the call's turn for the given keys, and takes ownership of them.
func (d *delivery) enter(keys []uint64) *routing.Turn {
	turn := &routing.Turn{}
	d.router.order.EnterHashes(turn, keys)
	return turn
}

// enterWithLookup takes the call's turn if its keys are not known yet. An invalid row causes a lookup.
// The valid rows enter before it, or a later call could overtake them.
func (d *delivery) enterWithLookup(ctx context.Context) *routing.Turn {
	known, allValid := d.knownKeys()
	if allValid {
		return d.enter(known)
	}

	turn := d.enter(slices.Clone(known))
	keys := d.orderKeys(ctx)
	if slices.Equal(keys, known) {
		return turn
	}

	// The table was recreated with other keys.
	turn.Leave()
	return d.enter(keys)
}

// knownKeys returns the keys of the rows that are valid for the table's last known key columns.
func (d *delivery) knownKeys() (keys []uint64, allValid bool) {
	columns := d.router.layout.keys.Load()
	keys = make([]uint64, 0, len(d.rows))
	allValid = true
	var s routing.Scratch
	for _, row := range d.rows {
		key, err := columns.HashRow(row, &s)
		if err != nil {
			allValid = false
		} else if key != 0 {
			keys = append(keys, key)
		}
	}
	return keys, allValid
}

// orderKeys returns the keys of the rows that have one. A row fails if its key cannot be determined.
func (d *delivery) orderKeys(ctx context.Context) []uint64 {
	// Every invalid row can cause a lookup, so they share one timeout.
	ctx, cancel := d.router.cluster.WithDefaultTimeout(ctx)
	defer cancel()

	keys := make([]uint64, 0, len(d.rows))
	for i, row := range d.rows {
		key, err := d.router.orderKey(ctx, row)
		if err != nil {
			d.fail(Bucket{Rows: []int{i}}, err)
		} else if key != 0 {
			keys = append(keys, key)
		}
	}
	return keys
}

// route routes the rows of b, and returns them by bucket. Rows without a route fail. If adjust is
// not nil, it can change or reject each route.
func (d *delivery) route(
	ctx context.Context, b Bucket, adjust func(routing.Route) (routing.Route, error),
) []Bucket {
	rows := make([][]routing.Value, len(b.Rows))
	for at, i := range b.Rows {
		rows[at] = d.rows[i]
	}

	routes, errs := d.router.RouteAll(ctx, rows, d.option)
	groups := newBucketGroups(len(rows))
	for at, i := range b.Rows {
		var err error
		if errs != nil {
			err = errs[at]
		}
		if err == nil && adjust != nil {
			routes[at], err = adjust(routes[at])
		}

		if err == nil {
			groups.add(i, &routes[at])
		} else {
			d.fail(Bucket{Rows: []int{i}, maybeExecuted: b.maybeExecuted}, err)
		}
	}

	buckets := groups.list()
	for i := range buckets {
		buckets[i].attempts = b.attempts
		buckets[i].maybeExecuted = b.maybeExecuted
	}
	return buckets
}

// leaderBatch is the buckets that one server leads.
type leaderBatch struct {
	addr    string
	buckets []Bucket
}

// deliver returns when each bucket has been accepted or has failed. A slow leader does not delay the
// retries for the others.
func (d *delivery) deliver(ctx context.Context, buckets []Bucket) {
	var batches []leaderBatch
	batchAt := map[string]int{}
	for _, b := range buckets {
		addr := b.Route.Addr()
		at, ok := batchAt[addr]
		if !ok {
			at = len(batches)
			batchAt[addr] = at
			batches = append(batches, leaderBatch{addr: addr})
		}
		batches[at].buckets = append(batches[at].buckets, b)
	}

	concurrently(len(batches), func(i int) {
		failed := d.attempt(ctx, batches[i])
		retries := make([][]Bucket, len(failed))
		concurrently(len(failed), func(i int) { retries[i] = d.prepareRetry(ctx, failed[i]) })
		d.deliver(ctx, mergeBuckets(slices.Concat(retries...)))
	})
}

// mergeBuckets combines the entries for the same bucket. Failed buckets are rerouted one by one, and their rows
// can meet in a new bucket, but many protocols have only one list of rows per bucket in a request.
func mergeBuckets(buckets []Bucket) (merged []Bucket) {
	mergedAt := map[routing.BatchKey]int{}
	for _, b := range buckets {
		at, seen := mergedAt[b.Route.BatchKey()]
		if !seen {
			mergedAt[b.Route.BatchKey()] = len(merged)
			b.Rows = slices.Clip(b.Rows) // an append must not overwrite a shared array
			merged = append(merged, b)
			continue
		}

		m := &merged[at]
		m.Rows = append(m.Rows, b.Rows...)
		m.attempts = max(m.attempts, b.attempts)
		m.maybeExecuted = m.maybeExecuted || b.maybeExecuted
	}
	return merged
}

// concurrently calls f for each number from 0 to n-1. The first call runs on the caller's goroutine.
func concurrently(n int, f func(i int)) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for i := 1; i < n; i++ {
		wg.Go(func() { f(i) })
	}
	if n > 0 {
		f(0)
	}
}

// attempt sends a batch once, and returns the buckets that failed, each with its error.
func (d *delivery) attempt(ctx context.Context, batch leaderBatch) (failed []Bucket) {
	var routes []routing.Route
	var sendable []Bucket
	for _, b := range batch.buckets {
		if err := d.router.checkOpen(ctx, &b.Route); err != nil {
			d.fail(b, err)
			continue
		}

		b.attempts++
		b.err = checkHasLeader(&b.Route)
		if b.err != nil {
			failed = append(failed, b)
			continue
		}
		routes = append(routes, b.Route)
		sendable = append(sendable, b)
	}
	if len(sendable) == 0 {
		return failed
	}

	var outcomes map[int]error
	var attempt attemptContext
	requestErr := attempt.run(ctx, d.router, routes, func(ctx context.Context) (err error) {
		outcomes, err = d.send(ctx, batch.addr, sendable)
		return err
	})

	for _, b := range sendable {
		err, reported := outcomes[b.Rows[0]]
		b.err = cmp.Or(err, requestErr)
		if !reported {
			d.fail(b, errBucketRemoved)
		} else if b.err != nil {
			failed = append(failed, b)
		}
	}
	return failed
}

var errBucketRemoved = &catalog.Error{
	Code:    catalog.ErrOutcomeUnknown,
	Message: "the callback removed the row's bucket from RowBatch.Buckets; leave it there, and set its Err",
}

// checkOpen returns an error if ctx is done or the router is closed.
func (r *Router) checkOpen(ctx context.Context, route *routing.Route) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if r.finder.ctx.Err() != nil {
		return r.finder.closedError(lookupKey{name: route.Name()})
	}
	return nil
}

func checkHasLeader(route *routing.Route) error {
	if _, ok := route.Leader(); ok {
		return nil
	}
	return &catalog.Error{Code: catalog.ErrLeaderNotAvailable, Message: route.TableBucket().String() + " has no leader"}
}

// prepareRetry handles b.err, and waits for the backoff. It returns the rows to send again.
func (d *delivery) prepareRetry(ctx context.Context, b Bucket) []Bucket {
	d.retrySlots <- struct{}{}
	defer func() { <-d.retrySlots }()

	r := d.router
	failure := b.err
	b.err = nil
	maybeExecuted, cause := ClassifySendError(failure)
	if maybeExecuted {
		b.maybeExecuted = true
		mayRepeat := d.option.Idempotent && ctx.Err() == nil
		if !mayRepeat {
			r.layout.forgetLeader(b.Route) // otherwise every later call would go to the same failed server
			d.fail(b, r.explainCancellation(failure))
			return nil
		}
	}

	if errors.Is(cause, catalog.ErrNotEnoughReplicas) && r.layout.isKeyless(b.Route) {
		r.finder.refreshInBackground(b.Route.Name()) // so that later rows avoid the bucket
	}

	next, err := r.Retry(ctx, b.Route, b.attempts, cause)
	switch action := React(api.CodeOf(err)); {
	case err == nil:
		b.Route = r.reassign(b.Route, next, b.maybeExecuted)
		return []Bucket{b}
	case !action.DropPartition && !action.DropTable:
		d.fail(b, err)
	case b.attempts >= r.options.Attempts:
		d.fail(b, fmt.Errorf("%w: %s after %s: %w", routing.ErrAttempts, b.Route.TableBucket(),
			plural.Count(b.attempts, "attempt"), err))
	default:
		return d.reroute(ctx, b, err)
	}
	return nil
}

// explainCancellation adds ErrClosed to the error of a callback that Close has interrupted.
func (r *Router) explainCancellation(err error) error {
	if r.finder.ctx.Err() == nil || errors.Is(err, r.cluster.ErrClosed()) {
		return err
	}
	return fmt.Errorf("%w: %w", err, r.cluster.ErrClosed())
}

// reroute routes the rows of b again, because their route was rejected as stale or dropped.
func (d *delivery) reroute(ctx context.Context, b Bucket, rejection error) []Bucket {
	r := d.router
	backOff := sync.OnceValue(func() error { return platform.Sleep(ctx, backoff.Delay(b.attempts, MaxRetryPause)) })
	return d.route(ctx, b, func(next routing.Route) (routing.Route, error) {
		mayHaveBeenCopied := b.maybeExecuted && !d.option.ReadOnly && wasResharded(b.Route, next)
		if mayHaveBeenCopied {
			return routing.Route{}, errReshardedMeanwhile
		}

		same := checkReroute(b.Route, next)
		if same == nil {
			return next, nil
		}
		if api.CodeOf(rejection) == catalog.ErrStaleMetadata { // a partition's count never changes, so waiting does not help
			return routing.Route{}, fmt.Errorf("%w: %w", same, rejection)
		}

		// The server reported that the table or partition was dropped, but a restore has brought it back.
		if backOff() != nil {
			return routing.Route{}, fmt.Errorf("%w: %w", r.cluster.StopReason(ctx), rejection)
		}
		return r.reassign(b.Route, next, b.maybeExecuted), nil
	})
}

var errReshardedMeanwhile = &catalog.Error{
	Code: catalog.ErrOutcomeUnknown, Message: "the write may have been executed before its bucket was resharded",
}

// wasResharded reports whether a row's next route leads to a successor that did not exist for its previous route.
func wasResharded(previous, next routing.Route) bool {
	return next.In.Origin != nil && !hasSameBuckets(previous, next)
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

// ClassifySendError reports whether a request that failed with err may have been executed. It also
// returns err, wrapped with the error code that Retry needs.
func ClassifySendError(err error) (maybeExecuted bool, cause error) {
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

// bucketGroups groups rows by bucket, and keeps their order within each bucket.
type bucketGroups struct {
	groupAt map[bucketInLayout]int32
	buckets []Bucket // without their rows
	sizes   []int
	rows    []groupedRow
}

// bucketInLayout identifies a bucket together with the count with which a row was routed to it.
type bucketInLayout struct {
	partition *routing.LayoutPartition
	bucket    int
}

type groupedRow struct{ row, group int32 }

func newBucketGroups(rows int) *bucketGroups {
	return &bucketGroups{groupAt: map[bucketInLayout]int32{}, rows: make([]groupedRow, 0, rows)}
}

func (g *bucketGroups) add(row int, route *routing.Route) {
	key := bucketInLayout{partition: route.In, bucket: int(route.Bucket)}
	group, ok := g.groupAt[key]
	if !ok {
		group = int32(len(g.buckets))
		g.groupAt[key] = group
		g.buckets = append(g.buckets, Bucket{Route: *route})
		g.sizes = append(g.sizes, 0)
	}
	g.sizes[group]++
	g.rows = append(g.rows, groupedRow{row: int32(row), group: group})
}

// list returns the buckets in the order of their first rows. Their rows share one array.
func (g *bucketGroups) list() []Bucket {
	free := make([]int, len(g.rows))
	for i, size := range g.sizes {
		g.buckets[i].Rows = free[:0:size]
		free = free[size:]
	}
	for _, r := range g.rows {
		b := &g.buckets[r.group]
		b.Rows = append(b.Rows, int(r.row))
	}
	return g.buckets
}
