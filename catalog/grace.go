package catalog

import (
	"errors"
	"time"
)

// Grace is the state of the grace period that follows a restore. A restore revokes all leases, but
// a holder may rely on its lease for up to one more TTL, so no new lease is granted during that
// time. There is one Grace for tablet servers, and one for sessions that own keys or ephemeral
// znodes.
type Grace struct {
	// Until is the lease clock time at which the grace period expires.
	Until Millis
	// LongestTTL is the longest TTL ever granted. A cluster that restores another cluster's
	// snapshot cannot know which leases were granted after the snapshot was taken, so it waits at
	// least this long.
	LongestTTL Millis
}

// Remaining returns the time left in the grace period at the given lease clock time, or 0.
func (g *Grace) Remaining(lease Millis) Millis { return max(0, g.Until-lease) }

// GraceRemaining reports whether err is ErrGracePeriod, and returns the time left in the grace
// period. The period does not elapse while the cluster has no leader, so the actual wait can be
// longer.
func GraceRemaining(err error) (time.Duration, bool) {
	var e *Error
	if !errors.As(err, &e) || e.Code != ErrGracePeriod {
		return 0, false
	}
	return time.Duration(e.RetryAfter) * time.Millisecond, true
}
