// Package cli assembles the commands of the stave binary, and has their end-to-end tests. Each topic has a package
// below this one. These do not import each other: what they share is in package command.
package cli

import (
	"context"
	"io"
	"net"
	"os"
	"os/signal"
	"syscall"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/cmd/internal/cli/command"
)

// Process is the environment of a command.
type Process struct {
	Stdin          io.Reader
	Stdout, Stderr io.Writer
	LookupEnv      func(string) (string, bool)
	// Environ lists the environment, as os.Environ does. It is only checked for misspelled names.
	Environ []string
	// Dial connects to nodes. If it is nil, TCP is used.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
	// Start starts the node for "stave server". If it is nil, stave.Start is used. Tests set it to
	// inject faults.
	Start func(context.Context, stave.Config) (*stave.Server, error)
}

// Run executes a command line and returns the exit code. The arguments must not include the name of
// the binary.
func Run(ctx context.Context, p Process, args []string) int {
	inv := &command.Invocation{
		Stdin:     p.Stdin,
		Stdout:    p.Stdout,
		Stderr:    p.Stderr,
		LookupEnv: p.LookupEnv,
		Environ:   p.Environ,
		Dial:      p.Dial,
		Start:     p.Start,
	}
	return run(ctx, inv, args)
}

// Main executes the command line of this process until it is done or interrupted, and returns the
// exit code.
func Main() int {
	if len(os.Args) > 1 && os.Args[1] == "server" {
		restartWithTimerSlack()
	}
	raiseProcessors(os.LookupEnv)

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop) // a second signal terminates the process immediately
	p := Process{Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr, LookupEnv: os.LookupEnv, Environ: os.Environ()}
	return Run(ctx, p, os.Args[1:])
}
