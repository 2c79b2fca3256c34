package command

import (
	"os"
	"os/signal"
	"syscall"

	"github.com/stavedb/stave/internal/base/lossy"
)

// DetachOutput makes a long-running command independent of whatever reads its standard output and standard error.
// The reader can exit or stop reading, and the command still serves and can be stopped. If noteDrops is true, a
// line of text reports dropped output. It does nothing unless the command owns its process.
func (inv *Invocation) DetachOutput(noteDrops bool) {
	f, ok := inv.Stderr.(*os.File)
	if !ok {
		return
	}

	// By default, Go terminates the process when a write to one of these descriptors fails with EPIPE. Unlike
	// signal.Ignore, this is not inherited.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)

	out := lossy.NewWriter(inv.Stdout, false)
	errs := lossy.NewWriter(f, noteDrops)
	inv.Stdout = out
	inv.Stderr = errs
	inv.flush = func() {
		out.Flush()
		errs.Flush()
	}
}

// IsDetached reports whether DetachOutput has taken effect.
func (inv *Invocation) IsDetached() bool { return inv.flush != nil }
