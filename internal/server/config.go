package server

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/otel/trace"

	"github.com/stavedb/stave/internal/server/backup"
	"github.com/stavedb/stave/raftnode"
)

// Config configures a Server. Node is required. The zero value of any other field selects its
// default.
type Config struct {
	// Node is the node to serve. It must be open, and the server does not close it.
	Node *raftnode.Node
	// Logger receives handler panics and listener failures. By default, nothing is logged.
	Logger *slog.Logger
	// Registerer registers the server's metrics, and Gatherer provides the metrics for
	// Cluster.Diagnostics. By default, there are none.
	Registerer prometheus.Registerer
	Gatherer   prometheus.Gatherer
	// TracerProvider records a span for each call, and one for each command and point read.
	// The spans are part of the caller's trace, unless it sent a batch. Tracing adds about 5% to the cost of a small call.
	// By default it is disabled and has no overhead.
	TracerProvider trace.TracerProvider
	// AuditLog, if set, receives a record for each request that was denied, and each one that requirements.go
	// marks. A record contains the principal, address, method, object names and outcome, but no values. At most
	// ten rejections per second are recorded for each principal. If the handler fails, the error is logged and
	// reported as a condition, and calls continue.
	AuditLog slog.Handler
	// Conditions, if set, returns additional problems to report for this node.
	Conditions func() []raftnode.HealthIssue
	// RecentLog, if set, returns the most recent log lines of the process for Cluster.Diagnostics.
	RecentLog func() string
	// SpoolDir stores snapshots while they are being sent or received. It needs enough space for a
	// whole snapshot. The default is os.TempDir().
	SpoolDir string

	// RequestTimeout is the timeout for unary calls that have no deadline, and for the initial
	// reads of a stream. The default is 30 seconds.
	RequestTimeout time.Duration
	// Backups is the node's backup destination. It is nil if there is none.
	Backups *backup.Repository
	// MaxRequestsPerSecond is the maximum number of requests per second per principal, or per client address
	// if TLS is off. Each call counts as one request, and so does each command or read on a stream.
	// Excess requests fail with BUSY, and clients retry them after a delay. The default is 0, which
	// means no limit, because a principal may be one person or a thousand processes.
	MaxRequestsPerSecond int
	// MaxSnapshot is the maximum size in bytes of a snapshot uploaded for a restore. The default is
	// 16 GiB.
	MaxSnapshot int64
}

func (c Config) withDefaults() Config {
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}

	c.Logger = c.Logger.With("component", "server")
	if c.SpoolDir == "" {
		c.SpoolDir = os.TempDir()
	}
	if c.RequestTimeout == 0 {
		c.RequestTimeout = 30 * time.Second
	}
	if c.MaxSnapshot == 0 {
		c.MaxSnapshot = 16 << 30
	}
	return c
}

// Validate reports every invalid field with its value and limit.
func (c Config) Validate() error {
	var errs []error
	fail := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	if c.Node == nil {
		fail("Node is not set")
	}

	d := c.withDefaults()
	if d.RequestTimeout < time.Millisecond {
		fail("RequestTimeout is %s, must be at least 1ms", d.RequestTimeout)
	}
	if d.MaxRequestsPerSecond < 0 {
		fail("MaxRequestsPerSecond is %d, must not be negative", d.MaxRequestsPerSecond)
	}
	if d.MaxSnapshot < 1 {
		fail("MaxSnapshot is %d, must be at least 1 byte", d.MaxSnapshot)
	}
	return errors.Join(errs...)
}
