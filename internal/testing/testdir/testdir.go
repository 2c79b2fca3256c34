// Package testdir moves the temporary files of a test binary to an in-memory file system. Nodes
// call fsync constantly, and virtual time does not shorten the wait for a real disk.
package testdir

import (
	"flag"
	"os"
)

const (
	memoryDir = "/dev/shm"
	// minFreeBytes leaves room for several test binaries at once. Containers have 64 MiB by default.
	minFreeBytes = 2 << 30
)

// InMemory points TMPDIR at /dev/shm for this process and its children. Call it from TestMain. It
// parses the flags.
//
// It does nothing if TMPDIR is already set, if benchmarks are requested, or if /dev/shm is missing,
// is small or does not allow executables.
func InMemory() {
	flag.Parse()
	if os.Getenv("TMPDIR") != "" || flag.Lookup("test.bench").Value.String() != "" || !usable(memoryDir) {
		return
	}
	if err := os.Setenv("TMPDIR", memoryDir); err != nil {
		panic(err)
	}
}
