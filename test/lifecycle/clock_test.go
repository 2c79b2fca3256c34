package lifecycle

import (
	"slices"
	"sync"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/raftnode"
)

// day is the number of days since the start of the simulation.
type day int

// firstNoon is the time of day 0. The year includes a leap day and a new year.
var firstNoon = time.Date(2027, time.July, 1, 12, 0, 0, 0, time.UTC)

func (d day) noon() time.Time { return firstNoon.AddDate(0, 0, int(d)) }

// String returns the name of the day's partition.
func (d day) String() string { return d.noon().Format("20060102") }

// maxSkip is below the step that the cluster takes for a clock jump, after which it would suspend retention.
const maxSkip = time.Duration(state.MaxClockStep)*time.Millisecond - 5*time.Second

// skippingClock is a raftnode.Clock that skips the time in which nothing happens, because the heartbeats of a year
// would take hours. To the node, a skip looks like a suspension of all machines, so it expires no lease.
type skippingClock struct {
	origin time.Time

	mu      sync.Mutex
	skipped time.Duration
	// toSkip is the time that the next readings of Monotonic skip, in steps of maxSkip.
	toSkip time.Duration
}

func (c *skippingClock) Wall() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return firstNoon.Add(time.Since(c.origin) + c.skipped)
}

func (c *skippingClock) Monotonic() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()

	step := min(c.toSkip, maxSkip)
	c.toSkip -= step
	c.skipped += step
	return time.Since(c.origin) + c.skipped
}

// startSkip starts to skip to the given time, and returns the number of readings that this takes.
func (c *skippingClock) startSkip(to time.Time) int {
	remaining := to.Sub(c.Wall())

	c.mu.Lock()
	defer c.mu.Unlock()
	c.toSkip = remaining
	return int(remaining/maxSkip) + 1
}

// skipTo advances the cluster's time to noon of a day. The leader reads the clock once for each command, so a batch of
// commands without an effect records every step. If a step were missed, year.check would find a CLOCK_JUMP.
func (y *year) skipTo(d day) {
	synctest.Wait() // nothing else may read the clock
	steps := y.clock.startSkip(d.noon())

	noop := raftnode.Submission{Command: catalog.CreateDatabase{Name: "shop", IfNotExists: true}}
	for _, o := range y.node().SubmitAll(y.ctx, slices.Repeat([]raftnode.Submission{noop}, steps)) {
		testkit.NoError(y.t, o.Err)
	}
	y.today = d
}

// settle lets each task of the leader run once, and the tablet servers react.
func settle() {
	time.Sleep(time.Second)
	synctest.Wait()
}
