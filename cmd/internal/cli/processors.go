package cli

import "runtime"

// minProcessors is also the Go runtime's own minimum under a CPU quota. With a single processor, a node that shares its
// CPU with busy processes recovers far more slowly from an election, even at the same share (`bench fleet`).
const minProcessors = 2

// raiseProcessors applies minProcessors to a process that has one CPU, unless the environment sets GOMAXPROCS.
func raiseProcessors(lookupEnv func(string) (string, bool)) {
	if chosen, _ := lookupEnv("GOMAXPROCS"); chosen == "" && runtime.GOMAXPROCS(0) < minProcessors {
		runtime.GOMAXPROCS(minProcessors)
	}
}
