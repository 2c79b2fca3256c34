package testkit

import (
	"flag"
	"os"
)

const (
	memoryDir = "/dev/shm"
	// minFreeBytes leaves room for several test binaries at once. Containers have 64 MiB by default.
	minFreeBytes = 2 << 30
)

// TempDirInMemory points TMPDIR at /dev/shm for this process and its children. Nodes call fsync
// constantly, and virtual time does not shorten the wait for a real disk. Call it from TestMain. It
// parses the flags.
//
// It does nothing if TMPDIR is already set, if benchmarks are requested, or if /dev/shm is missing,
// is small or does not allow executables.
func TempDirInMemory() {
	flag.Parse()
	if os.Getenv("TMPDIR") != "" {
		return
	}
	if isBenchmarking() || !usableAsTempDir(memoryDir) {
		return
	}
	if err := os.Setenv("TMPDIR", memoryDir); err != nil {
		panic(err)
	}
}
