package router

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/stavedb/stave/routing"
)

// A refresh is futile if it confirms the table that rejected a row. A router allows a burst of
// futile refreshes and then one per interval, so that invalid rows cannot overload the cluster.
const (
	futileRefreshBurst    = 10
	futileRefreshInterval = 100 * time.Millisecond
)

// withCurrentKeys calls use with the cached layout. If use rejects a row and the table has been
// replaced, withCurrentKeys calls it again with the new table's layout.
func withCurrentKeys[T any](ctx context.Context, r *Router, use func(*routing.Layout) (T, error)) (T, error) {
	var none T
	cached, err := r.Layout(ctx)
	if err != nil {
		return none, err
	}

	result, rowErr := use(cached)
	if !errors.Is(rowErr, routing.ErrRow) {
		return result, rowErr
	}

	replacement, err := r.findReplacement(ctx, cached)
	if err != nil {
		return none, err
	}
	if replacement == nil {
		return none, rowErr
	}
	return use(replacement)
}

// findReplacement returns the layout of the table that has replaced the table of l, or nil if there
// is none. A table's keys never change, so only a replacement can accept a row that l has rejected.
// No server would report the replacement, because a rejected row is never sent.
func (r *Router) findReplacement(ctx context.Context, l *routing.Layout) (*routing.Layout, error) {
	if cached := r.layout.current.Load(); cached != nil && !isSameTable(cached, l) {
		return cached, nil
	}
	if r.futile.isExhausted(time.Now()) {
		return nil, nil
	}

	ctx, cancel := r.cluster.WithDefaultTimeout(ctx)
	defer cancel()

	fresh, err := r.finder.get(ctx, lookupKey{}, laterLookup)
	if err != nil {
		return nil, err
	}
	if isSameTable(fresh, l) {
		r.futile.spend(time.Now())
		return nil, nil
	}
	return fresh, nil
}

func isSameTable(a, b *routing.Layout) bool {
	return a.Incarnation() == b.Incarnation() && a.Table().ID == b.Table().ID
}

// refreshBudget is the token bucket for futile refreshes. It is charged after a refresh, so that
// concurrent rows all wait for the result. The zero value is full. It is safe for concurrent use.
type refreshBudget struct {
	mu     sync.Mutex
	fullAt time.Time // when all tokens will have been refilled
}

func (b *refreshBudget) isExhausted(now time.Time) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.fullAt.Sub(now) > (futileRefreshBurst-1)*futileRefreshInterval
}

// spend takes a token if there is one. Without debt, a token is never more than one interval away.
func (b *refreshBudget) spend(now time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	refill := max(b.fullAt.Sub(now), 0) + futileRefreshInterval
	b.fullAt = now.Add(min(refill, futileRefreshBurst*futileRefreshInterval))
}
