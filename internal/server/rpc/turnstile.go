package rpc

import (
	"context"
	"time"

	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	pb "github.com/stavedb/stave/api/stave/v1"
)

// Every request passes the node's admission.Turnstile before it starts: a unary call once its message has arrived,
// a server stream when it opens, and each batch of a shared stream. Calls of the HTTP gateway arrive here too.
//
// Calls wait, but connections do not. A connection that is not read would hide the renewals, pings and
// cancellations behind a waiting request, and the timeouts of its requests would not start.

// isUrgent reports whether a call bypasses the turnstile, because a client would lose its session or lease, or
// take the node for dead, if the call were delayed.
func (c *Call) isUrgent() bool {
	isFeed := c.Method == pb.Placement_Feed_FullMethodName
	return c.isRenewal() || isFeed || c.Method == healthpb.Health_Check_FullMethodName
}

func (c *Call) isRenewal() bool {
	return c.Method == pb.Cluster_RenewClient_FullMethodName || c.Method == pb.Placement_KeepAlive_FullMethodName
}

// AwaitStart implements server.Meter.
func (c *Call) AwaitStart(ctx context.Context, deadline time.Time) error {
	return c.server.turnstile.Wait(ctx, deadline)
}

// awaitCallStart is like AwaitStart, for a call that has a single request.
func (c *Call) awaitCallStart(ctx context.Context) error {
	if c.isUrgent() {
		return nil
	}
	deadline, _ := ctx.Deadline()
	return c.AwaitStart(ctx, deadline)
}
