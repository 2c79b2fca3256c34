// Package replica implements the replicating tablet server of the fault tests, and its client.
// The same code runs as a process and in virtual time. Package cluster starts the servers and
// injects their faults.
package replica

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/raftnode"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

// Subcommand is the first command-line argument of a server process. The second argument is its
// Config, encoded as JSON.
const Subcommand = "replica"

// TTL is the lease TTL of a server. It also limits the lag of a follower, a drain, and each call to
// the cluster.
const TTL = 2 * time.Second

// Config configures a server.
type Config struct {
	ID catalog.ServerID
	// Dir holds all files that a disk failure destroys.
	Dir, Addr string
	NoSync    bool
	// Endpoints lists the API addresses of the cluster. CertsDir is empty if it does not use TLS.
	Endpoints []string
	CertsDir  string
	// DelayFile is the file that diverts ISR changes while it exists; see DelayISRChanges.
	DelayFile string
}

// Serve runs a server until ctx is done, and then shuts it down cleanly. It returns an error if the
// server fails to start or stops on its own.
func Serve(ctx context.Context, cfg Config, network raftnode.Network, log *slog.Logger) error {
	if err := os.MkdirAll(cfg.Dir, 0o755); err != nil {
		return err
	}

	l, err := network.Listen(cfg.Addr)
	if err != nil {
		return err
	}

	var h handler
	web := http.Server{Handler: &h}
	var serving sync.WaitGroup
	serving.Go(func() { _ = web.Serve(l) }) // the listener fails only if it is closed
	defer serving.Wait()
	defer func() { _ = web.Close() }()

	dial, err := divertingDialer(cfg, network.Dial)
	if err != nil {
		return err
	}

	// A batch would hide the ISR changes from the dialer.
	c, err := client.New(cfg.Endpoints, client.WithDialer(dial), client.WithBatching(false), client.WithTimeout(TTL))
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()

	logs := &store{dir: cfg.Dir, peers: NewClient(network.Dial)}
	defer logs.peers.Close()

	s, err := tablet.Start(ctx, c, tablet.Config{
		ID: cfg.ID, Addr: cfg.Addr, Dir: filepath.Join(cfg.Dir, "tablet"), Logs: logs, NoSync: cfg.NoSync,
		TTL: TTL, MaxLag: TTL, DrainTimeout: TTL, Logger: log,
	})
	if err != nil {
		if errors.Is(err, context.Canceled) {
			return nil
		}
		return err
	}

	h.server.Store(s)
	select {
	case <-s.Done():
		return s.Err()
	case <-ctx.Done():
	}

	if err := s.Close(); err != nil {
		log.Warn("shutdown is incomplete", "error", err) // normal while the cluster is unreachable
	}
	return nil
}

// handler serves the requests of a Client.
type handler struct {
	server atomic.Pointer[tablet.Server] // nil until the server has started
}

func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	response, err := h.serve(r)
	if err != nil {
		http.Error(w, routing.FormatError(err), http.StatusConflict)
		return
	}
	w.Write(response)
}

func (h *handler) serve(r *http.Request) ([]byte, error) {
	s := h.server.Load()
	if s == nil {
		return nil, tablet.ErrLeaseExpired
	}

	body, err := io.ReadAll(r.Body)
	switch {
	case err != nil || r.URL.Path == "/started":
		return nil, err
	case r.URL.Path == "/fetch":
		return s.ServeFetch(r.Context(), body)
	}

	req, err := routing.ParseRequest(r.Header.Get(bucketHeader))
	if err != nil {
		return nil, err
	}

	epoch, err := s.CheckEpoch(req)
	if err != nil {
		return nil, err
	}
	if r.URL.Path == "/append" {
		offset, err := s.Append(r.Context(), req, body)
		if err != nil {
			return nil, err
		}
		return json.Marshal(Ack{offset, epoch})
	}

	scan := Scan{Epoch: epoch}
	if err := json.Unmarshal(body, &scan.From); err != nil {
		return nil, err
	}

	scan.Next, err = s.Read(r.Context(), req, scan.From, func(offset catalog.LogOffset, data []byte) bool {
		scan.Rows = append(scan.Rows, Row{offset, string(data)})
		return true
	})
	if err != nil {
		return nil, err
	}
	return json.Marshal(scan)
}
