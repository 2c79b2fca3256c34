package latency

import (
	"testing"
	"time"
)

func TestEstimate_IgnoresOutlierAndFollowsChange(t *testing.T) {
	var e Estimate
	for i, step := range []struct{ sample, want time.Duration }{
		{5, 0}, {5, 5}, {time.Hour, 5}, {5, 5}, {5, 5}, {90, 5}, {80, 80}, {5, 5},
	} {
		e.Add(step.sample)
		if e.Get() != step.want {
			t.Errorf("Get() after sample #%d = %s, want %s", i, e.Get(), step.want)
		}
	}
}
