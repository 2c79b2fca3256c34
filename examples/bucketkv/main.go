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

func main() {
	cfg := kv.Config{ID: -1}
	endpoints := flag.String("endpoints", "127.0.0.1:7401", "comma-separated list of cluster endpoints")
	flag.Func("id", "ID of this server (0 or greater)", func(s string) error {
		n, err := strconv.ParseInt(s, 10, 32)
		cfg.ID = catalog.ServerID(n)
		return err
	})

	flag.StringVar(&cfg.Dir, "dir", "", "bucket directory, shared by all servers")
	listen := flag.String("listen", "127.0.0.1:0", "address to listen on")
	flag.StringVar(&cfg.Address, "advertise", "", "address to advertise to clients (default: the listen address)")
	flag.DurationVar(&cfg.TTL, "ttl", 10*time.Second, "TTL of the server's lease")
	flag.DurationVar(&cfg.Snapshots, "snapshots", 0,
		"interval between snapshots of buckets with new rows (0 disables snapshots)")
	stats := flag.String("stats", "", "print the bucket sizes of this table and exit")
	flag.Parse()
	var err error
	if *stats != "" {
		err = printStats(*endpoints, *stats)
	} else {
		err = run(*endpoints, *listen, cfg)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

func run(endpoints, listen string, cfg kv.Config) error {
	if cfg.ID < 0 || cfg.Dir == "" || cfg.TTL < time.Second {
		return errors.New("--id (0 or greater) and --dir are required, and --ttl must be at least 1s")
	}

	c, err := client.New(strings.Split(endpoints, ","), client.WithName(fmt.Sprint("bucketkv-", cfg.ID)))
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()

	l, err := net.Listen("tcp", listen)
	if err != nil {
		return err
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	fmt.Println("serving on", l.Addr())
	cfg.Client = c
	cfg.Logger = slog.Default()
	return kv.New(cfg).Run(ctx, l)
}

func printStats(endpoints, path string) error {
	c, err := client.New(strings.Split(endpoints, ","))
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()

	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()

	table, err := kv.OpenTable(ctx, c, path)
	if err != nil {
		return err
	}
	defer func() { _ = table.Close() }()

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
