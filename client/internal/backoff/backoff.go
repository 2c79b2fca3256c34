// Package backoff computes the delays between the attempts of the client's calls, dials and routed requests.
package backoff

import (
	"math/rand/v2"
	"time"
)

// First is the first delay, before jitter.
const First = 20 * time.Millisecond

// Delay returns an exponential backoff with jitter for the given number of consecutive failures,
// capped at limit.
func Delay(failures int, limit time.Duration) time.Duration {
	return Jitter(Doubled(First, failures-1, limit))
}

// Doubled returns d, doubled the given number of times and capped at limit.
func Doubled(d time.Duration, times int, limit time.Duration) time.Duration {
	return min(d<<min(max(times, 0), 16), limit)
}

// Jitter returns a random duration between d/2 and d.
func Jitter(d time.Duration) time.Duration { return d/2 + rand.N(d/2+1) }
