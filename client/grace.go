package client

import (
	"context"
	"fmt"
	"time"

	"github.com/stavedb/stave/catalog"
)

// maxGracePause limits the pause between two attempts during a grace period, because another
// restore may shorten the grace period.
const maxGracePause = 5 * time.Second

// retryAfterGrace retries the attempt function until it no longer fails with catalog.ErrGracePeriod. If
// ctx is done between attempts, the returned error wraps both the last rejection and the context's
// cause.
func retryAfterGrace[T any](ctx context.Context, c *Client, attempt func() (T, error)) (T, error) {
	for {
		v, err := attempt()
		left, ok := catalog.GraceRemaining(err)
		if !ok {
			return v, err
		}
		select {
		case <-time.After(min(left, maxGracePause)):
		case <-c.calls.Life().Done():
			return v, c.calls.CloseReason()
		case <-ctx.Done():
			return v, fmt.Errorf("%w: %w", err, context.Cause(ctx))
		}
	}
}
