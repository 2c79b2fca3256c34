package cli

import "runtime"

// minProcessors is also the Go runtime's own minimum under a CPU quota. With a single processor, every sync and every
// system call that the kernel preempts holds up all goroutines, until the runtime's monitor thread gets a turn.
const minProcessors = 2

// raiseProcessors applies minProcessors to a process that has one CPU, unless the environment sets GOMAXPROCS.
func raiseProcessors(lookupEnv func(string) (string, bool)) {
	if chosen, _ := lookupEnv("GOMAXPROCS"); chosen == "" && runtime.GOMAXPROCS(0) < minProcessors {
		runtime.GOMAXPROCS(minProcessors)
	}
}
