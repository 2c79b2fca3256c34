package latency

import (
	"runtime"
	"time"
)

// maxGather limits Gather, because on a busy host, more callers arrive during every yield.
const maxGather = time.Millisecond

// Gather yields the processor while the size of a batch keeps growing, so that callers that are already
// runnable can join it. Unlike a timer, it does not delay a lone caller.
func Gather(size func() int) {
	start := time.Now()
	previous := 0
	for time.Since(start) < maxGather {
		current := size()
		if current == previous {
			return
		}
		previous = current
		runtime.Gosched()
	}
}
