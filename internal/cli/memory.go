package cli

import (
	"math"
	"runtime/debug"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

const (
	// nodeGCPercent is how much garbage a node may accumulate, relative to its live memory.
	// Applying commands allocates little per command, but copies tree nodes all the time. At Go's
	// default of 100, the collector, which marks the whole catalog each time, takes a fifth of the
	// apply speed (204 thousand CreatePartitions/s per core, against 255 thousand at 200). The
	// price is memory: up to three times the live memory instead of twice.
	nodeGCPercent = 200
	// ballastBytes counts as live memory but is never touched, so it takes no physical memory.
	// Without it, a node with a small catalog would collect several times a second under load,
	// which costs a tenth of its processor time. The price is up to 64 MiB more garbage.
	ballastBytes = 32 << 20
	// memoryShare is the part of the machine's or the container's memory above which the collector
	// runs more often.
	memoryShare = 0.8
)

// tuneMemory sets nodeGCPercent and the ballast unless GOGC is set, and the memory limit unless
// GOMEMLIMIT is set. It returns that limit, or 0 if it is unknown.
func (a *app) tuneMemory() int64 {
	if _, ok := a.env("GOGC"); !ok {
		debug.SetGCPercent(nodeGCPercent)
		a.ballast = make([]byte, ballastBytes)
	}
	limit, err := memlimit.Set(memlimit.WithRatio(memoryShare), memlimit.WithProvider(memlimit.ApplyFallback(memlimit.FromCgroup, memlimit.FromSystem)))
	if err != nil || limit == math.MaxInt64 {
		return 0
	}
	return limit
}
