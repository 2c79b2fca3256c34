package server

import (
	"strconv"
	"testing"
	"time"
)

// The number of tracked callers is limited, and idle callers are removed.
func TestRateLimiter(t *testing.T) {
	r := newRateLimiter(1)
	now := time.Now()
	for i := range maxRates {
		if !r.allow(strconv.Itoa(i), now) {
			t.Fatalf("allow() for caller %d = false, want true", i)
		}
	}

	if r.allow("more", now) || len(r.byCaller) != maxRates {
		t.Errorf(
			"the full limiter tracks %d callers; want maxRates callers, and any further caller rejected",
			len(r.byCaller),
		)
	}

	now = now.Add(time.Second)
	if !r.allow("more", now) || len(r.byCaller) != 1 {
		t.Errorf("the limiter tracks %d callers after a second, want only the new one", len(r.byCaller))
	}
}
