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
// On a starved node, the input of all but tablet servers passes it too, because parsing and rejecting the calls of a
// fleet can take all its CPU time. A connection never waits for one of its requests. That would hide the renewals,
// pings and cancellations behind the request, and the timeouts of later requests would not start.

// awaitInputTurn blocks until the connection may process the input that it has just read. A connection that is not
// admitted yet does not wait: there are few, and a handshake that waited at each step would time out and be repeated.
func (m *meteredConn) awaitInputTurn() {
	if m.turnstile == nil || m.socket == nil || !m.socket.Admitted() {
		return
	}

	if !m.turnstile.IsStarved() || m.isTabletServer.Load() {
		m.inputDelay.Store(0)
		return
	}

	arrived := time.Now()
	m.heartbeatWhile(m.turnstile.AwaitInput)
	m.inputDelay.Store(int64(time.Since(arrived)))
}

// recordAuthorized marks the connection of a call that needs the permission of a tablet server.
func (c *Call) recordAuthorized() {
	switch c.Method {
	case pb.Placement_RegisterServer_FullMethodName, pb.Placement_KeepAlive_FullMethodName,
		pb.Placement_Feed_FullMethodName:
		if c.conn != nil {
			c.conn.isTabletServer.Store(true)
		}
	}
}

// isUrgent reports whether a call starts as soon as it has been read, because a client would lose its session or
// lease, or take the node for dead, if the call were delayed.
func (c *Call) isUrgent() bool {
	isFeed := c.Method == pb.Placement_Feed_FullMethodName
	return c.isRenewal() || isFeed || c.Method == healthpb.Health_Check_FullMethodName
}

func (c *Call) isRenewal() bool {
	return c.Method == pb.Cluster_RenewClient_FullMethodName || c.Method == pb.Placement_KeepAlive_FullMethodName
}

// AwaitStart implements server.Meter.
func (c *Call) AwaitStart(ctx context.Context, deadline time.Time) error {
	return c.server.turnstile.Wait(ctx, deadline, c.InputDelay())
}

// IsStarved implements server.Meter.
func (c *Call) IsStarved() bool { return c.server.turnstile.IsStarved() }

// InputDelay implements server.Meter.
func (c *Call) InputDelay() time.Duration {
	if c.conn == nil {
		return 0
	}
	return time.Duration(c.conn.inputDelay.Load())
}

// awaitCallStart is like AwaitStart, for a call that has a single request.
func (c *Call) awaitCallStart(ctx context.Context) error {
	if c.isUrgent() {
		return nil
	}

	deadline, hasDeadline := ctx.Deadline()
	if hasDeadline { // gRPC has started the timeout only when it read the input
		deadline = deadline.Add(-c.InputDelay())
	}
	return c.AwaitStart(ctx, deadline)
}
