package fleet

import (
	"testing"
	"time"
)

func TestResult_Recovery(t *testing.T) {
	const never = -1
	for name, c := range map[string]struct {
		perSecond []int64
		want      time.Duration
	}{
		"no dip":          {[]int64{100, 100, 100, 100, 100, 100}, 0},
		"outage":          {[]int64{100, 0, 0, 50, 100, 100, 100}, 3 * time.Second},
		"late backlog":    {[]int64{100, 0, 0, 300, 100, 100, 100}, 2 * time.Second},
		"jitter":          {[]int64{100, 0, 100, 90, 110, 100, 100}, time.Second},
		"second collapse": {[]int64{100, 0, 100, 100, 100, 100, 0}, never},
		"late hiccup":     {[]int64{100, 0, 100, 100, 100, 100, 80}, time.Second},
		"stays below":     {[]int64{100, 0, 94, 94, 94, 94, 94}, never},
	} {
		r := result{offered: 100, back: time.Second, perSecond: c.perSecond}
		got, recovered := r.recovery()
		if !recovered {
			got = never
		}
		if got != c.want {
			t.Errorf("%s: recovery = %v, want %v", name, got, c.want)
		}
	}
}
