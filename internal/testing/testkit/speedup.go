package testkit

import (
	"flag"
	"os"
	"runtime/debug"
)

// testGCPercent saves about a sixth of the CPU time of tests that start clusters, whose heaps are small.
const testGCPercent = 400

// SpeedUp trades memory for the time of a package's tests. Call it from TestMain. It calls TempDirInMemory, and
// collects garbage less often unless GOGC is set or benchmarks are requested.
func SpeedUp() {
	TempDirInMemory()
	if os.Getenv("GOGC") == "" && !isBenchmarking() {
		debug.SetGCPercent(testGCPercent)
	}
}

func isBenchmarking() bool { return flag.Lookup("test.bench").Value.String() != "" }
