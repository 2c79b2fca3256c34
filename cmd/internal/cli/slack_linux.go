package cli

import (
	"os"
	"os/exec"
	"runtime"
	"time"

	"golang.org/x/sys/unix"
)

const (
	defaultTimerSlack = 50 * time.Microsecond
	// nodeTimerSlack lets the Go runtime's monitor thread sleep through a write. It polls every 20 µs, which is
	// otherwise the largest cost of a lone one.
	nodeTimerSlack = time.Millisecond
)

// restartWithTimerSlack replaces this process with one that has nodeTimerSlack, unless another slack was chosen.
// The monitor thread is already running, and only a privileged process could change that thread's slack.
//
// The slack only saves CPU time, so the function returns if it fails.
func restartWithTimerSlack() {
	runtime.LockOSThread() // the slack belongs to the thread that calls exec
	defer runtime.UnlockOSThread()

	isMainThread := unix.Gettid() == os.Getpid() // another would lose the signal for the death of the parent
	if !isMainThread || timerSlack() != defaultTimerSlack {
		return
	}
	path, isKnown := invokedPath()
	if !isKnown {
		return
	}

	err := unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(nodeTimerSlack), 0, 0, 0)
	if err == nil && timerSlack() == nodeTimerSlack {
		_ = unix.Exec(path, os.Args, os.Environ())
	}
}

// invokedPath returns the path by which this binary was started. Unlike os.Executable, it keeps a symbolic link, after
// which the process is named.
func invokedPath() (path string, isKnown bool) {
	path, err := exec.LookPath(os.Args[0])
	if err != nil {
		return "", false
	}

	invoked, invokedErr := os.Stat(path)
	running, runningErr := os.Stat("/proc/self/exe")
	return path, invokedErr == nil && runningErr == nil && os.SameFile(invoked, running)
}

func timerSlack() time.Duration {
	slack, _ := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0) // an error is not the default either
	return time.Duration(slack)
}
