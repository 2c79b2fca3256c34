package client

import (
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
)

func TestRetryAfterGrace_NoticesShorterPeriod(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		start := time.Now()
		waited, err := retryAfterGrace(t.Context(), newFake(t, 1).client(), func() (time.Duration, error) {
			if waited := time.Since(start); waited > 0 {
				return waited, nil
			}
			return 0, &catalog.Error{Code: catalog.ErrGracePeriod, RetryAfter: 3_600_000}
		})
		if err != nil || waited > maxGracePause {
			t.Errorf("the second attempt came after %s with error %v, want at most %s", waited, err, maxGracePause)
		}
	})
}
