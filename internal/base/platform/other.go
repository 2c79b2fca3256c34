//go:build !linux && !darwin

package platform

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"time"
)

// TryLock returns errors.ErrUnsupported.
func TryLock(*os.File, LockMode) (bool, error) {
	return false, fmt.Errorf("%w: a node runs on Linux or macOS, but this system is %s", errors.ErrUnsupported,
		runtime.GOOS)
}

// Unlock does nothing.
func Unlock(*os.File) error { return nil }

// DiskSpace returns zeros.
func DiskSpace(string) (free, size uint64) { return 0, 0 }

// IsSameVolume returns false.
func IsSameVolume(_, _ string) bool { return false }

// FileLimit returns a conservative default.
func FileLimit() int64 { return defaultFileLimit }

// ShutDown does nothing.
func ShutDown(uintptr) {}

// LockID returns "".
func LockID(string) string { return "" }

// CPUTime returns false.
func CPUTime() (used time.Duration, ok bool) { return 0, false }
