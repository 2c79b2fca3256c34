package cli

import (
	"context"
	"os"
	"os/signal"
	"syscall"
)

// Main runs the binary and returns its exit code.
func Main() int {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop) // a second signal ends the program at once
	a := &app{in: os.Stdin, out: os.Stdout, errs: os.Stderr, env: os.LookupEnv}
	return a.run(ctx, os.Args[1:])
}
