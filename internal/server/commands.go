package server

import (
	"context"
	"errors"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/wire"
	"github.com/stavedb/stave/raftnode"
)

// batchBytes limits the size of a batch, so that a follower can forward the batch in one message.
// messageCommands limits the number of commands per message. queueBytes limits the total size of
// the commands that a stream buffers before it stops reading.
const (
	batchBytes      = 512 << 10
	messageCommands = 4096
	queueBytes      = 4 << 20
	// minCommandBytes is the minimum size that a command counts as, even if it is smaller. It
	// limits a batch to 1024 commands.
	minCommandBytes = batchBytes / 1024
)

// queuedCommand is a command that was received on a stream. If the command was rejected, err is
// set.
type queuedCommand struct {
	sequence uint64
	sub      raftnode.Submission
	size     int
	err      error
	req      wire.Request
	// The charged field is the memory charged for the enclosing message. It is set only on the
	// message's last command.
	charged int64
}

// commandStream serves one Commands stream. Commands that arrive while a batch is in flight are
// submitted together as the next batch. Only one batch is in flight at a time, which preserves the
// order of the commands.
type commandStream struct {
	grpc.BidiStreamingServer[pb.CommandsRequest, pb.CommandsResponse]
	s    *Server
	call *Call
	// client is the client ID in the first message. Only the receive method uses it.
	client catalog.Opt[uint64]
}

// Commands implements pb.ClusterServer.
func (s *service) Commands(stream grpc.BidiStreamingServer[pb.CommandsRequest, pb.CommandsResponse]) error {
	ctx := stream.Context()
	b := &commandStream{BidiStreamingServer: stream, s: s.Server, call: CallOf(ctx)}
	in := receive(ctx, s.Server, queueBytes, b.receive)
	ctx, cancel := beforeDeadline(ctx)
	defer cancel()
	for {
		list, err := in.take(s.closing.Done())
		if len(list) == 0 {
			return err
		}
		for len(list) > 0 {
			n := batchSize(list)
			if err := b.run(ctx, list[:n]); err != nil {
				return err
			}
			clear(list[:n]) // drop the references, because these commands are no longer charged
			list = list[n:]
		}
	}
}

// batchSize returns the number of leading commands in list that fit in one batch.
func batchSize(list []queuedCommand) int {
	size := list[0].size
	for i := 1; i < len(list); i++ {
		if size += list[i].size; size > batchBytes {
			return i
		}
	}
	return len(list)
}

// receive reads the next message and converts its commands. An invalid command is rejected
// individually. A message that violates the stream protocol closes the stream.
func (b *commandStream) receive() (out []queuedCommand, size int, err error) {
	m := &pb.CommandsRequest{}
	in := Batch{Message: m, Items: "commands", Limit: messageCommands}
	if err := b.RecvMsg(&in); err != nil {
		return nil, 0, err
	}
	if b.client.Set && m.GetClientId() != b.client.V {
		return nil, 0, Reject(catalog.ErrInvalidArgument,
			"client_id is %d, but must be %d in every message of this stream", m.GetClientId(), b.client.V)
	}
	b.client = catalog.Some(m.GetClientId())
	out = make([]queuedCommand, 0, len(m.GetCommands()))
	for i, c := range m.GetCommands() {
		item := queuedCommand{
			sequence: c.GetSequence(), size: max(proto.Size(c), minCommandBytes), req: wire.RequestOf(c.GetCommand()),
		}
		var ref wire.Ref
		if item.err = in.Failed[i]; item.err == nil {
			ref, item.err = wire.StreamRef(m, c)
		}
		if item.err == nil {
			item.sub.Envelope = b.call.envelope(ref)
			item.sub.Command, item.err = wire.CommandOf(item.req)
		}
		out = append(out, item)
		size += item.size
	}
	if len(out) > 0 {
		out[len(out)-1].charged = in.Charged
	}
	return out, size, nil
}

// authorize checks the caller's rate limit, and checks that the caller is allowed to send req in
// state st.
func (b *commandStream) authorize(st *state.State, req wire.Request) error {
	if err := b.s.checkRate(st, &b.call.Caller, req); err != nil {
		return err
	}
	_, err := b.s.authorizeAt(st, &b.call.Caller, req)
	return err
}

// run submits the authorized commands of a batch and sends the response. An error closes the
// stream. Permissions are checked here rather than on receipt, because a client that does not read
// its responses can keep commands queued for minutes.
func (b *commandStream) run(ctx context.Context, list []queuedCommand) error {
	// Set the flag before authorizing, because a permission may be revoked before the batch is
	// submitted.
	b.call.writing.Store(true)
	subs := make([]raftnode.Submission, 0, len(list))
	st, unknown := b.s.latestAccessState(ctx)
	for i := range list {
		c := &list[i]
		if c.err == nil {
			c.err = unknown
		}
		if c.err == nil {
			c.err = b.authorize(st, c.req)
		}
		if c.err == nil {
			subs = append(subs, c.sub)
		}
	}
	bounded, cancel := b.s.withRequestTimeout(ctx)
	outcomes := b.s.node.SubmitAll(bounded, subs)
	cancel()
	b.s.metrics.commands.Add(float64(len(list)))
	msg, end := b.buildResponse(list, outcomes)
	if err := b.Send(msg); err != nil {
		return err
	}
	b.call.writing.Store(false)
	for i := range list {
		b.call.Meter.Release(list[i].charged)
	}
	return end
}

// buildResponse returns the response to a batch, with outcomes in command order. It also returns
// the first error, if any, that prevents further commands from being proposed on the stream.
func (b *commandStream) buildResponse(
	list []queuedCommand, outcomes []raftnode.Outcome,
) (msg *pb.CommandsResponse, end error) {
	msg = &pb.CommandsResponse{Outcomes: make([]*pb.CommandOutcome, len(list))}
	var highest catalog.Revision
	for i := range list {
		c := &list[i]
		err := c.err
		var result *catalog.Result
		if err == nil {
			o := &outcomes[0]
			outcomes = outcomes[1:]
			if executed(o) {
				result, highest = &o.Result, max(highest, o.Result.Revision)
			} else {
				err = o.Err
			}
		}
		err = b.s.clientError(err)
		// BUSY must not close the stream, because other callers share it.
		if end == nil && raftnode.EndsBatch(err) && !errors.Is(err, catalog.ErrBusy) {
			end = err
		}
		if c.req != nil {
			why := err
			if result != nil {
				why = result.Err()
			}
			b.s.Audit(b.call, c.req, why)
		}
		msg.Outcomes[i] = wire.OutcomeToProto(c.sequence, result, err)
	}
	msg.Header = b.s.headerAt(highest)
	return msg, end
}

// The executed function reports whether a command has a result, even if that result is a rejection.
// A command was not executed if its result has no revision, or if the command was rejected because
// of its client record.
func executed(o *raftnode.Outcome) bool {
	if o.Err == nil {
		return true
	}
	switch o.Result.Rejection.Code {
	case catalog.Done, catalog.ErrAlreadyAcknowledged, catalog.ErrBusy:
		return false
	}
	return o.Result.Revision != 0 && !errors.Is(o.Result.Err(), catalog.ErrClientExpired)
}

// headerAt returns a response header for revision rev, which this node may not have applied yet. If
// rev is 0, it uses the node's current revision.
func (s *Server) headerAt(rev catalog.Revision) *pb.ResponseHeader {
	h := s.header(s.node.State())
	if rev != 0 {
		h.Revision = uint64(rev)
	}
	return h
}
