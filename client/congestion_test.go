package client

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestSendWindow_AdmitsOnlyCallsThatCanComplete(t *testing.T) {
	const (
		size      = 1 << 20
		roundTrip = 100 * time.Millisecond
	)
	for timeLeft, want := range map[time.Duration]bool{roundTrip / 2: false, 2 * roundTrip: true} {
		synctest.Test(t, func(t *testing.T) {
			w := &sendWindow{limit: size, used: size, shrunkAt: time.Now()}
			w.setMinRoundTrip(roundTrip)
			time.AfterFunc(roundTrip, w.startCancellation(size))

			ctx, cancel := context.WithTimeout(t.Context(), roundTrip+timeLeft)
			defer cancel()
			if got := w.acquire(ctx, size, nil); got != want {
				t.Errorf("acquire() with %s left = %t, want %t", timeLeft, got, want)
			}
		})
	}
}
