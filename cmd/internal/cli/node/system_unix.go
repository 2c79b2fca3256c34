//go:build unix

package node

import (
	"os"
	"os/signal"

	"golang.org/x/sys/unix"
)

// failBackgroundReads makes a read of the terminal fail in a background job, instead of stopping the process.
func failBackgroundReads() { signal.Ignore(unix.SIGTTIN) }

// isInForeground reports whether this process is in the foreground of a terminal.
func isInForeground(terminal *os.File) bool {
	foreground, err := unix.IoctlGetInt(int(terminal.Fd()), unix.TIOCGPGRP)
	return err == nil && foreground == unix.Getpgrp()
}
