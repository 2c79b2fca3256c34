package main

import (
	"context"
	"errors"
	"flag"
	"os"
	"os/exec"
	"syscall"

	"github.com/stavedb/stave/bench/slowsync"
)

// runSlowSync runs a command, and delays every fsync and fdatasync of its process tree.
func runSlowSync(ctx context.Context, args []string) error {
	flags := flag.NewFlagSet("bench slowsync", flag.ExitOnError)
	delay := flags.Duration("delay", slowsync.CloudDisk, "time added to each sync")
	if err := flags.Parse(args); err != nil {
		return err
	}
	if flags.NArg() == 0 {
		return errors.New("usage: bench slowsync [-delay duration] command [argument ...]")
	}

	cmd := exec.CommandContext(ctx, flags.Arg(0), flags.Args()[1:]...)
	cmd.Stdin = os.Stdin
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	return slowsync.Run(cmd, *delay)
}
