package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"time"
	"unicode/utf8"

	"github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/contrib/instrumentation/google.golang.org/grpc/otelgrpc"
	"go.opentelemetry.io/otel/propagation"
	oteltrace "go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/client/internal/call"
	"github.com/stavedb/stave/client/internal/connection"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/base/stalllog"
	"github.com/stavedb/stave/internal/base/tlscreds"
)

// Option defaults and limits.
const (
	// DefaultTimeout is the timeout of a call whose context has no deadline.
	DefaultTimeout = 10 * time.Second
	// defaultName is the name under which a client registers, unless WithName is used.
	defaultName = "stave-client"

	maxNameBytes = 256
	minTimeout   = time.Millisecond
	maxTimeout   = 24 * time.Hour

	// Limits for the TTL of a registration or a session.
	minTTL = time.Duration(catalog.MinClientTTL) * time.Millisecond
	maxTTL = time.Duration(catalog.ClientTTL) * time.Millisecond
)

// Option configures a Client. New reports all invalid options together.
type Option func(*config) error

// option returns an Option that applies the set function. If valid is false, the Option instead
// returns an error with the given message.
func option(valid bool, problem string, set func(*config)) Option {
	return func(c *config) error {
		if !valid {
			return errors.New(problem)
		}
		set(c)
		return nil
	}
}

type config struct {
	conn  connection.Config
	calls call.Config
	// node is the node that the client is embedded in, if any.
	node     string
	registry prometheus.Registerer
}

// WithTimeout sets the timeout for calls whose context has no deadline. It covers all attempts of a
// call, and must be between 1 ms and 24 h. The default is DefaultTimeout.
func WithTimeout(d time.Duration) Option {
	problem := fmt.Sprintf("timeout is %s, want %s to %s", d, minTimeout, maxTimeout)
	return option(d >= minTimeout && d <= maxTimeout, problem, func(c *config) { c.calls.Timeout = d })
}

// WithConnectTimeout limits how long calls wait for the client's first connection to any node, so
// that a wrong address is reported early. If the client has not connected within d, calls fail with
// ErrNoNode. Once the client has connected, only the call's own timeout applies. d must be between
// 1 ms and 24 h. By default there is no separate limit.
func WithConnectTimeout(d time.Duration) Option {
	problem := fmt.Sprintf("connect timeout is %s, want %s to %s", d, minTimeout, maxTimeout)
	return option(d >= minTimeout && d <= maxTimeout, problem, func(c *config) { c.conn.ConnectTimeout = d })
}

// WithRecordTTL sets how long the cluster keeps the registration of an idle client. The TTL must be
// between 1 s and 1 h. The default is 1 h.
//
// Use a shorter TTL for processes that make a few writes and exit without calling Close. The
// cluster keeps at most 40,000 registrations, and evicts the longest-idle ones when it
// reaches that limit. A client whose registration has expired registers again automatically.
// Expiration only affects a write that was in flight for the whole TTL. Such a write fails with
// catalog.ErrOutcomeUnknown.
func WithRecordTTL(d time.Duration) Option {
	problem := fmt.Sprintf("record TTL is %s, want %s to %s", d, minTTL, maxTTL)
	return option(d >= minTTL && d <= maxTTL, problem, func(c *config) { c.calls.RecordTTL = d })
}

// WithNode says that the client is embedded in a node; see [Client.Node].
//
// Unstable: only Stave's own packages may use this option.
func WithNode(id string) Option { return option(true, "", func(c *config) { c.node = id }) }

// WithName sets the name that appears in the cluster's list of clients. It must be 1 to 256 bytes
// of UTF-8. The default is "stave-client".
func WithName(name string) Option {
	return func(c *config) error {
		if name == "" || len(name) > maxNameBytes {
			return fmt.Errorf("name has %d bytes, want 1 to %d", len(name), maxNameBytes)
		}
		if !utf8.ValidString(name) {
			return fmt.Errorf("name is %q, want UTF-8", name)
		}
		c.calls.Name = name
		return nil
	}
}

// WithDialer sets the function that connects to a "host:port" address. The default dials TCP.
func WithDialer(dial func(ctx context.Context, addr string) (net.Conn, error)) Option {
	return option(dial != nil, "dialer is nil, want a function", func(c *config) { c.conn.Dial = dial })
}

// WithCertsDir enables TLS using the files ca.crt, tls.crt and tls.key in dir. The directory can be
// created by "stave cert client" or by any other tool. The files are reloaded for each new
// connection, and every 30 s. A connection is then closed if the node's CA was removed.
// By default, the client does not use TLS.
func WithCertsDir(dir string) Option { return WithCertFiles(certs.InDir(dir)) }

// WithCertFiles is like WithCertsDir, but takes the path of each file.
func WithCertFiles(f certs.Files) Option {
	return func(c *config) (err error) {
		c.conn.TLS, err = tlscreds.Open(tlscreds.Files(f))
		return err
	}
}

// WithToken authenticates the client with a token created by "stave access token". The token's
// principal takes precedence over the client certificate. Calls fail with catalog.ErrAuthenticate
// once the token expires or is revoked.
//
// Tokens are only sent over TLS, so the client also needs WithCertsDir or WithCertFiles. With
// WithCertFiles, only the CA file is required.
func WithToken(text string) Option {
	return func(c *config) (err error) {
		c.conn.Token, err = connection.NewToken(text)
		return err
	}
}

// WithTokenFile is like WithToken, but reads the token from a file. The client polls the file, and
// reconnects with the new token within a second after the file changes. Replace the token before it
// expires.
func WithTokenFile(path string) Option {
	return func(c *config) error {
		abs, err := platform.Abs(path) // the program may change its working directory
		if err != nil {
			return fmt.Errorf("token file %s: %w", path, err)
		}

		c.conn.Token, err = connection.OpenToken(abs)
		if err != nil {
			return fmt.Errorf("token file %s: %w", path, err)
		}
		return nil
	}
}

// WithResolver sets the function that resolves the host in a "dns:///host:port" endpoint. It must
// return addresses without ports. The default is the system resolver.
func WithResolver(resolve func(ctx context.Context, host string) ([]string, error)) Option {
	return option(resolve != nil, "resolver is nil, want a function", func(c *config) { c.conn.Resolve = resolve })
}

// WithLogger sets the logger for connection, session and leader changes. By default, nothing is
// logged. A handler that blocks delays the client once, by 100 ms, and later records are queued or dropped.
func WithLogger(l *slog.Logger) Option {
	return option(l != nil, "logger is nil, want a logger", func(c *config) { c.conn.Logger = stalllog.Wrap(l) })
}

// WithRegisterer registers the client's Prometheus metrics with r. Their label client_name is the name
// from WithName, and clients with the same name share them. By default, the metrics are not registered.
func WithRegisterer(r prometheus.Registerer) Option {
	return option(r != nil, "registerer is nil, want a registerer", func(c *config) { c.registry = r })
}

// WithTracerProvider enables OpenTelemetry tracing, with a span for each gRPC call and for each of
// its attempts. The trace context is propagated in the W3C format, so a server that has tracing
// enabled continues the trace. Sampled calls are not batched. By default, tracing is off and adds
// no overhead.
func WithTracerProvider(tp oteltrace.TracerProvider) Option {
	return option(tp != nil, "tracer provider is nil, want a tracer provider", func(c *config) {
		c.calls.Tracer = tp.Tracer("github.com/stavedb/stave/client")
		c.conn.DialOptions = []grpc.DialOption{grpc.WithStatsHandler(otelgrpc.NewClientHandler(
			otelgrpc.WithTracerProvider(tp), otelgrpc.WithPropagators(propagation.TraceContext{})))}
	})
}

// WithBatching enables or disables batching of commands passed to Do and of linearizable or stale
// single-object reads. With batching, requests that are issued while others are in flight are sent
// together, on one stream for commands and one for each consistency level. It is enabled by default.
func WithBatching(on bool) Option {
	return option(true, "", func(c *config) { c.calls.Batching = on })
}

// WithoutRegistration disables client registration, which also disables the deduplication of
// writes. The client then never retries a write that may have been executed. If no response
// arrives, the write fails with catalog.ErrOutcomeUnknown.
func WithoutRegistration() Option {
	return option(true, "", func(c *config) { c.calls.Registers = false })
}

// WithFollowRestore lets the client continue if its cluster is restored into new nodes at the same endpoints, as
// happens after a recovery from quorum loss. By default the client closes instead. It always closes if a
// cluster with another ID takes over the endpoints.
//
// A switch has the same effects as a restore within a cluster. In-flight writes fail with
// catalog.ErrOutcomeUnknown, and tablet servers must register again. Watches fail with an
// *catalog.RestoredError unless WatchOptions.Snapshot is set. The new cluster rejects the sessions,
// lock comparisons and leases of the old cluster.
func WithFollowRestore() Option {
	return option(true, "", func(c *config) { c.conn.FollowRestore = true })
}

// WithClusterMismatchHandler sets a function to call when the client starts ignoring an endpoint
// that belongs to another cluster. The error passed to f includes the endpoint and both cluster
// IDs. The client also logs that error as a warning. The function may be called concurrently. It
// must not block, and must not close the client.
func WithClusterMismatchHandler(f func(error)) Option {
	return option(f != nil, "cluster mismatch handler is nil", func(c *config) { c.conn.OnMismatch = f })
}

func newConfig(opts []Option) (config, error) {
	c := config{
		conn: connection.Config{
			Resolve:     net.DefaultResolver.LookupHost,
			OnMismatch:  func(error) {},
			Logger:      slog.New(slog.DiscardHandler),
			NoNodeError: newNoNodeError,
		},
		calls: call.Config{
			Timeout: DefaultTimeout, Name: defaultName, Batching: true, Registers: true, NewError: newCallError,
		},
	}
	var errs []error
	for _, o := range opts {
		if o == nil {
			errs = append(errs, errors.New("option is nil"))
			continue
		}
		if err := o(&c); err != nil {
			errs = append(errs, err)
		}
	}

	if c.conn.Token != nil && c.conn.TLS == nil {
		errs = append(errs, errors.New("a token requires TLS, but no certificates are configured"))
	}
	return c, errors.Join(errs...)
}
