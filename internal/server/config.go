package server

import (
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"

	"github.com/stavedb/stave/raftnode"
)

// Config configures a server. Node is required; zero values of all other fields mean the default.
type Config struct {
	// Node is the open node. The server does not close it.
	Node *raftnode.Node
	// Logger logs panics of handlers and failures of listeners; default: nothing is logged.
	Logger *slog.Logger
	// Registerer registers the server's metrics, and Gatherer is what /metrics shows; default:
	// none, and /metrics does not exist.
	Registerer prometheus.Registerer
	Gatherer   prometheus.Gatherer
	// TracerProvider records a span for each call, within the caller's trace, and in it a span for
	// the proposal of its command. That costs a twentieth of a small call; default: no tracing,
	// which costs nothing.
	TracerProvider trace.TracerProvider
	// PProf, if set, serves /debug/pprof/. It shows the memory of the process to operators, or to
	// everybody if there are no certificates.
	PProf http.Handler
	// RegisterServices, if set, registers services of the host program. Their callers are authenticated,
	// and their connections are charged, but nothing else applies to them.
	RegisterServices func(grpc.ServiceRegistrar)
	// Front, if set, is the HTTP server that already answers probes. The server takes it over and
	// closes it.
	Front *Front
	// AuditLog gets a record of each call that was refused for lack of a right, and of each call
	// that only operators may make: principal, address, method, objects and outcome, but no values.
	// It gets at most ten refusals a second for each principal. If it fails, the error is logged
	// and shown as a condition, and calls continue. Default: none.
	AuditLog slog.Handler
	// Conditions returns further problems of this node, each as CODE: sentence; default: none.
	Conditions func() []string
	// RecentLog returns the last log lines of the process, for Cluster.Diagnostics; default: none.
	RecentLog func() string
	// SpoolDir holds snapshots while they are sent or received; default: the
	// system's directory for temporary files. It needs room for a whole snapshot.
	SpoolDir string

	// HTTPHosts are additional names by which clients without certificates may reach the HTTP port,
	// in addition to the addresses that the nodes announce. Other names are refused, because a web page
	// could make its own name resolve to this node. Addresses and names without a dot are always
	// allowed.
	HTTPHosts []string

	// RequestTimeout limits a unary call whose caller gave no deadline, and the reads at the
	// beginning of a stream; default 30 s.
	RequestTimeout time.Duration
	// AwaitRestore keeps a new cluster closed until a snapshot was restored into it: until then,
	// only callers with a node's certificate get more than its status. Without this option,
	// programs could write data that the restore replaces, and anybody could become operator.
	AwaitRestore bool
	// MaxRequests limits the requests that one principal, or one address without certificates, may
	// send in a second: calls, and each command and read of a stream. Further requests get BUSY,
	// which clients repeat after a pause. Default 0: no limit, since a principal may be one person
	// or a thousand programs.
	MaxRequests int
	// RequestBytes is the memory that connections, requests and responses may use together. Principals
	// share it, and calls above a principal's share get BUSY. Default: Node.RequestBytes.
	RequestBytes int64
	// MaxSnapshot limits the size of a snapshot sent to be restored, in bytes; default 16 GiB.
	MaxSnapshot int64
}

const minRequestBytes = 1 << 20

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
	if c.RequestBytes == 0 && c.Node != nil {
		c.RequestBytes = c.Node.RequestBytes()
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
		fail("node is not set")
	}
	d := c.withDefaults()
	if d.RequestTimeout < time.Millisecond {
		fail("request timeout %s is below 1ms", d.RequestTimeout)
	}
	if d.MaxRequests < 0 {
		fail("max requests %d is below 0", d.MaxRequests)
	}
	if c.RequestBytes != 0 && c.RequestBytes < minRequestBytes {
		fail("request bytes %d is below %d", c.RequestBytes, minRequestBytes)
	}
	if d.MaxSnapshot < 1 {
		fail("max snapshot %d is below 1 byte", d.MaxSnapshot)
	}
	return errors.Join(errs...)
}
