package server

import (
	"context"
	"errors"
	"io"
	"slices"
	"time"

	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/protocol/deadline"
	"github.com/stavedb/stave/internal/protocol/wire"
)

const (
	// messageCommands limits the number of commands per message.
	messageCommands = 4096
	// goroutineBytes is the charge for a batch that needs a goroutine.
	goroutineBytes = 32 << 10
	// windowBatches is the number of batches that fit in the window, however small they are.
	windowBatches = 64
)

// commandWindow limits the charged memory of the batches that a stream has in flight. A larger backlog waits
// in gRPC's flow control, where its timeout has not started and its permissions have not been checked yet.
var commandWindow = knob.New[int64]("server.commandWindow", 8<<20, windowBatches)

// commandStream serves one Commands stream. Each message is a batch. One goroutine receives the batches and
// submits them, and the handler's goroutine sends their outcomes in the same order.
type commandStream struct {
	grpc.BidiStreamingServer[pb.CommandsRequest, pb.CommandsResponse]
	server *Server
	call   *Call
	client catalog.Opt[uint64] // the client ID in the first message; only the receiving goroutine uses it

	window     *semaphore.Weighted
	windowSize int64
	submitted  chan *commandBatch // closed once end is set
	end        error              // why nothing more is received, or nil if the client closed the stream
}

// commandBatch is a message whose commands are in flight.
type commandBatch struct {
	message  pb.CommandsRequest
	commands []command // parallel to those of the message
	charged  int64     // the memory to release after the response
	weight   int64     // the batch's part of the window
	finish   func() error
}

// Commands implements pb.ClusterServer.
func (s *service) Commands(stream grpc.BidiStreamingServer[pb.CommandsRequest, pb.CommandsResponse]) error {
	c := &commandStream{
		BidiStreamingServer: stream, server: s.Server, call: CallOf(stream.Context()),
		windowSize: commandWindow.Get() / windowBatches * windowBatches, submitted: make(chan *commandBatch, windowBatches),
	}
	c.window = semaphore.NewWeighted(c.windowSize)
	ctx, cancel := beforeDeadline(stream.Context())
	defer cancel()

	s.group.Go(func() {
		defer close(c.submitted)
		c.end = s.Recovering(c.call.Method, func() error { return c.submitAll(ctx) })
	})
	// The receiving goroutine exits only after the handler has returned. Its last batches must still be audited.
	defer s.group.Go(func() {
		for b := range c.submitted {
			_ = b.finish() // a panic has been logged
		}
	})
	return c.respondAll()
}

// submitAll receives and submits batches until the stream is closed.
func (c *commandStream) submitAll(ctx context.Context) error {
	for {
		b, err := c.receive()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if len(b.commands) == 0 {
			continue
		}

		b.weight = min(max(b.charged, c.windowSize/windowBatches), c.windowSize)
		if err := c.window.Acquire(c.Context(), b.weight); err != nil {
			return err
		}

		isWanted := c.call.Meter.AwaitStart(c.Context(), latestDeadline(b.commands)) == nil

		// Count the batch first, so that a server that is stopping either waits for it or prevents it.
		c.call.writes.Add(1)
		if c.server.isClosing() {
			c.call.writes.Add(-1)
			return ClosingError()
		}
		if isWanted {
			c.submit(ctx, b)
		} else {
			c.drop(b)
		}
		c.submitted <- b
	}
}

// receive reads the next message and converts its commands. An invalid command is rejected
// individually. A message that violates the stream protocol closes the stream.
func (c *commandStream) receive() (*commandBatch, error) {
	b := &commandBatch{}
	m := &b.message
	in := Batch{Message: m, Items: "commands", Limit: messageCommands}
	if err := c.RecvMsg(&in); err != nil {
		return nil, err
	}
	if c.client.Set && m.GetClientId() != c.client.V {
		return nil, Reject(catalog.ErrInvalidArgument,
			"client_id is %d, but must be %d in every message of this stream", m.GetClientId(), c.client.V)
	}
	c.client = catalog.Some(m.GetClientId())

	received := time.Now().Add(-c.call.Meter.InputDelay())
	b.charged = in.Charged
	b.commands = make([]command, len(m.GetCommands()))
	for i, item := range m.GetCommands() {
		cmd := &b.commands[i]
		cmd.received = received
		cmd.Err = in.Failed[i]
		if cmd.Err != nil {
			continue
		}

		cmd.req = wire.RequestOf(item.GetCommand())
		cmd.deadline = deadline.FromMillis(item.GetTimeoutMs(), received)
		cmd.ref, cmd.invalid = wire.StreamRef(m, item)
		if cmd.invalid == nil {
			cmd.cmd, cmd.invalid = wire.CommandOf(cmd.req)
		}
	}
	return b, nil
}

// submit starts executing a batch, and sets its finish function.
func (c *commandStream) submit(ctx context.Context, b *commandBatch) {
	s := c.server
	ctx, cancel := context.WithTimeout(ctx, s.batchTimeout(b.commands))
	complete := func(finish func()) error {
		defer cancel()
		return s.Recovering(c.call.Method, func() error {
			finish()
			return nil
		})
	}

	// Any other node has to wait for the leader, which takes a goroutine. Without the memory for one, the
	// stream's batches take turns.
	if s.leadsWithAge() || c.call.Meter.Charge(goroutineBytes) != nil {
		finish := s.execute(ctx, c.call, b.commands)
		b.finish = func() error { return complete(finish) }
		return
	}

	b.charged += goroutineBytes
	done := make(chan error, 1)
	s.group.Go(func() { done <- complete(func() { s.execute(ctx, c.call, b.commands)() }) })
	b.finish = func() error { return <-done }
}

// drop fails a batch that nobody waits for any more, and sets its finish function.
func (c *commandStream) drop(b *commandBatch) {
	failPending(b.commands, errExpired)
	b.finish = func() error {
		c.server.recordCommands(c.Context(), c.call, b.commands)
		return nil
	}
}

// latestDeadline returns the time after which none of the commands is needed, or zero if there is no such time.
func latestDeadline(list []command) (latest time.Time) {
	for i := range list {
		c := &list[i]
		if c.Err != nil {
			continue
		}
		if c.deadline.IsZero() {
			return time.Time{}
		}
		if c.deadline.After(latest) {
			latest = c.deadline
		}
	}
	return latest
}

// batchTimeout returns how long the outcomes of a batch are needed. That of an audited command is needed even
// if its caller has stopped waiting.
func (s *Server) batchTimeout(list []command) time.Duration {
	latest := latestDeadline(list)
	hasAudited := slices.ContainsFunc(list, func(c command) bool { return c.Err == nil && s.audits(c.req) })
	if latest.IsZero() || hasAudited {
		return s.cfg.RequestTimeout
	}
	return min(time.Until(latest), s.cfg.RequestTimeout)
}

// respondAll sends a response for each batch. A server that is stopping first finishes those in flight.
func (c *commandStream) respondAll() error {
	for {
		var b *commandBatch
		select {
		case b = <-c.submitted:
		case <-c.server.closing.Done():
			if !c.call.Writing() {
				return ClosingError()
			}
			b = <-c.submitted
		}
		if b == nil {
			return c.end
		}

		if err := b.finish(); err != nil {
			return err
		}
		if err := c.Send(c.server.buildResponse(b)); err != nil {
			return err
		}
		c.call.writes.Add(-1)
		c.call.Meter.Release(b.charged)
		c.window.Release(b.weight)
	}
}

// buildResponse returns the response to a finished batch.
func (s *Server) buildResponse(b *commandBatch) *pb.CommandsResponse {
	msg := &pb.CommandsResponse{Outcomes: make([]*pb.CommandOutcome, len(b.commands))}
	var highest catalog.Revision
	for i := range b.commands {
		c := &b.commands[i]
		if c.wasExecuted() {
			highest = max(highest, c.Result.Revision)
		}
		msg.Outcomes[i] = s.commandOutcome(b.message.GetCommands()[i].GetSequence(), c)
	}

	msg.Header = s.header(s.node.State())
	if highest != 0 { // this node may not have applied that revision yet
		msg.Header.Revision = uint64(highest)
	}
	return msg
}

func (s *Server) commandOutcome(sequence uint64, c *command) *pb.CommandOutcome {
	if c.wasExecuted() {
		return wire.OutcomeToProto(sequence, &c.Result, nil)
	}
	return wire.OutcomeToProto(sequence, nil, s.clientError(c.Err))
}

// wasExecuted reports whether a command has a result, even if that result is a rejection.
// A command was not executed if its result has no revision, or if the command was rejected because
// of its client record.
func (c *command) wasExecuted() bool {
	if c.Err == nil {
		return true
	}
	switch c.Result.Rejection.Code {
	case catalog.Done, catalog.ErrAlreadyAcknowledged, catalog.ErrBusy:
		return false
	}
	return c.Result.Revision != 0 && !errors.Is(c.Result.Err(), catalog.ErrClientExpired)
}
