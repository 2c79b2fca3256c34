package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// Client makes the calls of one process to one cluster. It may be used by any number of goroutines,
// and should be shared: it holds the connections, the registration and the watermark of the process.
type Client struct {
	cfg     config
	pool    *pool
	session *clientSession
	metrics *metrics
	results outcomes
	once    sync.Once
}

var _ grpc.ClientConnInterface = (*Client)(nil)

// New returns a client of the cluster at endpoints. Each endpoint is "host:port", or
// "dns:///host:port" for a name that resolves to several nodes. The client connects when it makes
// its first call. The error names every wrong endpoint and option.
func New(endpoints []string, opts ...Option) (*Client, error) {
	eps, err := parseEndpoints(endpoints)
	cfg, oerr := newConfig(opts)
	if err = errors.Join(err, oerr); err != nil {
		return nil, fmt.Errorf("client options: %w", err)
	}
	c := &Client{cfg: cfg}
	if c.metrics, err = newMetrics(cfg.registry); err != nil {
		return nil, fmt.Errorf("client metrics: %w", err)
	}
	c.pool = newPool(&c.cfg, eps, c.metrics)
	c.pool.onNewCluster = func() { c.session.drop(c.session.active()) }
	c.session = &clientSession{c: c}
	return c, nil
}

// Close unregisters the client, which takes half a second at most, ends calls in flight with
// ErrClosed, closes all connections and returns when no goroutine of the client runs any more.
// Writes of unknown outcome stay so. If the client could be unregistered, those that have not taken
// effect by then never will. Close may be called again.
//
// A client ends by itself when another cluster answers at the addresses of its own, as after the
// loss of a majority: every call and watch then returns an *api.RestoredError, unless
// WithFollowRestore was given.
func (c *Client) Close() error {
	c.once.Do(func() {
		c.unregister()
		c.pool.close()
	})
	return nil
}

// closed returns why the client ended: ErrClosed or an *api.RestoredError.
func (c *Client) closed() error { return cmp.Or(context.Cause(c.pool.ctx), ErrClosed) }

// cause returns why a call was cut off: because the client or its context ended; nil if neither
// did.
func (c *Client) cause(ctx context.Context) error {
	return cmp.Or(context.Cause(c.pool.ctx), context.Cause(ctx))
}

// unregisterBudget is how long Close waits. A client record that stays behind expires.
const unregisterBudget = 500 * time.Millisecond

func (c *Client) unregister() {
	id := c.session.close()
	if id == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(c.pool.ctx, unregisterBudget)
	defer cancel()
	if _, err := pb.NewClusterClient(c).UnregisterClient(ctx, &pb.UnregisterClientRequest{ClientId: uint64(id)}); err != nil {
		c.cfg.logger.Debug("record not given back, it will expire", "client", id, "error", err)
	}
}

// spawn runs f in a goroutine, with a context that ends with the client. Close waits for it.
func (c *Client) spawn(f func(ctx context.Context)) bool {
	return c.pool.goFunc(func() { f(c.pool.ctx) })
}

// withDefaultTimeout gives a context without a deadline the timeout of the client.
func (c *Client) withDefaultTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, c.cfg.timeout)
}

// register gets a client id. It may be repeated: an unused record expires. onAnswer, if not nil, is
// called with every answer that makes the call continue.
func (c *Client) register(ctx context.Context, ttl time.Duration, onAnswer func(error)) (catalog.ClientID, error) {
	var res pb.RegisterClientResponse
	req := &pb.RegisterClientRequest{Name: c.cfg.name, TtlMs: ttl.Milliseconds()}
	a := c.newCall(pb.Cluster_RegisterClient_FullMethodName, kindIdempotent, true)
	a.tr.onAnswer = onAnswer
	if err := a.run(ctx, c.unary(a.tr.Method, req, &res, nil)); err != nil {
		return 0, err
	}
	if res.GetClientId() == 0 {
		return 0, &catalog.Error{Code: catalog.ErrUnknownServerError, Message: "the answer to a registration has no client id"}
	}
	return catalog.ClientID(res.GetClientId()), nil
}

// hasHeader is an answer with a response header, as every Stave node sends.
type hasHeader interface{ GetHeader() *pb.ResponseHeader }

// pause waits for d. It reports whether ctx is still valid then.
func pause(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}
