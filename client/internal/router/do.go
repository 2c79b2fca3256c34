package router

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// Do implements client.Router.Do.
func (r *Router) Do(
	ctx context.Context, row []routing.Value, send func(ctx context.Context, r routing.Route) error, o RowOptions,
) (err error) {
	call := &rowCall{}
	route := &call.routes[0]
	l := r.layout.current.Load()
	routed := l != nil && l.RouteShort(route, row, &call.keys[0])
	if !routed {
		call.keys[0], err = r.orderKey(ctx, row)
		if err != nil {
			return err
		}
	}

	if call.keys[0] != 0 {
		r.order.EnterHashes(&call.turn, call.keys[:])
		defer call.turn.Leave()
		if err := call.turn.Wait(ctx); err != nil {
			return waitError(err)
		}
	}

	o.roundRobin = true
	if current := r.Cached(); !routed || current != l { // an earlier call may have learned of a new leader
		routed = current != nil && current.RouteShort(route, row, nil)
	}
	if !routed {
		*route, err = r.Route(ctx, row, o)
		if err != nil {
			return err
		}
	}
	if err := r.checkOpen(ctx, route); err != nil {
		return err
	}

	failure := checkHasLeader(route)
	if failure == nil {
		failure = call.attempt.run(ctx, r, call.routes[:], func(ctx context.Context) error { return send(ctx, *route) })
	}
	if failure == nil {
		return nil
	}

	sendBatch := func(ctx context.Context, _ string, buckets []Bucket) (map[int]error, error) {
		return map[int]error{0: nil}, send(ctx, buckets[0].Route)
	}
	d := r.newDelivery([][]routing.Value{row}, sendBatch, o)
	d.deliver(ctx, d.prepareRetry(ctx, Bucket{Route: *route, Rows: []int{0}, err: failure, attempts: 1}))
	if d.errs == nil {
		return nil
	}
	return d.errs[0]
}

// rowCall holds the state of a call to Do up to its first attempt, so that one allocation suffices.
type rowCall struct {
	keys    [1]uint64
	routes  [1]routing.Route
	turn    routing.Turn
	attempt attemptContext
}

// Bucket is the rows of one bucket, on their way to its leader.
type Bucket struct {
	Route routing.Route
	Rows  []int // indexes into the rows of the call

	err           error // of the latest attempt
	attempts      int
	maybeExecuted bool // whether an earlier attempt had an unknown outcome
}

// SendFunc sends buckets to their leader, and must not modify them. It returns the error of each bucket by the index of
// its first row, and that of the whole request. The outcome of a bucket without an entry is unknown.
type SendFunc func(ctx context.Context, addr string, buckets []Bucket) (outcomes map[int]error, err error)

// DoAll implements client.Router.DoAll.
func (r *Router) DoAll(
	ctx context.Context, rows [][]routing.Value, send SendFunc, o RowOptions,
) []error {
	o.roundRobin = true
	d := r.newDelivery(rows, send, o)
	l := r.layout.current.Load()
	keys, buckets, routed := routeShortRows(l, rows)
	var turn *routing.Turn
	if routed {
		turn = d.enter(keys)
	} else {
		turn = d.enterWithLookup(ctx)
	}
	defer turn.Leave()
	if err := turn.Wait(ctx); err != nil {
		d.fail(Bucket{Rows: d.remainingRows()}, waitError(err))
		return d.errs
	}

	if !routed || r.layout.current.Load() != l { // an earlier call may have learned of a new leader
		buckets = d.route(ctx, Bucket{Rows: d.remainingRows()}, nil)
	}
	d.deliver(ctx, buckets)
	return d.errs
}

// routeShortRows returns the keys and the buckets of rows, if routing.Layout.RouteShort accepts all
// of them. The layout may be nil.
func routeShortRows(l *routing.Layout, rows [][]routing.Value) ([]uint64, []Bucket, bool) {
	if l == nil {
		return nil, nil, false
	}

	keys := make([]uint64, len(rows))
	groups := newBucketGroups(len(rows))
	var route routing.Route
	for i, row := range rows {
		if !l.RouteShort(&route, row, &keys[i]) {
			return nil, nil, false
		}
		groups.add(i, &route)
	}
	return keys, groups.list(), true
}

func waitError(err error) error {
	return fmt.Errorf("wait for earlier calls with the same key: %w", err)
}

// orderKey returns the key by which a row is ordered, or 0 if the row has no such key. If no layout
// is cached, orderKey uses the table's last known key columns. It waits for a lookup only if those
// reject the row, because calls that wait for a lookup resume in arbitrary order.
func (r *Router) orderKey(ctx context.Context, row []routing.Value) (uint64, error) {
	s := r.scratch.Get().(*routing.Scratch)
	defer r.scratch.Put(s)
	if key, err := r.layout.keys.Load().HashRow(row, s); err == nil {
		return key, nil
	}

	key, err := withCurrentKeys(ctx, r, func(l *routing.Layout) (uint64, error) {
		key, err := l.Keys().HashRow(row, s)
		if isNullKey(l.Table(), row, err) { // a prefix lookup has no complete key, so it is not ordered
			return 0, nil
		}
		return key, err
	})
	if errors.Is(err, routing.ErrRow) { // routing needs fewer columns, so it may still accept the row
		return 0, nil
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
