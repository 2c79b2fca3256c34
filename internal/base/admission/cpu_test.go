package admission

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestCPUGauge_FollowsTheShare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var used time.Duration
		gauge := &cpuGauge{cpuTime: func() (time.Duration, bool) { return used, true }}

		for _, step := range []struct {
			name          string
			elapsed, used time.Duration
			want          bool
		}{
			{"one short wait says little", measuredWait / 2, 0, false},
			{"a tenth of a CPU", measuredWait, measuredWait / 10, true},
			{"one busy moment says little", measuredWait / 2, measuredWait / 2, true},
			{"a third of a CPU", time.Second, time.Second / 3, false},
			{"the application is busy", time.Minute, 4 * time.Minute, false},
			{"the machine is suspended", time.Minute, 0, true},
			{"no wait for 4 s", 0, 0, true},
			{"no wait for 8 s", 0, 0, true},
			{"no wait for 12 s", 0, 0, false},
		} {
			time.Sleep(4 * time.Second) // the time between waits does not count toward the share
			got := gauge.measure(func() {
				time.Sleep(step.elapsed)
				used += step.used
			})
			if got != step.want {
				t.Errorf("%s: starved = %t, want %t", step.name, got, step.want)
			}
		}
	})
}

func TestCPUGauge_IsNotStarvedWithoutCPUTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		gauge := &cpuGauge{cpuTime: func() (time.Duration, bool) { return 0, false }}
		if gauge.measure(func() { time.Sleep(time.Minute) }) {
			t.Error("the process counts as starved")
		}
	})
}
