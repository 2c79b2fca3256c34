package admission

import "time"

const (
	// starvedShare is the share of one CPU below which a process is starved. Above it, small rounds and the wait of
	// input would only cost CPU time, and delay renewals. A busy node that shares a CPU with two others stays above it.
	starvedShare = 0.125
	// measuredWait is the total wait for rounds over which that share is measured. It spans several time slices of
	// the operating system.
	measuredWait = 250 * time.Millisecond
	// measurementLimit is the time in which the waits must reach that total. A process that waits less is not starved.
	measurementLimit = 10 * time.Second
)

// cpuGauge detects that the process gets only a fraction of a CPU, as under a quota or next to busy processes. A full
// round would then keep Raft waiting for seconds.
//
// The duration of a round alone cannot show that. It is also long if the embedding application is busy, and smaller
// rounds would then only starve the node's clients.
type cpuGauge struct {
	cpuTime   func() (used time.Duration, ok bool)
	isStarved bool
	decidedAt time.Time
	// waited and used are the elapsed time and the CPU time of the waits since then.
	waited, used time.Duration
}

// measure calls wait, which must keep the process busy, and reports whether the process is starved.
func (g *cpuGauge) measure(wait func()) (isStarved bool) {
	start := time.Now()
	before, isKnown := g.cpuTime()
	wait()
	after, _ := g.cpuTime()

	g.used += after - before
	g.waited += time.Since(start)
	hasWaited := isKnown && g.waited >= measuredWait
	if hasWaited || time.Since(g.decidedAt) >= measurementLimit {
		g.isStarved = hasWaited && g.used.Seconds() < starvedShare*g.waited.Seconds()
		g.decidedAt = time.Now()
		g.waited = 0
		g.used = 0
	}
	return g.isStarved
}
