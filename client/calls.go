package client

import (
	"context"
	"fmt"

	"google.golang.org/grpc"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/call"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// Invoke performs a unary call. It implements grpc.ClientConnInterface for generated stubs.
//
// A write is assigned the client's ID and next sequence number, unless it already has a client
// reference, and is retried until it gets a final response or the deadline passes. A read is
// retried on other nodes. Linearizable and stale reads of a single object are batched unless the
// call has options or outgoing metadata; see WithBatching. Batched responses share one header, which
// must not be modified.
//
// Invoke does not modify args, and the caller must not modify it until Invoke returns.
func (c *Client) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	err := c.calls.Invoke(ctx, method, args, reply, opts...)
	if write, ok := args.(wire.Request); ok {
		c.routers.evictDropped(write, revisionOf(reply), err)
	}
	return err
}

// NewStream opens a stream. It implements grpc.ClientConnInterface for generated stubs, and returns
// the same errors as Invoke.
//
// A server-streaming call, such as a list, is retried on other nodes until its first message
// arrives or the call times out. After that, the stream lives as long as ctx. As with any gRPC
// stream, the caller must cancel ctx or read the stream to its end to release it.
func (c *Client) NewStream(
	ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	return c.calls.NewStream(ctx, desc, method, opts...)
}

// Do executes a command and returns its result. It retries automatically, and the cluster
// deduplicates retries, so the command takes effect at most once. Concurrent commands are batched,
// and may be executed in any order.
//
// If the cluster rejects the command, the error is a *catalog.Error, and the result contains that
// error's code. catalog.ErrOutcomeUnknown means that the command may have been executed. Any other
// error guarantees that nothing changed.
//
// cmd must not be modified until Do returns.
func (c *Client) Do(ctx context.Context, cmd catalog.Command) (catalog.Result, error) {
	req, err := wire.RequestFromCommand(cmd)
	if err != nil {
		return catalog.Result{}, err
	}

	res, err := c.calls.Do(ctx, cmd, req)
	c.routers.evictDropped(req, res.Revision, err)
	return res, err
}

// OutcomeState describes what is known about a write that failed with catalog.ErrOutcomeUnknown.
type OutcomeState uint8

// Outcome states.
const (
	// OutcomeNone means that the write never had an unknown outcome, or that its outcome is no
	// longer retained.
	OutcomeNone OutcomeState = OutcomeState(call.OutcomeNone)
	// OutcomePending means that the outcome is not known yet.
	OutcomePending OutcomeState = OutcomeState(call.OutcomePending)
	// OutcomeKnown means that the write was executed and its result is available.
	OutcomeKnown OutcomeState = OutcomeState(call.OutcomeKnown)
	// OutcomeNever means that the write was not executed and never will be.
	OutcomeNever OutcomeState = OutcomeState(call.OutcomeNever)
	// OutcomeLost means that the outcome can no longer be determined, because the client's
	// registration expired or the client was closed. If the registration expired, the write can no
	// longer take effect.
	OutcomeLost OutcomeState = OutcomeState(call.OutcomeLost)
)

// String returns none, pending, known, never or lost.
func (s OutcomeState) String() string {
	names := [...]string{"none", "pending", "known", "never", "lost"}
	if int(s) < len(names) {
		return names[s]
	}
	return fmt.Sprintf("state %d", uint8(s))
}

// Outcome returns the outcome of a write that failed with catalog.ErrOutcomeUnknown. The id and seq
// parameters are the Client and Sequence fields of the write's CallError. The client retains the
// last 4,096 outcomes.
//
// Outcome cancels the write unless it was executed, and blocks until the outcome is known or ctx is
// done. That requires a leader. Until the outcome is known, the write may still take effect, even after
// later writes. An executed write may have been rejected, so check Result.Err.
func (c *Client) Outcome(ctx context.Context, id catalog.ClientID, seq uint64) (catalog.Result, OutcomeState) {
	res, state := c.calls.Outcome(ctx, id, seq)
	return res, OutcomeState(state)
}
