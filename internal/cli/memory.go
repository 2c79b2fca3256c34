package cli

import (
	"math"
	"runtime/debug"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

const (
	// nodeGCPercent is the default GOGC value of a node. Applying a command allocates little, but
	// constantly copies tree nodes, and every GC cycle marks the whole catalog. At Go's default of
	// 100, this costs a fifth of the apply throughput (204,000 CreatePartitions per second per
	// core, compared with 255,000 at 200). In exchange, the heap can grow to three times the live
	// data instead of two.
	nodeGCPercent = 200
	// ballastBytes is the size of an allocation that counts as live heap but is never touched, so
	// it uses no physical memory. Without it, a node with a small catalog would run the GC several
	// times per second under load, which costs a tenth of its CPU time. In exchange, up to 64 MiB
	// more garbage can accumulate.
	ballastBytes = 32 << 20
	// memoryShare is the fraction of the machine's or container's memory that is used as the Go
	// runtime's soft memory limit.
	memoryShare = 0.8
)

// tuneMemory sets nodeGCPercent and the ballast unless GOGC is set, and the memory limit unless
// GOMEMLIMIT is set. It returns that limit, or 0 if it is unknown.
func (a *app) tuneMemory() int64 {
	if _, ok := a.env("GOGC"); !ok {
		debug.SetGCPercent(nodeGCPercent)
		a.ballast = make([]byte, ballastBytes)
	}
	limit, err := memlimit.Set(memlimit.WithRatio(memoryShare),
		memlimit.WithProvider(memlimit.ApplyFallback(memlimit.FromCgroup, memlimit.FromSystem)))
	if err != nil || limit == math.MaxInt64 {
		return 0
	}
	return limit
}
