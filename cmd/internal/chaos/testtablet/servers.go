// Package testtablet runs tablet servers against a cluster under test and writes rows to them
// through the router. Each server is an examples/bucketkv server in its own process. Tests kill and
// restart the servers while tables are rescaled and cluster nodes fail. Throughout, a key must stay
// in the same bucket of its partition, a bucket must have one writer at a time, and acknowledged
// rows must remain readable.
package testtablet

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/examples/bucketkv/kv"
)

// Subcommand is the first command-line argument of a tablet server process. A binary that receives
// it must call Serve.
const Subcommand = "tablet"

// ttl is the lease TTL of a tablet server.
const ttl = 2 * time.Second

// Servers is a set of tablet servers that share one directory.
type Servers struct {
	c   *cluster.Cluster
	dir string

	mu      sync.Mutex
	running map[int]*exec.Cmd
}

// New returns an empty set of tablet servers for a cluster.
func New(c *cluster.Cluster) *Servers {
	return &Servers{c: c, dir: filepath.Join(c.Dir(), "buckets"), running: map[int]*exec.Cmd{}}
}

// Start starts a server without waiting for it to become ready.
func (s *Servers) Start(id int) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.running[id] != nil {
		return fmt.Errorf("tablet server %d is already running", id)
	}

	cmd, err := s.c.ClientProcess(Subcommand, strconv.Itoa(id), s.dir, strings.Join(s.c.Endpoints(), ","))
	if err != nil {
		return err
	}
	if _, err := cmd.StdinPipe(); err != nil { // the pipe closes when the parent exits
		return err
	}

	cmd.Stderr = os.Stderr
	if err := cmd.Start(); err != nil {
		return err
	}

	s.running[id] = cmd
	return nil
}

// Kill terminates a server abruptly.
func (s *Servers) Kill(id int) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	cmd := s.running[id]
	if cmd == nil {
		return fmt.Errorf("tablet server %d is not running", id)
	}
	delete(s.running, id)
	if err := cmd.Process.Kill(); err != nil {
		return fmt.Errorf("tablet server %d exited unexpectedly: %w", id, err)
	}
	_ = cmd.Wait() // returns an error, because the process was killed
	return nil
}

// Close kills all running servers.
func (s *Servers) Close() error {
	s.mu.Lock()
	var ids []int
	for id := range s.running {
		ids = append(ids, id)
	}
	s.mu.Unlock()
	var errs []error
	for _, id := range ids {
		errs = append(errs, s.Kill(id))
	}
	return errors.Join(errs...)
}

// Serve is the main function of a tablet server process. It returns when the parent process exits.
func Serve(dial func(context.Context, string) (net.Conn, error), args []string) error {
	if len(args) != 3 {
		return fmt.Errorf("arguments %q: want ID, directory and endpoints", args)
	}

	id, err := strconv.ParseInt(args[0], 10, 32)
	if err != nil {
		return err
	}

	opts := []client.Option{client.WithDialer(dial), client.WithName("tablet-" + args[0])}
	if dir := os.Getenv("STAVE_CERTS_DIR"); dir != "" {
		opts = append(opts, client.WithCertsDir(dir))
	}

	c, err := client.New(strings.Split(args[2], ","), opts...)
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()

	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}

	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	go func() {
		defer cancel()
		_, _ = io.Copy(io.Discard, os.Stdin) // stdin is closed when the parent exits
	}()

	s := kv.New(kv.Config{
		ID: catalog.ServerID(id), Dir: args[1], TTL: ttl, Client: c, Logger: slog.New(slog.DiscardHandler),
	})
	return s.Run(ctx, l)
}
