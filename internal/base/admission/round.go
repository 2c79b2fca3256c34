package admission

import (
	"runtime"
	"time"

	"github.com/stavedb/stave/internal/base/platform"
)

const (
	// roundPerProcessor is the size of a round for each processor. Its work takes a few milliseconds, which is how
	// long Raft waits for it. Smaller rounds would make Raft's batches smaller too.
	roundPerProcessor = 128
	// minRound is the size below which ending a round would cost more than it saves Raft (`bench fleet`).
	minRound = 32
	// measuredWait is the total wait for rounds over which the CPU share is measured. It spans several time slices of
	// the operating system.
	measuredWait = 250 * time.Millisecond
)

// roundSizer sizes the rounds of a Turnstile for the processors that the process really gets. Under a CPU quota, or
// next to busy processes, that is a fraction of one, and a full round would keep Raft waiting for seconds.
//
// The duration of a round alone cannot show that. It is also long if the embedding application is busy, and smaller
// rounds would then only starve the node's clients.
type roundSizer struct {
	cpuTime    func() (used time.Duration, ok bool)
	processors int
	size       int
	// waited and used are the elapsed time and the CPU time of the waits since size was set.
	waited, used time.Duration
}

func newRoundSizer() *roundSizer {
	processors := runtime.GOMAXPROCS(0)
	return &roundSizer{cpuTime: platform.CPUTime, processors: processors, size: roundPerProcessor * processors}
}

// measure calls wait, which must keep the process busy, and returns the size of the next round.
func (s *roundSizer) measure(wait func()) int {
	start := time.Now()
	before, isKnown := s.cpuTime()
	wait()
	after, _ := s.cpuTime()

	s.used += after - before
	s.waited += time.Since(start)
	if !isKnown || s.waited < measuredWait {
		return s.size
	}

	share := min(s.used.Seconds()/s.waited.Seconds(), float64(s.processors))
	s.size = max(minRound, int(roundPerProcessor*share))
	s.waited = 0
	s.used = 0
	return s.size
}
