package writequeue

import (
	"testing"
	"time"
)

func TestPacer_LightLoadOnFastHardwareDoesNotWait(t *testing.T) {
	const fastSync = 200 * time.Microsecond
	for name, c := range map[string]struct {
		sync, entry time.Duration
		commands    int
		waits       bool
	}{
		"light load":   {fastSync, time.Millisecond, 2, false},
		"many callers": {fastSync, time.Millisecond, 16, true},
		"slow disk":    {2 * time.Millisecond, 3 * time.Millisecond, 2, true},
		"slow network": {fastSync, 30 * time.Millisecond, 2, true},
	} {
		var p pacer
		now := time.Now()
		for range 100 {
			p.arrive(c.commands)
			p.propose(now, false)
			p.complete(now.Add(c.entry), now, c.commands, c.sync)
			now = now.Add(c.entry)
		}
		p.arrive(1)
		if d := p.delay(now, 0, c.sync); (d > 0) != c.waits {
			t.Errorf("%s: delay = %s, want a wait: %t", name, d, c.waits)
		}
	}
}
