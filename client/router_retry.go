package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// maxRetryPause is the longest pause between attempts of one request.
const maxRetryPause = time.Second

// Retry handles the failure of a request that was sent with a route, by the rules of routing.React.
// If it returns no error, the same request may be sent again with the returned route, which has the
// same bucket and pinned count, and the current leader. attempt counts the attempts made, from 1.
// Retry waits between attempts.
//
// Otherwise the request has failed, and the router has dropped its outdated metadata: the next
// Route of the same rows asks the cluster. Errors: cause, if the request must not be repeated, as
// with STALE_METADATA; a *routing.StaleError if the partition has another count than the pinned
// one, whatever the server said; catalog.ErrPartitionNotExists or catalog.ErrTableNotExist if the
// partition or table is gone; routing.ErrAttempts, with cause, after RouterOptions.Attempts; those
// of a read.
//
// cause must wrap a catalog.Code; any other error, such as that of a connection, ends the request.
// If the server did not answer, wrap catalog.ErrNetwork: the router then looks for another leader.
func (r *Router) Retry(ctx context.Context, sent routing.Route, attempt int, cause error) (routing.Route, error) {
	if cause == nil {
		return sent, nil
	}
	if code := catalog.Done; !errors.As(cause, &code) {
		return routing.Route{}, fmt.Errorf("not sent again, the error has no catalog.Code (catalog.ErrNetwork if the server did not answer): %w", cause)
	}
	code := api.CodeOf(cause)
	what := routing.React(code)
	switch {
	case what.DropTable:
		r.layout.forget(sent.Incarnation, sent.Table)
	case what.DropPartition && code == catalog.ErrPartitionNotExists:
		r.layout.dropPartition(sent)
	case what.DropPartition:
		r.layout.invalidate(sent)
	}
	switch {
	case !what.Retry:
		return routing.Route{}, cause
	case attempt >= r.o.Attempts:
		b := sent.TableBucket()
		return routing.Route{}, fmt.Errorf("%w: %s after %d: %w", routing.ErrAttempts, b, attempt, cause)
	}
	ctx, cancel := r.c.withDefaultTimeout(ctx)
	defer cancel()
	next, moved := sent, false
	if what.Refresh {
		// Requests in flight to a dropped partition share one refresh.
		if l := r.layout.of(sent); l != nil && l.Dropped(sent.Name(), sent.Partition) {
			return routing.Route{}, &catalog.Error{Code: catalog.ErrPartitionNotExists, Message: sent.TableBucket().String() + " was dropped with its partition"}
		}
		l, err := r.find.get(ctx, lookupKey{name: sent.Name()}, true)
		if err == nil {
			err = routing.AfterRefresh(sent, l, attempt, r.o.Attempts)
		}
		if errors.Is(err, catalog.ErrPartitionNotExists) {
			r.layout.dropPartition(sent)
		}
		if err != nil {
			return routing.Route{}, err // the refresh has updated the cached layout
		}
		next.In, _ = l.PartitionByID(sent.Partition)
		was, _ := sent.Leader()
		now, led := next.Leader()
		moved = led && (now.Server != was.Server || now.LeaderEpoch != was.LeaderEpoch)
	}
	if !moved && !pause(ctx, backoff(attempt, maxRetryPause)) {
		return routing.Route{}, fmt.Errorf("%w: %w", r.c.cause(ctx), cause)
	}
	return next, nil
}
