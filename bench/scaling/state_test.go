package scaling

import (
	"testing"
	"testing/synctest"
	"time"
)

// The wait lasts for as long as any node is busy, up to the timeout.
func TestAwaitQuiet(t *testing.T) {
	for busy, want := range map[time.Duration]time.Duration{time.Second: time.Second + quietPeriod, time.Hour: quietTimeout} {
		synctest.Test(t, func(t *testing.T) {
			begin := time.Now()
			err := awaitQuiet(t.Context(), func() ([]time.Duration, error) {
				return []time.Duration{0, min(time.Since(begin), busy), 0}, nil
			})
			if got := time.Since(begin); err != nil || got != want {
				t.Errorf("awaitQuiet() = %v after %s, want nil after %s", err, got, want)
			}
		})
	}
}
