// Package machine runs everything that a server with replicated rows needs besides its storage: a node, a tablet server
// of package replog, and one HTTPS port for its clients and the other machines.
//
//	m, err := machine.Start(ctx, cfg, func(t *replog.Transport) replog.Store { return newStore(cfg.Tablet.Dir, t) })
//	if err != nil {
//		return err
//	}
//	defer m.Close()
//	m.Handle("GET /events", catalog.Permission{Role: catalog.Reader, Database: "shop"}, listEvents)
//	return m.Serve(ctx)
//
// Package staveflag fills the [Config] from flags. docs/guides/local-disks.md is the guide.
//
// This package is stable.
package machine

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/configerr"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/tablet"
	"github.com/stavedb/stave/tablet/replog"
)

const (
	// shutdownGrace is how long the requests in flight may continue once the buckets have been handed over.
	shutdownGrace     = 2 * time.Second
	readHeaderTimeout = 10 * time.Second
	idleTimeout       = 5 * time.Minute
	// authorizeInterval is the time between two checks of a long request.
	authorizeInterval = time.Second
)

// Config configures a machine.
type Config struct {
	// Node needs TLS, and a certificate that is valid for Tablet.Addr. If its Registerer is also a prometheus.Gatherer,
	// the machine serves that at /metrics.
	Node stave.Config
	// Tablet needs Dir, and neither Logs nor Store. Its Addr defaults to the listener's, and its Logger to the node's.
	Tablet tablet.Config
	// Addr is the host:port address to listen on. It is required.
	Addr string
	// MaxMessageBytes is as in replog.Config.
	MaxMessageBytes int

	// Listen and Dial replace TCP for the machine's port, as with the methods of stavetest.Host.
	Listen func(addr string) (net.Listener, error)
	Dial   func(ctx context.Context, addr string) (net.Conn, error)
}

// Validate reports all invalid fields. Start calls it.
func (c Config) Validate() error {
	errs := []error{c.Node.Validate()}
	if c.Node.TLS == nil {
		errs = append(errs, configerr.Errorf("%s is required, because the machines exchange rows", configerr.Field("TLS")))
	}

	host, _, err := net.SplitHostPort(c.Addr)
	isWildcard := host == "" || net.ParseIP(host).IsUnspecified()
	switch {
	case err != nil:
		errs = append(errs, configerr.Errorf("%s is %q, want HOST:PORT", configerr.Field("Addr"), c.Addr))
	case isWildcard && c.Tablet.Addr == "":
		errs = append(errs, configerr.Errorf("%s is %q, which other machines cannot connect to; also set %s",
			configerr.Field("Addr"), c.Addr, configerr.Field("Tablet.Addr")))
	}

	type anyStore struct{ replog.Store }
	return errors.Join(append(errs, c.replogConfig(cmp.Or(c.Addr, "-"), anyStore{}).Validate())...)
}

func (c Config) replogConfig(addr string, store replog.Store) replog.Config {
	c.Tablet.Addr = cmp.Or(c.Tablet.Addr, addr)
	c.Tablet.Logger = cmp.Or(c.Tablet.Logger, c.Node.Logger)
	return replog.Config{Tablet: c.Tablet, Store: store, MaxMessageBytes: c.MaxMessageBytes}
}

func (c Config) listen() (net.Listener, error) {
	if c.Listen != nil {
		return c.Listen(c.Addr)
	}
	return net.Listen("tcp", c.Addr)
}

// Machine is a running node and tablet server. Its methods are safe for concurrent use.
type Machine struct {
	// Node, Tablet and Transport are closed by the machine.
	Node      *stave.Server
	Tablet    *replog.Server
	Transport *replog.Transport

	logger    *slog.Logger
	listener  net.Listener
	routes    http.ServeMux
	web       http.Server
	closeOnce sync.Once
	closeErr  error
}

// Start starts the node, calls newStore, and starts the tablet server on that store, which should embed the transport.
// It waits for a quorum, for a restore, or for an operator to add the node. The context only applies to the startup.
//
// The machine accepts no request before Serve is called, and must be closed.
func Start(ctx context.Context, cfg Config, newStore func(*replog.Transport) replog.Store) (*Machine, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}

	// Listen first, so that an address that is in use is never registered.
	listener, err := cfg.listen()
	if err != nil {
		return nil, configerr.Errorf("%s: %w", configerr.Field("Addr"), err)
	}

	m := &Machine{logger: cmp.Or(cfg.Node.Logger, slog.New(slog.DiscardHandler))}
	m.listener = tls.NewListener(listener, cfg.Node.TLS.Server(tls.RequireAndVerifyClientCert, "http/1.1"))
	m.web = http.Server{
		Handler: &m.routes, ReadHeaderTimeout: readHeaderTimeout, IdleTimeout: idleTimeout,
		ErrorLog: slog.NewLogLogger(m.logger.Handler(), slog.LevelDebug),
	}
	if err := m.start(ctx, cfg, newStore); err != nil {
		return nil, errors.Join(err, m.Close())
	}
	return m, nil
}

func (m *Machine) start(ctx context.Context, cfg Config, newStore func(*replog.Transport) replog.Store) (err error) {
	m.Node, err = stave.Start(ctx, cfg.Node)
	if err != nil {
		return err
	}

	m.Transport, err = replog.NewTransport(replog.TransportConfig{
		TLS: cfg.Node.TLS, IsMember: m.Node.HasMember, MaxMessageBytes: cfg.MaxMessageBytes, Dial: cfg.Dial,
	})
	if err != nil {
		return err
	}

	// The certificate is for the configured host, while the system may have chosen the port.
	host, _, _ := net.SplitHostPort(cfg.Addr) // Validate has checked it
	_, port, err := net.SplitHostPort(m.listener.Addr().String())
	if err != nil {
		return err
	}
	settings := cfg.replogConfig(net.JoinHostPort(host, port), newStore(m.Transport))
	if problem := cfg.Node.TLS.Problem(settings.Tablet.Addr); problem != "" {
		m.logger.Warn("certificate needs attention", "problem", problem)
	}

	m.Tablet, err = replog.Start(ctx, m.Node.Client(), settings)
	if err != nil {
		// The node has fields with these names too.
		return configerr.Rename(err, map[configerr.Field]configerr.Field{"ID": "Tablet.ID", "Dir": "Tablet.Dir"})
	}

	m.Transport.Replicate(m.Tablet)
	m.routes.Handle(replog.TransportPath, m.Transport)

	var options []stave.HandlerOption
	if registry, ok := cfg.Node.Registerer.(prometheus.Gatherer); ok {
		options = append(options, stave.WithMetrics(registry))
	}
	m.routes.Handle("GET /metrics", m.Node.Handler(options...))
	return nil
}

// Handle serves a pattern of [http.ServeMux] to the callers that have a permission. Others get status 401 or 403. A long
// request is authorized again every second, and aborted if that fails.
func (m *Machine) Handle(pattern string, need catalog.Permission, handle http.HandlerFunc) {
	m.HandleUnchecked(pattern, func(w http.ResponseWriter, r *http.Request) {
		caller := stave.HTTPCaller(r)
		if err := m.authorize(r.Context(), caller, need); err != nil {
			WriteError(w, err)
			return
		}

		var watcher sync.WaitGroup
		defer watcher.Wait()
		ctx, cancel := context.WithCancelCause(r.Context())
		defer cancel(nil)

		watcher.Go(func() {
			if denial := m.awaitDenial(ctx, caller, need); denial != nil {
				abort(w)
				cancel(denial)
			}
		})
		handle(w, r.WithContext(ctx))
	})
}

func (m *Machine) authorize(ctx context.Context, caller stave.Caller, need catalog.Permission) error {
	ctx, cancel := context.WithTimeout(ctx, m.Node.Client().Timeout())
	defer cancel()
	return m.Node.Authorize(ctx, caller, need)
}

// awaitDenial returns the first error of authorizing a caller again, or nil once ctx is done.
func (m *Machine) awaitDenial(ctx context.Context, caller stave.Caller, need catalog.Permission) error {
	for platform.Sleep(ctx, authorizeInterval) == nil {
		if err := m.authorize(ctx, caller, need); err != nil && ctx.Err() == nil {
			return err
		}
	}
	return nil
}

// abort fails the reads and writes of a request, so that a handler which ignores its context stops too.
func abort(w http.ResponseWriter) {
	connection := http.NewResponseController(w)
	_ = connection.SetReadDeadline(time.Now()) // both only fail if the connection is closed
	_ = connection.SetWriteDeadline(time.Now())
}

// HandleUnchecked is like Handle for a handler that authorizes its callers itself, because the permission depends on
// the request. Any certificate from the cluster's CA reaches it, even after its permissions have been revoked. A
// handler that runs for long must repeat its check.
func (m *Machine) HandleUnchecked(pattern string, handle http.HandlerFunc) {
	m.routes.Handle(pattern, handle)
}

// WriteError responds with an error of Stave. The status is 400 to 404 for the caller's mistakes, and otherwise 503.
func WriteError(w http.ResponseWriter, err error) {
	status := http.StatusServiceUnavailable
	switch {
	case errors.Is(err, catalog.ErrInvalidArgument), errors.Is(err, catalog.ErrPartitionSpecInvalid):
		status = http.StatusBadRequest
	case errors.Is(err, catalog.ErrAuthenticate):
		status = http.StatusUnauthorized
	case errors.Is(err, catalog.ErrAuthorization):
		status = http.StatusForbidden
	case errors.Is(err, catalog.ErrDatabaseNotExist), errors.Is(err, catalog.ErrTableNotExist):
		status = http.StatusNotFound
	}
	http.Error(w, err.Error(), status)
}

// Serve serves requests until ctx is done or a part fails, and then closes the machine. It returns nil after a clean
// shutdown. Call it once, after adding the handlers of the machine and of its transport.
func (m *Machine) Serve(ctx context.Context) error {
	var serving sync.WaitGroup
	defer serving.Wait()

	webFailed := make(chan error, 1)
	serving.Go(func() { webFailed <- m.web.Serve(m.listener) })
	m.logger.Info("serving rows", "addr", m.listener.Addr())

	var cause error
	select {
	case <-ctx.Done():
	case cause = <-webFailed:
	case <-m.Tablet.Done():
		cause = fmt.Errorf("the tablet server has stopped: %w", m.Tablet.Err())
	case <-m.Node.Done():
		cause = fmt.Errorf("the node has stopped: %w", m.Node.Err())
	}
	return errors.Join(cause, m.Close())
}

// Close hands the buckets over, and then stops the port and the node. Later calls return the same error.
func (m *Machine) Close() error {
	m.closeOnce.Do(func() { m.closeErr = m.close() })
	return m.closeErr
}

func (m *Machine) close() error {
	// The handover needs both the node and the port, from which the next leaders fetch the last records.
	if m.Tablet != nil {
		if err := m.Tablet.Close(); err != nil {
			m.logger.Warn("the buckets will move when the lease expires", "error", err) // no row is lost
		}
	}

	ctx, cancel := context.WithTimeout(context.Background(), shutdownGrace)
	defer cancel()
	if err := m.web.Shutdown(ctx); err != nil {
		_ = m.web.Close() // it interrupts the remaining requests, and could only repeat an error of the listener
	}
	_ = m.listener.Close() // it is already closed if it was served

	if m.Transport != nil {
		m.Transport.Close()
	}
	if m.Node == nil {
		return nil
	}
	return m.Node.Close()
}
