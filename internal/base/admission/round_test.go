package admission

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestRoundSizer_FollowsTheCPUShare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var used time.Duration
		sizer := &roundSizer{
			cpuTime: func() (time.Duration, bool) { return used, true }, processors: 4, size: 4 * roundPerProcessor,
		}

		for _, step := range []struct {
			name          string
			elapsed, used time.Duration
			want          int
		}{
			{"one short wait says little", measuredWait / 2, 0, 4 * roundPerProcessor},
			{"starved", measuredWait, time.Millisecond, minRound},
			{"half of a processor", time.Second, time.Second / 2, roundPerProcessor / 2},
			{"the application is busy", time.Second, 4 * time.Second, 4 * roundPerProcessor},
			{"threads in system calls add no processor", time.Second, 9 * time.Second, 4 * roundPerProcessor},
		} {
			time.Sleep(time.Hour) // the time between waits does not count
			got := sizer.measure(func() {
				time.Sleep(step.elapsed)
				used += step.used
			})
			if got != step.want {
				t.Errorf("%s: size = %d, want %d", step.name, got, step.want)
			}
		}
	})
}

func TestRoundSizer_KeepsItsSizeWithoutCPUTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sizer := &roundSizer{cpuTime: func() (time.Duration, bool) { return 0, false }, processors: 1, size: roundPerProcessor}
		if got := sizer.measure(func() { time.Sleep(time.Minute) }); got != roundPerProcessor {
			t.Errorf("size = %d, want %d", got, roundPerProcessor)
		}
	})
}
