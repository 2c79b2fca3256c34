// Package cli implements the commands of the stave binary.
package cli

import (
	"context"
	"io"
	"net"
	"os"
	"os/signal"
	"syscall"

	"github.com/stavedb/stave"
)

// Process is the environment of a command.
type Process struct {
	Stdin          io.Reader
	Stdout, Stderr io.Writer
	LookupEnv      func(string) (string, bool)
	// Dial connects to nodes. If it is nil, TCP is used.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
	// Start starts the node for "stave server". If it is nil, stave.Start is used. Tests set it to
	// inject faults.
	Start func(context.Context, stave.Config) (*stave.Server, error)
}

// Run executes a command line and returns the exit code. The arguments must not include the name of
// the binary.
func Run(ctx context.Context, p Process, args []string) int {
	a := &app{in: p.Stdin, out: p.Stdout, errs: p.Stderr, env: p.LookupEnv, dial: p.Dial, start: p.Start}
	return a.run(ctx, args)
}

// Main executes the command line of this process until it is done or interrupted, and returns the
// exit code.
func Main() int {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop) // a second signal terminates the process immediately
	return Run(ctx, Process{Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr, LookupEnv: os.LookupEnv}, os.Args[1:])
}
