package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stavedb/stave"
	"github.com/stavedb/stave/admin"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/tablet"
	"github.com/stavedb/stave/tablet/replog"
)

const (
	database = "kv"
	table    = database + ".rows"

	shutdownGrace = 2 * time.Second
	retryPause    = 500 * time.Millisecond
)

// config has everything that run takes from its environment, so that tests can run it on a simulated network.
type config struct {
	node      stave.Config
	serverID  catalog.ServerID
	addr      string
	tabletDir string
	adoptFrom string
	ttl       time.Duration
	// retainedRecords is how far a follower can fall behind before it has to copy all rows of a bucket.
	retainedRecords catalog.LogOffset

	logger *slog.Logger
	listen func(addr string) (net.Listener, error)
	dial   func(ctx context.Context, addr string) (net.Conn, error)
}

// run serves requests until ctx is done or a part fails. The parts stop in the reverse order of their starts.
func run(ctx context.Context, cfg config) (err error) {
	defer func() {
		if ctx.Err() != nil && errors.Is(err, context.Canceled) {
			err = nil // a signal has interrupted the startup
		}
	}()

	// Listen first, so that an address that is in use is never registered.
	listener, err := cfg.listen(cfg.addr)
	if err != nil {
		return err
	}
	defer listener.Close() //nolint:errcheck // already closed, unless the startup failed

	registry := prometheus.NewRegistry()
	cfg.node.Registerer = registry
	cfg.node.Logger = cfg.logger
	node, err := stave.Start(ctx, cfg.node)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, node.Close()) }()

	peers := newPeerClient(cfg.node.TLS, cfg.dial)
	defer peers.close()

	// This waits for a quorum, for a restore, or for an operator to add the node.
	store := newStore(cfg.tabletDir, peers)
	settings := tablet.Config{ID: cfg.serverID, Addr: cfg.addr, Dir: cfg.tabletDir, TTL: cfg.ttl, Logger: cfg.logger}
	settings.AdoptFrom = cfg.adoptFrom
	buckets, err := replog.Start(ctx, node.Client(), replog.Config{Tablet: settings, Store: store})
	if err != nil {
		return err
	}
	defer buckets.Close() //nolint:errcheck // serve has closed it, unless the startup failed
	store.server.Store(buckets)
	registry.MustRegister(tabletCollector{server: buckets})

	router, err := openTable(ctx, node.Client(), cfg.logger)
	if err != nil {
		return fmt.Errorf("open table %s: %w", table, err)
	}
	defer func() { err = errors.Join(err, router.Close()) }()

	s := &service{
		machine: admin.Machine{Node: cfg.node.ID, Server: catalog.Some(cfg.serverID)},
		node:    node, tablet: buckets, store: store, router: router, peers: peers, metrics: registry,
	}
	return s.serve(ctx, cfg, tls.NewListener(listener, cfg.node.TLS.Server(tls.RequireAndVerifyClientCert, "http/1.1")))
}

// openTable creates the table unless it exists, and returns its router. In a new cluster, that waits until there
// are enough tablet servers for the replicas.
func openTable(ctx context.Context, c *client.Client, logger *slog.Logger) (*client.Router, error) {
	open := func() (*client.Router, error) {
		if err := c.CreateDatabase(ctx, database); err != nil {
			return nil, err
		}
		err := c.CreateTable(ctx, table, client.TableSpec{
			Columns:           []catalog.NewColumn{{Name: "part", Type: "STRING"}, {Name: "key", Type: "STRING"}},
			PrimaryKey:        []string{"part", "key"},
			PartitionKeys:     []string{"part"},
			Buckets:           4,
			ReplicationFactor: 3,
		})
		if err != nil {
			return nil, err
		}
		return c.OpenRouter(ctx, table)
	}

	for attempt := 0; ; attempt++ {
		router, err := open()
		lacksServers := errors.Is(err, catalog.ErrInvalidReplicationFactor)
		lacksQuorum := errors.Is(err, catalog.ErrUnavailable) || errors.Is(err, catalog.ErrOutcomeUnknown)
		if !lacksServers && !lacksQuorum {
			return router, err
		}
		if attempt == 0 {
			logger.Info("waiting for the other machines", "reason", err)
		}

		select {
		case <-time.After(retryPause):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// serve runs the HTTP server and the maintenance of the buckets, and then stops them gracefully.
func (s *service) serve(ctx context.Context, cfg config, listener net.Listener) error {
	var tasks sync.WaitGroup
	defer tasks.Wait()

	web := &http.Server{
		Handler:           s.handler(),
		ReadHeaderTimeout: 10 * time.Second,
		IdleTimeout:       5 * time.Minute,
		ErrorLog:          slog.NewLogLogger(cfg.logger.Handler(), slog.LevelDebug),
	}
	webFailed := make(chan error, 1)
	tasks.Go(func() { webFailed <- web.Serve(listener) })
	tasks.Go(func() { s.keepTrimming(cfg.retainedRecords, cfg.logger) })
	cfg.logger.Info("serving rows", "addr", cfg.addr)

	var cause error
	select {
	case <-ctx.Done():
	case cause = <-webFailed:
	case <-s.tablet.Done():
		cause = fmt.Errorf("the tablet server has stopped: %w", s.tablet.Err())
	case <-s.node.Done():
		cause = fmt.Errorf("the node has stopped: %w", s.node.Err())
	}

	// The handover needs both the node and the HTTP server, from which the next leaders fetch the last records.
	if err := s.tablet.Close(); err != nil {
		cfg.logger.Warn("the buckets will move when the lease expires", "error", err) // no row is lost
	}
	return errors.Join(cause, shutDown(web))
}

// canStop tells a deployment tool whether it may stop this process. A signal does not wait for that, because it may
// be meant for all machines.
func (s *service) canStop(w http.ResponseWriter, r *http.Request) {
	verdict, err := admin.New(s.node.Client()).CheckStop(r.Context(), s.machine)
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	if !verdict.Safe {
		http.Error(w, strings.Join(verdict.Reasons, "\n"), http.StatusServiceUnavailable)
		return
	}
	w.WriteHeader(http.StatusNoContent)
}

// shutDown stops an HTTP server. It interrupts the requests that outlast the grace period.
func shutDown(web *http.Server) error {
	ctx, cancel := context.WithTimeout(context.Background(), shutdownGrace)
	defer cancel()

	err := web.Shutdown(ctx)
	if errors.Is(err, context.DeadlineExceeded) {
		return web.Close()
	}
	return err
}
