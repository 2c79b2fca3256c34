package platform

import (
	"context"
	"time"
)

// Sleep waits for d, or until ctx is done. It returns the context's cause if ctx is done by then, even
// if the time has also passed, so that a retry loop never starts another attempt after cancellation.
func Sleep(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()

	select {
	case <-timer.C:
	case <-ctx.Done():
	}
	return context.Cause(ctx)
}
