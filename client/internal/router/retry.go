package router

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/backoff"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/routing"
)

// MaxRetryPause is the maximum backoff between attempts of one request.
const MaxRetryPause = time.Second

// Retry implements client.Router.Retry.
func (r *Router) Retry(ctx context.Context, sent routing.Route, attempt int, cause error) (routing.Route, error) {
	if cause == nil {
		return sent, nil
	}
	if _, hasCode := errors.AsType[catalog.Code](cause); !hasCode {
		return routing.Route{}, fmt.Errorf(
			"not retrying an error without a catalog.Code (wrap catalog.ErrNetwork if the server did not respond): %w", cause)
	}

	code := api.CodeOf(cause)
	action := React(code)
	switch {
	case action.DropTable:
		r.layout.forget(sent.Incarnation, sent.Table)
	case action.DropPartition && code == catalog.ErrPartitionNotExists:
		r.layout.dropPartition(sent)
	case action.DropPartition:
		r.layout.invalidate(sent)
	}

	switch {
	case !action.Retry:
		return routing.Route{}, cause
	case attempt >= r.options.Attempts:
		b := sent.TableBucket()
		return routing.Route{}, fmt.Errorf("%w: %s after %s: %w", routing.ErrAttempts, b, plural.Count(attempt, "attempt"),
			cause)
	}

	ctx, cancel := r.cluster.WithDefaultTimeout(ctx)
	defer cancel()

	next := sent
	if action.Refresh {
		var err error
		next, err = r.refreshRoute(ctx, sent, attempt)
		if err != nil {
			return routing.Route{}, err
		}
		if hasNewLeader(sent, next) {
			return next, nil // no backoff is needed
		}
	}

	if err := platform.Sleep(ctx, backoff.Delay(attempt, MaxRetryPause)); err != nil {
		return routing.Route{}, fmt.Errorf("%w: %w", r.cluster.StopReason(ctx), cause)
	}
	return next, nil
}

// refreshRoute returns the same route with the current leader, or an error if the route is no longer
// valid.
func (r *Router) refreshRoute(ctx context.Context, sent routing.Route, attempt int) (routing.Route, error) {
	// Skip the refresh if the partition is already known to be dropped, so that all in-flight
	// requests to a dropped partition need only one refresh.
	if l := r.layout.layoutFor(sent); l != nil && l.Dropped(sent.Name(), sent.Partition) {
		return routing.Route{}, &catalog.Error{
			Code: catalog.ErrPartitionNotExists, Message: sent.TableBucket().String() + " was dropped with its partition",
		}
	}

	l, err := r.finder.get(ctx, lookupKey{name: sent.Name()}, laterLookup)
	if err != nil {
		r.recordIfDropped(sent, err)
		return routing.Route{}, err
	}
	if err := checkRefreshed(sent, l, attempt, r.options.Attempts); err != nil {
		r.recordIfDropped(sent, err)
		return routing.Route{}, err
	}

	next := sent
	next.In, _ = l.PartitionByID(sent.Partition)
	return next, nil
}

// recordIfDropped remembers that a route's partition was dropped, if the error of a refresh says so.
func (r *Router) recordIfDropped(sent routing.Route, err error) {
	if errors.Is(err, catalog.ErrPartitionNotExists) {
		r.layout.dropPartition(sent)
	}
}

func hasNewLeader(sent, next routing.Route) bool {
	current, ok := next.Leader()
	if !ok {
		return false
	}
	previous, _ := sent.Leader()
	return current.Server != previous.Server || current.LeaderEpoch != previous.LeaderEpoch
}
