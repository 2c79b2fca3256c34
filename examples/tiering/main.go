// Command tiering incrementally copies a bucketkv table into Parquet files. See examples/README.md.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/examples/bucketkv/kv"
)

func main() {
	if err := run(os.Args[1:], func(string) {}); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

// run copies the table in rounds. After each step of a round, it calls the step callback with the
// name of that step.
func run(args []string, step func(name string)) error {
	flags := flag.NewFlagSet("tiering", flag.ExitOnError)
	endpoints := flags.String("endpoints", "127.0.0.1:7401", "comma-separated list of cluster endpoints")
	table := flags.String("table", "shop.orders", "table to copy; must have a primary key")
	dir := flags.String("lake", "", "output directory for the Parquet files")
	every := flags.Duration("every", 10*time.Second,
		"interval between rounds (0 exits when there is nothing left to copy)")
	_ = flags.Parse(args)
	if *dir == "" || *every < 0 {
		return errors.New("--lake is required, and --every must not be negative")
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	c, err := client.New(strings.Split(*endpoints, ","), client.WithName("tiering"))
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()

	t, err := kv.OpenTable(ctx, c, *table)
	if err != nil {
		return err
	}
	defer func() { _ = t.Close() }()

	l, err := openLake(*dir)
	if err != nil {
		return err
	}
	defer func() { _ = l.close() }()

	s := service{client: c, path: *table, table: t, lake: l, step: step}
	for {
		rows, err := s.round(ctx)
		switch {
		case ctx.Err() != nil:
			return nil
		case err != nil && (*every == 0 || errors.Is(err, catalog.ErrRestored)): // a RESTORED error is permanent
			return err
		case err != nil:
			fmt.Fprintln(os.Stderr, "will retry in the next round:", err)
		case rows == 0 && *every == 0:
			return nil
		}

		select {
		case <-time.After(*every):
		case <-ctx.Done():
		}
	}
}
