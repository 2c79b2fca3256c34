package client

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	"github.com/stavedb/stave/client/internal/call"
	"github.com/stavedb/stave/client/internal/connection"
)

// Client is a client for one Stave cluster. It is safe for concurrent use. A process should share
// one Client, because each Client has its own connection, registration and watermark.
type Client struct {
	cfg       config
	calls     *call.Caller
	lookups   *prometheus.CounterVec // of the routers
	routers   openRouters
	closeOnce sync.Once
}

var _ grpc.ClientConnInterface = (*Client)(nil)

// New returns a client for the cluster at endpoints. Each endpoint is either "host:port", or
// "dns:///host:port" for a name that resolves to several nodes. New does not connect; the client
// connects on its first call. The error lists every invalid endpoint and option.
func New(endpoints []string, opts ...Option) (*Client, error) {
	eps, endpointErr := connection.ParseEndpoints(endpoints)
	cfg, optionErr := newConfig(opts)
	if err := errors.Join(endpointErr, optionErr); err != nil {
		return nil, fmt.Errorf("client options: %w", err)
	}

	m, err := newMetrics(cfg.registry, cfg.calls.Name)
	if err != nil {
		return nil, fmt.Errorf("client metrics: %w", err)
	}

	cfg.conn.Endpoints = eps
	cfg.calls.Metrics = m.calls
	return &Client{cfg: cfg, calls: call.NewCaller(cfg.calls, cfg.conn), lookups: m.lookups}, nil
}

// Node returns the ID of the node that the client is embedded in, or "" for a remote client.
func (c *Client) Node() string { return c.cfg.node }

// Timeout returns the time limit of a call whose context has no deadline; see WithTimeout.
func (c *Client) Timeout() time.Duration { return c.cfg.calls.Timeout }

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
		c.calls.Close(reason)
	})
	return nil
}
