package workload

import (
	"testing"
	"testing/synctest"
	"time"
)

// The gap is the longest pause that ends after the kill. Earlier pauses are ignored.
func TestAcks_Gap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var a acks
		pause := func(d time.Duration) {
			time.Sleep(d)
			a.add()
		}
		a.add()
		pause(9 * time.Second)
		pause(time.Second)
		killed := time.Now()
		pause(3 * time.Second)
		pause(time.Second)
		if got := a.gap(killed); got != 3*time.Second {
			t.Errorf("gap is %s, want 3s", got)
		}
		if got := a.after(killed.Add(time.Millisecond)); got != 2 {
			t.Errorf("got %d acknowledgments after the kill, want 2", got)
		}
	})
}

// The countdown completes when the last watcher has seen the change.
func TestCountdown(t *testing.T) {
	var c countdown
	all := c.expect(2)
	c.seen()
	select {
	case <-all:
		t.Fatal("the countdown completed after one of two watchers")
	default:
	}
	c.seen()
	<-all
}
