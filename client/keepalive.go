package client

import (
	"context"
	"errors"
	"time"

	"github.com/stavedb/stave/api"
)

// keepAlive calls renew every ttl/3. It returns the error if renew fails permanently, or nil when
// ctx is done. It keeps trying while the cluster has no leader, because sessions do not expire
// during that time. After each renewal, it calls the attempt callback with the send time and the
// result.
func keepAlive(
	ctx context.Context, ttl time.Duration, renew func(context.Context) error, attempt func(sent time.Time, err error),
) error {
	renewed := time.Now()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(ttl / 3):
		}
		sent := time.Now()
		timed, cancel := context.WithTimeout(ctx, max(ttl-sent.Sub(renewed), ttl/3))
		err := renew(timed)
		cancel()
		if ctx.Err() != nil {
			return nil //nolint:nilerr // ctx is done
		}
		if err == nil {
			renewed = sent
		}
		attempt(sent, err)
		if err != nil && (errors.Is(err, ErrClosed) || !transient(err)) {
			return err
		}
	}
}

// transient reports whether a renewal may succeed later, for example after an election.
func transient(err error) bool {
	switch api.RetryOf(err) {
	case api.RetryBackoff, api.RetryElsewhere, api.RetryRefresh, api.RetrySameSequence:
		return true
	default:
		return false
	}
}
