// Package deadline sends deadlines between machines. The zero time means that there is no deadline.
package deadline

import (
	"math"
	"time"
)

// ToMillis converts a deadline to the time that remains, because the receiver has another clock. It
// rounds up, so that the receiver does not give up first. The result is 0 only for the zero deadline.
func ToMillis(deadline, now time.Time) uint32 {
	if deadline.IsZero() {
		return 0
	}
	ms := deadline.Sub(now).Milliseconds() + 1
	return uint32(min(max(ms, 1), math.MaxUint32))
}

// FromMillis is the inverse of ToMillis.
func FromMillis(timeoutMs uint32, now time.Time) time.Time {
	if timeoutMs == 0 {
		return time.Time{}
	}
	return now.Add(time.Duration(timeoutMs) * time.Millisecond)
}

// HasPassed reports whether a deadline has passed. The zero deadline never does.
func HasPassed(deadline, now time.Time) bool { return !deadline.IsZero() && !now.Before(deadline) }
