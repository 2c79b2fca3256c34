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

// Client is a client for one Stave cluster. It is safe for concurrent use. A process should share
// one Client, because each Client has its own connection, registration and watermark.
type Client struct {
	cfg       config
	pool      *pool
	registrar *registrar
	metrics   *metrics
	results   outcomes
	budget    *budget
	routers   openRouters
	closeOnce sync.Once
}

var _ grpc.ClientConnInterface = (*Client)(nil)

// New returns a client for the cluster at endpoints. Each endpoint is either "host:port", or
// "dns:///host:port" for a name that resolves to several nodes. New does not connect; the client
// connects on its first call. The error lists every invalid endpoint and option.
func New(endpoints []string, opts ...Option) (*Client, error) {
	eps, endpointErr := parseEndpoints(endpoints)
	cfg, optionErr := newConfig(opts)
	if err := errors.Join(endpointErr, optionErr); err != nil {
		return nil, fmt.Errorf("client options: %w", err)
	}

	m, err := newMetrics(cfg.registry, cfg.name)
	if err != nil {
		return nil, fmt.Errorf("client metrics: %w", err)
	}

	c := &Client{cfg: cfg, metrics: m, budget: newBudget()}
	c.results.turns = make(chan struct{}, maxBatchCalls.Get())
	c.pool = newPool(&c.cfg, eps, c.budget, c.metrics)
	c.pool.onNewCluster = func() { c.registrar.drop(c.registrar.active()) }
	c.registrar = &registrar{client: c}
	return c, nil
}

// Node returns the ID of the node that the client is embedded in, or "" for a remote client.
func (c *Client) Node() string { return c.cfg.node }

// Timeout returns the time limit of a call whose context has no deadline; see WithTimeout.
func (c *Client) Timeout() time.Duration { return c.cfg.timeout }

// Close unregisters the client, fails in-flight calls with ErrClosed, closes all connections and
// waits for the client's goroutines to exit. Unregistering takes at most 500 ms. Close is
// idempotent.
//
// Close does not resolve writes whose outcome is unknown. However, if unregistering succeeded, any
// such write that has not taken effect never will.
//
// A client also closes itself if a different cluster responds at its endpoints, for example after a
// recovery from quorum loss. Every call and watch then returns a *catalog.RestoredError. Use
// WithFollowRestore to switch to the new cluster instead.
func (c *Client) Close() error { return c.CloseWithCause(nil) }

// CloseWithCause is like Close, but calls fail with an error that wraps both ErrClosed and cause. An
// embedded node closes its client with the reason why it stopped. Only the first cause is kept.
func (c *Client) CloseWithCause(cause error) error {
	c.closeOnce.Do(func() {
		reason := ErrClosed
		if cause != nil {
			reason = fmt.Errorf("%w: %w", ErrClosed, cause)
		}
		c.unregister(reason)
		c.pool.end(reason)
		c.pool.close()
	})
	return nil
}

func (c *Client) isClosed() bool { return c.pool.ctx.Err() != nil }

// closeReason returns the reason why the client was closed: ErrClosed or a *catalog.RestoredError.
func (c *Client) closeReason() error { return cmp.Or(context.Cause(c.pool.ctx), ErrClosed) }

// stopReason returns the reason why the client was closed or why ctx is done. It returns nil if the
// client is open and ctx is not done.
func (c *Client) stopReason(ctx context.Context) error {
	return cmp.Or(context.Cause(c.pool.ctx), context.Cause(ctx))
}

// unregisterBudget is how long Close waits for the client to unregister. If unregistering fails,
// the registration expires later on its own.
const unregisterBudget = 500 * time.Millisecond

func (c *Client) unregister(reason error) {
	id := c.registrar.close(reason)
	if id == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(c.pool.ctx, unregisterBudget)
	defer cancel()
	req := &pb.UnregisterClientRequest{ClientId: uint64(id)}
	if _, err := pb.NewClusterClient(c).UnregisterClient(ctx, req); err != nil {
		c.cfg.logger.Debug("failed to unregister the client, the registration will expire", "client", id, "error", err)
	}
}

// spawn runs f in a goroutine that Close waits for. The context passed to f is canceled when the
// client closes. spawn returns false if the client is already closed.
func (c *Client) spawn(f func(ctx context.Context)) bool {
	return c.pool.goFunc(func() { f(c.pool.ctx) })
}

// withDefaultTimeout applies the client's timeout to ctx, unless ctx has a deadline.
func (c *Client) withDefaultTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, c.cfg.timeout)
}

// register obtains a client ID. It is safe to retry, because unused registrations expire. onRetry,
// if not nil, is called with each error that causes a retry.
func (c *Client) register(ctx context.Context, ttl time.Duration, onRetry func(error)) (catalog.ClientID, error) {
	var res pb.RegisterClientResponse
	req := &pb.RegisterClientRequest{Name: c.cfg.name, TtlMs: ttl.Milliseconds()}
	registering := c.newCall(pb.Cluster_RegisterClient_FullMethodName, c.classify(req))
	registering.trace.onRetry = onRetry
	if err := registering.run(ctx, registering.unary(req, &res, nil)); err != nil {
		return 0, err
	}
	if res.GetClientId() == 0 {
		return 0, &catalog.Error{Code: catalog.ErrUnknownServerError, Message: "the registration response has no client ID"}
	}
	return catalog.ClientID(res.GetClientId()), nil
}

// hasHeader is implemented by responses that have a response header.
type hasHeader interface{ GetHeader() *pb.ResponseHeader }
