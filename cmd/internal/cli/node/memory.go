package node

import (
	"math"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"time"

	"github.com/KimMachineGun/automemlimit/memlimit"

	"github.com/stavedb/stave/cmd/internal/cli/command"
)

// Every GC cycle marks the whole catalog, so the cost of garbage collection is proportional to the
// live heap divided by the headroom, which is the amount that may be allocated between two cycles.
// No single GOGC value suits all nodes: either a small heap would be collected many times per
// second under load, or a large heap would need several times its size in memory. A node therefore
// recomputes GOGC after every cycle, and returns the headroom to the operating system when the load
// stops.
const (
	// The headroom is minHeadroom bytes or minGCPercent of the live heap, whichever is larger.
	minHeadroom  = 192 << 20
	minGCPercent = 50
	// Each byte of goroutine stack adds stackWeight bytes of headroom. The connections and watches of a fleet
	// are idle goroutines, which cost far more to mark than rows of the same size.
	stackWeight = 3
	// runtimeMinHeap is the Go runtime's smallest heap goal at GOGC=100. It is scaled by GOGC.
	runtimeMinHeap = 4 << 20

	// A node is idle if it allocates less than idleBytes in each of idleSamples consecutive intervals. A shorter pause
	// is often just a gap between two bursts, and the next one would have to fault the whole headroom back in.
	sampleInterval = time.Second
	idleSamples    = 10
	idleBytes      = 1 << 20
	// An idle node releases memory if it can expect to free minRelease bytes and 1/releaseShare of
	// the live heap. The second condition limits the CPU time that a large heap spends on this.
	minRelease   = 4 << 20
	releaseShare = 8

	// memoryShare sets the Go runtime's soft memory limit, as a fraction of the machine's or
	// container's memory. The limit takes precedence over the headroom.
	memoryShare = 0.8
)

// tuneMemory configures the Go runtime. Unless GOGC is set, it paces the garbage collector until
// stop is called. Unless GOMEMLIMIT is set, it sets the memory limit. It returns the memory limit,
// or 0 if the limit is unknown.
func tuneMemory(inv *command.Invocation) (limit int64, stop func()) {
	stop = func() {}
	if _, ok := inv.LookupEnv("GOGC"); !ok {
		done := make(chan struct{})
		var pacer sync.WaitGroup
		pacer.Go(func() { paceGC(done) })
		stop = func() {
			close(done)
			pacer.Wait()
		}
	}

	limit, err := memlimit.Set(memlimit.WithRatio(memoryShare),
		memlimit.WithProvider(memlimit.ApplyFallback(memlimit.FromCgroup, memlimit.FromSystem)))
	if err != nil || limit == math.MaxInt64 {
		return 0, stop
	}
	return limit, stop
}

// paceGC adjusts GOGC and releases idle memory until done is closed. It then restores GOGC.
func paceGC(done <-chan struct{}) {
	var idle idleDetector
	percent := readHeap().gcPercent()
	original := debug.SetGCPercent(percent)
	defer debug.SetGCPercent(original)

	ticker := time.NewTicker(sampleInterval)
	defer ticker.Stop()

	collected := nextGC()
	for {
		select {
		case <-done:
			return
		case <-collected:
			collected = nextGC()
		case <-ticker.C:
			if idle.shouldRelease(readHeap()) {
				debug.FreeOSMemory()
			}
		}

		if p := readHeap().gcPercent(); p != percent { // SetGCPercent briefly stops the world
			percent = p
			debug.SetGCPercent(p)
		}
	}
}

// nextGC returns a channel that is closed after the next complete GC cycle.
func nextGC() <-chan struct{} {
	collected := make(chan struct{})
	// The object contains a pointer, so the runtime does not combine it with other tiny objects.
	runtime.AddCleanup(new(*byte), func(c chan struct{}) { close(c) }, collected)
	return collected
}

// heapStats describes the Go heap, in bytes.
type heapStats struct {
	live      uint64 // marked by the last cycle, including stacks and globals as GOGC does
	stacks    uint64 // reserved for the stacks of goroutines
	spare     uint64 // allocated since the last cycle, or free but still resident
	allocated uint64 // total since the process started
}

func readHeap() heapStats {
	samples := []metrics.Sample{
		{Name: "/gc/heap/live:bytes"},
		{Name: "/gc/scan/stack:bytes"},
		{Name: "/gc/scan/globals:bytes"},
		{Name: "/memory/classes/heap/objects:bytes"},
		{Name: "/memory/classes/heap/free:bytes"},
		{Name: "/gc/heap/allocs:bytes"},
		{Name: "/memory/classes/heap/stacks:bytes"},
	}

	metrics.Read(samples)
	value := func(i int) uint64 { return samples[i].Value.Uint64() }
	marked := value(0)
	roots := value(1) + value(2)
	objects := value(3)
	free := value(4)
	return heapStats{
		live:      marked + roots,
		stacks:    value(6),
		spare:     objects - min(objects, marked) + free,
		allocated: value(5),
	}
}

// gcPercent returns the GOGC value that gives the heap its headroom.
func (h heapStats) gcPercent() int {
	live := max(h.live, runtimeMinHeap)
	headroom := max(minHeadroom, live*minGCPercent/100) + stackWeight*h.stacks
	return int(100 * headroom / live)
}

// idleDetector counts the consecutive samples in which the node has allocated little.
type idleDetector struct {
	allocated uint64 // heapStats.allocated of the previous sample
	samples   int
}

// shouldRelease records a sample. It reports whether the node is idle, and has enough spare memory to justify a GC cycle.
func (d *idleDetector) shouldRelease(h heapStats) bool {
	d.samples++
	if h.allocated-d.allocated >= idleBytes {
		d.samples = 0
	}
	d.allocated = h.allocated

	worthwhile := h.spare >= max(minRelease, h.live/releaseShare)
	return d.samples >= idleSamples && worthwhile
}
