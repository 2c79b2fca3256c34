// Command sharded is a key-value server that runs as three processes. Each process embeds a Stave
// node, serves the buckets that it leads, and forwards other requests. Values are stored as files
// in a directory that all three share.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/stavedb/stave"
)

const (
	maxRequestBytes = 1 << 20
	shutdownGrace   = 2 * time.Second
)

func main() {
	opts, err := parseFlags(os.Args[1:])
	if err != nil {
		fmt.Fprintf(os.Stderr, "sharded: %v; see -help\n", err)
		os.Exit(2)
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err = run(ctx, opts)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "sharded:", err)
		os.Exit(1)
	}
}

type options struct {
	id    int
	peers []string // Raft addresses, indexed by ID
	addr  string
	dir   string
}

func parseFlags(args []string) (options, error) {
	var opts options
	flags := flag.NewFlagSet("sharded", flag.ExitOnError)
	flags.IntVar(&opts.id, "id", 0, "index of this process in -peers")
	flags.StringVar(&opts.addr, "addr", "127.0.0.1:8000", "HTTP address of this process")
	flags.StringVar(&opts.dir, "dir", "sharded-data", "data directory, shared by all processes")
	peers := flags.String("peers", "127.0.0.1:7700,127.0.0.1:7701,127.0.0.1:7702",
		"comma-separated Raft addresses of all processes")
	if err := flags.Parse(args); err != nil {
		return options{}, err
	}
	if flags.NArg() > 0 {
		return options{}, fmt.Errorf("unexpected argument %q", flags.Arg(0))
	}

	opts.peers = strings.Split(*peers, ",")
	if slices.Contains(opts.peers, "") {
		return options{}, fmt.Errorf("-peers is %q, want comma-separated HOST:PORT", *peers)
	}
	if opts.id < 0 || opts.id >= len(opts.peers) {
		return options{}, fmt.Errorf("-id is %d, want 0 to %d", opts.id, len(opts.peers)-1)
	}
	return opts, nil
}

func (o options) nodeConfig() stave.Config {
	peers := map[string]string{}
	for i, addr := range o.peers {
		peers[strconv.Itoa(i)] = addr
	}

	id := strconv.Itoa(o.id)
	return stave.Config{ID: id, Dir: filepath.Join(o.dir, "node"+id), Peers: peers}
}

// run serves requests until ctx is done or a component fails.
func run(ctx context.Context, opts options) (err error) {
	// Listen first, so that an address that is in use is never registered.
	listener, err := net.Listen("tcp", opts.addr)
	if err != nil {
		return err
	}
	defer listener.Close() //nolint:errcheck // already closed, unless the startup failed

	node, err := stave.Start(ctx, opts.nodeConfig())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, node.Close()) }()

	log.Print("waiting for a quorum")
	shard, err := startShard(ctx, node.Client(), opts)
	if err != nil && ctx.Err() != nil {
		return nil // stopped by a signal
	}
	if err != nil {
		return err
	}

	server := &http.Server{Handler: newHandler(node, shard), ReadHeaderTimeout: time.Minute}
	served := make(chan error, 1)
	go func() { served <- server.Serve(listener) }()
	log.Print("serving on ", listener.Addr())

	select {
	case <-ctx.Done():
	case err = <-served:
	case <-shard.tablet.Done():
		err = fmt.Errorf("tablet server stopped: %w", shard.tablet.Err())
	case <-node.Done():
		err = fmt.Errorf("node stopped: %w", node.Err())
	}

	// Transfer the buckets first. Until then, the other processes send their requests here.
	if err := shard.close(); err != nil {
		// This is expected in the last process to stop, which has no quorum.
		log.Print("the buckets will move when the lease expires: ", err)
	}
	return errors.Join(err, shutDown(server))
}

func newHandler(node *stave.Server, shard *shard) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /kv/{day}/{key}", shard.forward)
	mux.HandleFunc("PUT /kv/{day}/{key}", shard.forward)
	mux.HandleFunc("/bucket/kv/{day}/{key}", shard.serve)
	// This example has no users. A real server passes stave.WithPrincipal instead.
	mux.Handle("/stave/", http.StripPrefix("/stave", node.Handler(stave.WithoutAuthentication())))
	return http.MaxBytesHandler(mux, maxRequestBytes)
}

// shutDown stops an HTTP server. It interrupts the requests that outlast the grace period.
func shutDown(server *http.Server) error {
	ctx, cancel := context.WithTimeout(context.Background(), shutdownGrace)
	defer cancel()

	err := server.Shutdown(ctx)
	if errors.Is(err, context.DeadlineExceeded) {
		return server.Close()
	}
	return err
}
