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
	for seen, start := 0, time.Now(); time.Since(start) < maxGather; runtime.Gosched() {
		last := seen
		seen = size()
		if seen == last {
			return
		}
	}
}
