package main

import (
	"context"
	"fmt"

	"github.com/stavedb/stave/test/interop/internal/cutover"
	"github.com/stavedb/stave/test/interop/internal/ensemble"
)

// runMigrate replaces a running ZooKeeper ensemble with Stave, while unmodified Apache Fluss and Curator clients
// keep their sessions.
func runMigrate(ctx context.Context, dir string) error {
	fmt.Println("The first run downloads ZooKeeper, Curator, Fluss and Flink.")
	if err := cutover.Run(ctx, cutover.Config{
		Dir: dir, Version: ensemble.ZooKeeper39,
		Logf: func(format string, args ...any) { fmt.Printf(format+"\n", args...) },
	}); err != nil {
		return err
	}

	fmt.Println("\nStave has replaced ZooKeeper. No client restarted, no session expired, and no write was lost.")
	return nil
}
