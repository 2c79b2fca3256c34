// Command bucketkv is a small tablet server. See examples/README.md.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/examples/bucketkv/kv"
)

const usage = `Usage:
  bucketkv --id ID --dir DIR [flags]   serve buckets
  bucketkv --stats TABLE               print the sizes of a table's buckets
  bucketkv load [flags]                write and verify rows; see 'bucketkv load --help'
`

const (
	defaultEndpoints = "127.0.0.1:7401"
	statsTimeout     = 30 * time.Second
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, os.Args[1:])
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "bucketkv:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	if len(args) > 0 && args[0] == "load" {
		return runLoad(ctx, args[1:])
	}

	flags := flag.NewFlagSet("bucketkv", flag.ExitOnError)
	flags.Usage = func() {
		fmt.Fprintf(os.Stderr, "%s\nFlags:\n", usage)
		flags.PrintDefaults()
	}

	cfg := kv.Config{ID: -1}
	endpoints := flags.String("endpoints", defaultEndpoints, "comma-separated list of cluster endpoints")
	listen := flags.String("listen", "127.0.0.1:0", "address to listen on")
	stats := flags.String("stats", "", "print the bucket sizes of this table and exit")
	flags.Func("id", "ID of this server (0 or greater)", func(s string) error {
		n, err := strconv.ParseInt(s, 10, 32)
		cfg.ID = catalog.ServerID(n)
		return err
	})
	flags.StringVar(&cfg.Dir, "dir", "", "bucket directory, shared by all servers")
	flags.StringVar(&cfg.Address, "advertise", "", "address to advertise to clients (default: the listen address)")
	flags.StringVar(&cfg.AdoptFrom, "adopt-from", "", "ID of the lost Raft group that last used --dir, after a recovery")
	flags.DurationVar(&cfg.TTL, "ttl", 10*time.Second, "TTL of the server's lease")
	flags.DurationVar(&cfg.Snapshots, "snapshots", 0,
		"interval between snapshots of buckets with new rows (0 disables snapshots)")
	if err := parseFlags(flags, args); err != nil {
		return err
	}

	if *stats != "" {
		return printStats(ctx, *endpoints, *stats)
	}
	return serve(ctx, *endpoints, *listen, cfg)
}

// parseFlags parses args, which must contain only flags.
func parseFlags(flags *flag.FlagSet, args []string) error {
	if err := flags.Parse(args); err != nil {
		return err
	}
	if flags.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q; see --help", flags.Arg(0))
	}
	return nil
}

// serve runs a tablet server until ctx is done.
func serve(ctx context.Context, endpoints, listen string, cfg kv.Config) (err error) {
	if cfg.ID < 0 || cfg.Dir == "" {
		return errors.New("--id (0 or greater) and --dir are required")
	}
	if cfg.TTL < time.Second {
		return fmt.Errorf("--ttl is %s, want at least 1s", cfg.TTL)
	}

	c, err := client.New(strings.Split(endpoints, ","), client.WithName(fmt.Sprint("bucketkv-", cfg.ID)))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()

	listener, err := net.Listen("tcp", listen)
	if err != nil {
		return err
	}
	fmt.Println("serving on", listener.Addr())

	cfg.Client = c
	cfg.Logger = slog.Default()
	return kv.New(cfg).Run(ctx, listener)
}

func printStats(ctx context.Context, endpoints, path string) (err error) {
	c, err := client.New(strings.Split(endpoints, ","))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()

	ctx, cancel := context.WithTimeout(ctx, statsTimeout)
	defer cancel()

	table, err := kv.OpenTable(ctx, c, path)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, table.Close()) }()

	list, err := table.Stats(ctx)
	if err != nil {
		return err
	}

	var rows int64
	for _, b := range list {
		fmt.Printf("%s: %d rows, log offsets 0 to %d, %d bytes\n", b.Bucket, b.Rows, b.LogEnd, b.Bytes)
		rows += b.Rows
	}

	fmt.Printf("%d rows in %d buckets\n", rows, len(list))
	return nil
}
