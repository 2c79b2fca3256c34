package latency

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestGather_StopsWhenGrowthOrTimeEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for callers, want := range map[int]int{1: 2, 3: 4, 1000: 10} {
			checks := 0
			Gather(func() int {
				time.Sleep(maxGather / 10)
				checks++
				return min(checks, callers)
			})
			if checks != want {
				t.Errorf("%d callers: the size was checked %d times, want %d", callers, checks, want)
			}
		}
	})
}
