package call

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	oteltrace "go.opentelemetry.io/otel/trace"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/connection"
)

// Config configures a caller. Most of its fields are options of package client.
type Config struct {
	Name string
	// Timeout applies to a call whose context has no deadline.
	Timeout time.Duration
	// RecordTTL is the TTL of the client's registration, or 0 for the cluster's default.
	RecordTTL time.Duration
	Batching  bool
	Registers bool
	Tracer    oteltrace.Tracer // nil if tracing is off
	Metrics   Metrics
	// NewError returns the public error of a call that got no final response.
	NewError func(*Failure) error
}

// Metrics are the counters of a caller. The vectors have one label.
type Metrics struct {
	Attempts         prometheus.Counter
	Retries          *prometheus.CounterVec // by reason
	Batched, Batches *prometheus.CounterVec // by kind
}

var retryReasons = [...]string{
	VerdictRetry:              "busy",
	VerdictRetryElsewhere:     "elsewhere",
	VerdictAmbiguous:          "unclear",
	VerdictAmbiguousElsewhere: "broken",
	VerdictExpired:            "session",
	VerdictRestored:           "restored",
}

func (m *Metrics) countRetry(s Verdict) { m.Retries.WithLabelValues(retryReasons[s]).Inc() }

// Caller makes the calls of one client. It is safe for concurrent use.
type Caller struct {
	cfg             Config
	logger          *slog.Logger
	pool            *connection.Pool
	budget          *budget
	registrar       *registrar
	results         outcomes
	commands, reads batchLoad
}

// NewCaller returns a caller that connects at its first call. It must be closed.
func NewCaller(cfg Config, conn connection.Config) *Caller {
	c := &Caller{cfg: cfg, logger: conn.Logger, budget: newBudget()}
	c.registrar = &registrar{caller: c}
	c.results.turns = make(chan struct{}, maxBatchCalls.Get())
	c.commands.count(cfg.Metrics, "command")
	c.reads.count(cfg.Metrics, "read")

	c.pool = connection.NewPool(conn, connection.Hooks{
		OnLink: func(l *connection.Link) any {
			c.budget.recordNewLink()
			return c.newBatchers(l)
		},
		IsCongested:  c.budget.isCongested,
		OnNewCluster: func() { c.registrar.drop(c.registrar.active()) },
	})
	return c
}

// Close unregisters the client, fails all calls with the reason, and waits for all goroutines.
func (c *Caller) Close(reason error) {
	c.unregister(reason)
	c.pool.End(reason)
	c.pool.Close()
}

// Life returns a context that is canceled with the reason why the caller was closed.
func (c *Caller) Life() context.Context { return c.pool.Life() }

// CheckReachable returns the reason why no node is connected, or nil if one is.
func (c *Caller) CheckReachable() error { return c.pool.CheckReachable() }

// IsNodeStarved reports whether the client's node has recently announced that it is starved of CPU.
func (c *Caller) IsNodeStarved() bool { return c.pool.IsNodeStarved() }

func (c *Caller) isClosed() bool { return c.pool.Life().Err() != nil }

// CloseReason returns the reason why the client was closed: ErrClosed or a *catalog.RestoredError.
func (c *Caller) CloseReason() error {
	return cmp.Or(context.Cause(c.pool.Life()), connection.ErrClosed)
}

// StopReason returns the reason why the client was closed or why ctx is done. It returns nil if the
// client is open and ctx is not done.
func (c *Caller) StopReason(ctx context.Context) error {
	return cmp.Or(context.Cause(c.pool.Life()), context.Cause(ctx))
}

// UnregisterBudget is how long Close waits for the client to unregister. If unregistering fails,
// the registration expires later on its own.
const UnregisterBudget = 500 * time.Millisecond

func (c *Caller) unregister(reason error) {
	id := c.registrar.close(reason)
	if id == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(c.pool.Life(), UnregisterBudget)
	defer cancel()
	req := &pb.UnregisterClientRequest{ClientId: uint64(id)}
	if _, err := pb.NewClusterClient(c).UnregisterClient(ctx, req); err != nil {
		c.logger.Debug("failed to unregister the client, the registration will expire", "client", id, "error", err)
	}
}

// Go runs f in a goroutine that Close waits for. The context passed to f is canceled when the
// client closes. It returns false if the client is already closed.
func (c *Caller) Go(f func(ctx context.Context)) bool {
	return c.pool.Go(func() { f(c.pool.Life()) })
}

// WithDefaultTimeout applies the client's timeout to ctx, unless ctx has a deadline.
func (c *Caller) WithDefaultTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, c.cfg.Timeout)
}

// Register obtains the ID of a session. It is safe to retry, because unused registrations expire.
func (c *Caller) Register(ctx context.Context, ttl time.Duration) (catalog.ClientID, error) {
	return c.newRegistering().register(ctx, ttl)
}

func (c *Caller) newRegistering() *call {
	return c.newCall(pb.Cluster_RegisterClient_FullMethodName, c.classify(&pb.RegisterClientRequest{}))
}

// register runs a call from newRegistering.
func (c *call) register(ctx context.Context, ttl time.Duration) (catalog.ClientID, error) {
	var res pb.RegisterClientResponse
	req := &pb.RegisterClientRequest{Name: c.caller.cfg.Name, TtlMs: ttl.Milliseconds()}
	if err := c.run(ctx, c.unary(req, &res, nil)); err != nil {
		return 0, err
	}
	if res.GetClientId() == 0 {
		return 0, &catalog.Error{Code: catalog.ErrUnknownServerError, Message: "the registration response has no client ID"}
	}
	return catalog.ClientID(res.GetClientId()), nil
}

// HasHeader is implemented by responses that have a response header.
type HasHeader interface{ GetHeader() *pb.ResponseHeader }
