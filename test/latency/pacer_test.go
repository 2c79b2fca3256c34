package latency

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// The limit of TestWriteLatency_StaysNearTheFloor must allow for any load, and for the entries after a change
// of load, during which the pacer adapts. The tests in this file check raftnode/internal/writequeue/pace.go with tight
// limits for steady loads.

// steadyFloors is the length of a measurement, in floors. The pacer adapts within a small part of it.
const steadyFloors = 128

// startSteadyRun starts a cluster, and returns a long run and writers that share one client of the leader.
func startSteadyRun(t *testing.T) (*run, []writer) {
	const roundTrip = time.Millisecond
	c := startCluster(t, roundTrip)
	writers := grpcWriters(t, c.Network.Host("client"), c.Leader(), 1)
	if err := writers[0](); err != nil { // connect and register
		t.Fatal(err)
	}

	r := newRun(t, syncTime+2*roundTrip)
	r.end = r.from.Add(steadyFloors * r.floor)
	return r, writers
}

// wantPercentile waits for the load to finish, and checks a percentile of the latencies against a
// multiple of the floor.
func (r *run) wantPercentile(percent int, limit float64) {
	r.t.Helper()
	r.goroutines.Wait()
	if len(r.latencies) == 0 {
		r.t.Fatal("no write started after the warm-up")
	}

	slices.Sort(r.latencies)
	got := float64(r.latencies[len(r.latencies)*percent/100]) / float64(r.floor)
	r.t.Logf("percentile %d: %.2f times the floor", percent, got)
	if got > limit {
		r.t.Errorf("percentile %d of the latency is %.2f times the floor, want at most %.2f", percent, got, limit)
	}
}

// A lone caller waits for one sync and two round trips. The leader does not wait for other callers, and
// its own sync overlaps with replication.
func TestPacer_LoneCallerDoesNotWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, writers := startSteadyRun(t)
		r.closedLoop(writers[:1])
		r.wantPercentile(97, 1.01)
	})
}

// Callers that write in a loop share each entry, and the leader proposes it as soon as all have returned.
// Without the pacer, they form two groups that take turns, and a write takes 1.5 times the floor.
func TestPacer_LoopingCallersShareEntries(t *testing.T) {
	for _, callers := range []int{4, 16} {
		t.Run(fmt.Sprint(callers, " callers"), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r, writers := startSteadyRun(t)
				r.closedLoop(writers[:callers])
				r.wantPercentile(50, 1.05)
			})
		})
	}
}
