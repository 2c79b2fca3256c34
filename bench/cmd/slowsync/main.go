// Command slowsync runs a command, and delays every fsync and fdatasync of its process tree.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"syscall"

	"github.com/stavedb/stave/bench/cluster"
	"github.com/stavedb/stave/bench/slowsync"
)

func main() {
	delay := flag.Duration("delay", slowsync.CloudDisk, "time added to each sync")
	flag.Parse()
	if flag.NArg() == 0 {
		fmt.Fprintln(os.Stderr, "usage: slowsync [-delay duration] command [argument ...]")
		os.Exit(2)
	}

	ctx, stop := cluster.SignalContext()
	cmd := exec.CommandContext(ctx, flag.Arg(0), flag.Args()[1:]...)
	cmd.Stdin = os.Stdin
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	err := slowsync.Run(cmd, *delay)
	stop()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.Exited() {
		os.Exit(exit.ExitCode())
	} else if err != nil {
		fmt.Fprintln(os.Stderr, "slowsync:", err)
		os.Exit(1)
	}
}
