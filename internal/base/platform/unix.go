//go:build linux || darwin

package platform

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"
)

// TryLock locks a file or directory. It returns false and no error if another open file holds a conflicting lock.
func TryLock(f *os.File, mode LockMode) (bool, error) {
	how := syscall.LOCK_EX
	if mode == Shared {
		how = syscall.LOCK_SH
	}

	err := syscall.Flock(int(f.Fd()), how|syscall.LOCK_NB)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		return false, nil
	}
	return err == nil, err
}

// Unlock releases the lock of TryLock, even if a child process shares the descriptor.
func Unlock(f *os.File) error { return syscall.Flock(int(f.Fd()), syscall.LOCK_UN) }

// DiskSpace returns the available and total bytes of the file system that contains path, or zeros if
// they are unknown. None are available if no files can be created.
func DiskSpace(path string) (free, size uint64) {
	var fs syscall.Statfs_t
	if err := syscall.Statfs(path, &fs); err != nil {
		return 0, 0
	}
	return spaceOf(&fs)
}

// IsSameVolume reports whether two paths exist, and are on one file system.
func IsSameVolume(a, b string) bool {
	var first, second syscall.Stat_t
	return syscall.Stat(a, &first) == nil && syscall.Stat(b, &second) == nil && first.Dev == second.Dev
}

// minFreeInodes leaves room for the few files that a full server still writes, such as snapshots and checkpoints.
const minFreeInodes = 64

func spaceOf(fs *syscall.Statfs_t) (free, size uint64) {
	size = fs.Blocks * blockBytes(fs)
	hasFixedInodes := fs.Files > 0 // Btrfs and others report none
	if hasFixedInodes && fs.Ffree < minFreeInodes {
		return 0, size
	}
	return fs.Bavail * blockBytes(fs), size
}

// FileLimit returns the number of file descriptors that the process may open.
func FileLimit() int64 {
	var l syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &l); err != nil {
		return defaultFileLimit
	}
	return int64(min(l.Cur, 1<<30))
}

// ShutDown shuts a socket down, and with it every copy of its descriptor. Only Linux supports this
// for a listening socket.
func ShutDown(fd uintptr) {
	_ = syscall.Shutdown(int(fd), syscall.SHUT_RDWR) // best effort
}

// LockID identifies the lock on a file: two processes that get the same ID cannot both hold an exclusive lock on it.
// A copy of the file has another ID, and so has the file itself on another machine or after a reboot. LockID returns
// "" if it cannot tell, which it only can on Linux.
func LockID(path string) string {
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return ""
	}
	var file syscall.Stat_t
	if err := syscall.Stat(path, &file); err != nil {
		return ""
	}
	return fmt.Sprintf("%s %d %d", bytes.TrimSpace(boot), file.Dev, file.Ino)
}

// CPUTime returns the CPU time that all threads of this process have used. The result is false if that is unknown.
func CPUTime() (used time.Duration, ok bool) {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		return 0, false
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano()), true
}
