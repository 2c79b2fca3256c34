package latency

import (
	"testing"
	"time"
)

func TestWindow_ForgetsOldSamples(t *testing.T) {
	var w Window[int]
	start := time.Now()
	for _, step := range []struct {
		second, sample  int
		sum, wantPeriod int
	}{
		{second: 0, sample: 1, sum: 1, wantPeriod: 5},
		{second: 4, sample: 2, sum: 3, wantPeriod: 9},
		{second: 6, sample: 4, sum: 7, wantPeriod: 6},
		{second: 10, sample: 8, sum: 12, wantPeriod: 5},
		{second: 19, sample: 0, sum: 8, wantPeriod: 9},
		{second: 19, sample: 16, sum: 24, wantPeriod: 9},
		{second: 3600, sample: 32, sum: 32, wantPeriod: 5},
	} {
		now := start.Add(time.Duration(step.second) * time.Second)
		*w.Current(now) += step.sample

		halves, period := w.Read(now)
		sum := halves[0] + halves[1]
		if sum != step.sum || period != time.Duration(step.wantPeriod)*time.Second {
			t.Errorf("after %d s, the sum is %d in %s, want %d in %d s", step.second, sum, period, step.sum, step.wantPeriod)
		}
	}
}
