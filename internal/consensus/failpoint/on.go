//go:build stave_failpoints

package failpoint

import (
	"sync/atomic"
	"syscall"
)

type armed struct {
	name string
	left atomic.Int64
}

var current atomic.Pointer[armed]

// Arm arranges for the process to be killed with SIGKILL when it hits the named failpoint for the
// nth time, counting from 1.
func Arm(name string, nth int64) {
	a := &armed{name: name}
	a.left.Store(nth)
	current.Store(a)
}

// Hit kills the process if the named failpoint is armed and this is its nth hit.
func Hit(name string) {
	if a := current.Load(); a != nil && a.name == name && a.left.Add(-1) == 0 {
		_ = syscall.Kill(syscall.Getpid(), syscall.SIGKILL)
		select {}
	}
}
