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
)

// Defaults and limits of options.
const (
	// DefaultTimeout is the timeout of a call whose context has no deadline.
	DefaultTimeout = 10 * time.Second
	// DefaultName is the name a client registers with.
	DefaultName = "stave-client"

	maxNameBytes = 256
	minTimeout   = time.Millisecond
	maxTimeout   = 24 * time.Hour
)

// Option changes how a Client works. New reports the problems of all options at once.
type Option func(*config) error

// option returns an Option that calls set if good, and fails with problem otherwise.
func option(good bool, problem string, set func(*config)) Option {
	return func(c *config) error {
		if !good {
			return errors.New(problem)
		}
		set(c)
		return nil
	}
}

type config struct {
	onMismatch func(error)
	timeout    time.Duration
	// connect limits the wait for the first connection; 0: only the timeout of the call does.
	connect time.Duration
	name    string
	// recordTTL is the time to live of the client record; 0: the cluster's default.
	recordTTL time.Duration
	dial      func(ctx context.Context, addr string) (net.Conn, error)
	tls       *certs.Credentials // nil: connections do not use TLS
	token     *token             // nil: the certificate names the caller
	resolve   func(ctx context.Context, host string) ([]string, error)
	logger    *slog.Logger
	registry  prometheus.Registerer
	batching  bool
	sessions  bool
	follow    bool
	// tracer is nil without tracing, and tracing is empty then.
	tracer  oteltrace.Tracer
	tracing []grpc.DialOption
}

// WithTimeout sets the timeout of calls whose context has no deadline. It covers all attempts.
// Default DefaultTimeout; 1 ms to 24 h.
func WithTimeout(d time.Duration) Option {
	problem := fmt.Sprintf("timeout is %s, want %s to %s", d, minTimeout, maxTimeout)
	return option(d >= minTimeout && d <= maxTimeout, problem, func(c *config) { c.timeout = d })
}

// WithConnectTimeout limits how long calls wait for the client's first connection to any node. They
// end with ErrNoNode after that time, so that a wrong address is reported early. Once the client
// was connected, only the timeout of a call counts. Default: no limit; 1 ms to 24 h.
func WithConnectTimeout(d time.Duration) Option {
	problem := fmt.Sprintf("connect timeout is %s, want %s to %s", d, minTimeout, maxTimeout)
	return option(d >= minTimeout && d <= maxTimeout, problem, func(c *config) { c.connect = d })
}

// WithRecordTTL sets how long the cluster keeps the record of a silent client: 1 s to 1 h, which is
// the default. Set less for programs that make a few writes and end without Close: the cluster
// keeps catalog.MaxClients records, and then removes those of the clients that were silent longest.
// A client whose record is gone registers again by itself; only a write that was in flight all that
// time ends with ErrOutcomeUnknown.
func WithRecordTTL(d time.Duration) Option {
	const low, high = time.Duration(catalog.MinClientTTL) * time.Millisecond, time.Duration(catalog.ClientTTL) * time.Millisecond
	return option(d >= low && d <= high, fmt.Sprintf("record ttl is %s, want %s to %s", d, low, high), func(c *config) { c.recordTTL = d })
}

// WithName sets the client's name in the cluster's list of clients. Default DefaultName; 1 to 256
// bytes.
func WithName(name string) Option {
	return func(c *config) error {
		if name == "" || len(name) > maxNameBytes {
			return fmt.Errorf("name has %d bytes, want 1 to %d", len(name), maxNameBytes)
		}
		if !utf8.ValidString(name) {
			return fmt.Errorf("name is %q, want UTF-8", name)
		}
		c.name = name
		return nil
	}
}

// WithDialer sets the function that connects to "host:port". Default: TCP.
func WithDialer(dial func(ctx context.Context, addr string) (net.Conn, error)) Option {
	return option(dial != nil, "dialer is nil, want a function", func(c *config) { c.dial = dial })
}

// WithCertsDir makes the client connect by TLS, with the certificate in a directory. "stave cert
// client" makes such a directory; ca.crt, tls.crt and tls.key of another origin work, too. The
// files are read again for each connection. Default: connections do not use TLS.
func WithCertsDir(dir string) Option { return WithCertFiles(certs.InDir(dir)) }

// WithCertFiles is WithCertsDir for files with other names.
func WithCertFiles(f certs.Files) Option {
	return func(c *config) (err error) {
		c.tls, err = certs.Open(f)
		return err
	}
}

// WithToken makes the client call as the principal of a token, which "stave access token" prints,
// whatever its certificate says. A token is only sent over TLS: the client also needs
// WithCertFiles, for which the file of the authority is enough, or WithCertsDir. Calls fail with
// catalog.ErrAuthenticate once the token has expired or was revoked. Default: none.
func WithToken(text string) Option {
	return func(c *config) error {
		c.token = &token{}
		return c.token.set(text)
	}
}

// WithTokenFile is WithToken for the token in a file. The client reads the file again: within a
// second after the token was replaced, it opens connections with the new one. Replace a token
// before it expires.
func WithTokenFile(path string) Option {
	return func(c *config) error {
		c.token = &token{file: path}
		if err := c.token.load(); err != nil {
			return fmt.Errorf("token file %s: %w", path, err)
		}
		return nil
	}
}

// WithResolver sets the function that resolves the host of a "dns:///host:port" endpoint to
// addresses without port. Default: the system's resolver.
func WithResolver(resolve func(ctx context.Context, host string) ([]string, error)) Option {
	return option(resolve != nil, "resolver is nil, want a function", func(c *config) { c.resolve = resolve })
}

// WithLogger sets the logger for changes of connections, sessions and leaders. Default: nothing is
// logged.
func WithLogger(l *slog.Logger) Option {
	return option(l != nil, "logger is nil, want a logger", func(c *config) { c.logger = l })
}

// WithRegisterer registers the client's metrics. Several clients may share one
// registerer; they share the metrics, too. Default: none.
func WithRegisterer(r prometheus.Registerer) Option {
	return option(r != nil, "registerer is nil, want a registerer", func(c *config) { c.registry = r })
}

// WithTracerProvider makes a span for each call of a stub and for each of its attempts. The trace
// context is sent in the W3C format, so that a server with a tracer continues the trace. Sampled
// calls are not batched. Default: no tracing, which costs nothing.
func WithTracerProvider(tp oteltrace.TracerProvider) Option {
	return option(tp != nil, "tracer provider is nil, want a tracer provider", func(c *config) {
		c.tracer = tp.Tracer("github.com/stavedb/stave/client")
		c.tracing = []grpc.DialOption{grpc.WithStatsHandler(otelgrpc.NewClientHandler(
			otelgrpc.WithTracerProvider(tp), otelgrpc.WithPropagators(propagation.TraceContext{})))}
	})
}

// WithBatching sets whether commands of Do, and linearizable reads of one object, are batched:
// those that are issued while others are in flight are sent together, on one stream for each kind.
// Default true.
func WithBatching(on bool) Option {
	return option(true, "", func(c *config) { c.batching = on })
}

// WithoutRegistration makes every write a single attempt without deduplication: it is never sent
// again, and if no answer arrives it ends with catalog.ErrOutcomeUnknown.
func WithoutRegistration() Option {
	return option(true, "", func(c *config) { c.sessions = false })
}

// WithFollowRestore makes the client continue with another cluster that answers at the addresses of
// its own, as after a restore that follows the loss of a majority. Without this option the client
// ends, since the other cluster may be a wrong one. For the client, the change has the effects of a
// restore within a cluster: writes in flight end with catalog.ErrOutcomeUnknown, watches without
// WatchOptions.Snapshot with an *api.RestoredError, and tablet servers have to register again.
// The new cluster rejects the sessions, guards and leases of the old one.
func WithFollowRestore() Option {
	return option(true, "", func(c *config) { c.follow = true })
}

// WithClusterMismatchHandler sets a function that is called when the client starts to ignore an
// endpoint of another cluster. The error names the endpoint and both cluster IDs, and is also logged
// as a warning. f may be called concurrently, and must not block or close the client.
func WithClusterMismatchHandler(f func(error)) Option {
	return option(f != nil, "cluster mismatch handler is nil", func(c *config) { c.onMismatch = f })
}

func newConfig(opts []Option) (config, error) {
	var d net.Dialer
	c := config{
		onMismatch: func(error) {},
		timeout:    DefaultTimeout, name: DefaultName, logger: slog.New(slog.DiscardHandler), batching: true, sessions: true,
		dial:    func(ctx context.Context, addr string) (net.Conn, error) { return d.DialContext(ctx, "tcp", addr) },
		resolve: net.DefaultResolver.LookupHost,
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
	if c.token != nil && c.tls == nil {
		errs = append(errs, errors.New("token is set, and certificates are not: it is only sent over TLS"))
	}
	return c, errors.Join(errs...)
}
