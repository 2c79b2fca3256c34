// Demo-migrate replaces a running ZooKeeper ensemble with Stave, while unmodified Apache Fluss and Curator clients
// keep their sessions. It needs Go, Java 17 and Maven.
package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/stavedb/stave/test/interop/internal/cutover"
	"github.com/stavedb/stave/test/interop/internal/ensemble"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "demo-migrate:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	dir, err := os.MkdirTemp("", "stave-demo-migrate-")
	if err != nil {
		return err
	}

	fmt.Println("The first run downloads ZooKeeper, Curator, Fluss and Flink.")
	if err := cutover.Run(ctx, cutover.Config{
		Dir: dir, Version: ensemble.ZooKeeper39,
		Logf: func(format string, args ...any) { fmt.Printf(format+"\n", args...) },
	}); err != nil {
		return fmt.Errorf("%w\nthe logs are in %s", err, dir)
	}

	fmt.Println("\nStave has replaced ZooKeeper. No client restarted, no session expired, and no write was lost.")
	return os.RemoveAll(dir)
}
