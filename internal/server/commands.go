package server

import (
	"context"
	"errors"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/wire"
	"github.com/stavedb/stave/raftnode"
)

// Limits of one batch, so that a follower can forward it in one message; of one message; and of the
// commands that a stream holds before it stops reading.
const (
	batchBytes      = 512 << 10
	messageCommands = 4096
	queueBytes      = 4 << 20
	// leastBytes is the minimum size that a command is counted with, so that a batch has at most
	// 1024 commands.
	leastBytes = batchBytes / 1024
)

// queued is one command of a stream, or the error that refuses it.
type queued struct {
	sequence uint64
	sub      raftnode.Submission
	size     int
	err      error
	req      wire.Request
	// charged is the memory of the command's message if it is its last command.
	charged int64
}

// commandStream answers one stream of commands. Commands that arrive while a batch is in flight are
// submitted together as the next batch. One batch is in flight at a time, which preserves the order.
type commandStream struct {
	grpc.BidiStreamingServer[pb.CommandsRequest, pb.CommandsResponse]
	s    *Server
	call *call
	// client is the client id of the first message. Only receive uses it.
	client catalog.Opt[uint64]
}

// Commands implements pb.ClusterServer.
func (s *service) Commands(stream grpc.BidiStreamingServer[pb.CommandsRequest, pb.CommandsResponse]) error {
	ctx := stream.Context()
	b := &commandStream{BidiStreamingServer: stream, s: s.Server, call: callOf(ctx)}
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
			clear(list[:n]) // their memory is no longer charged
			list = list[n:]
		}
	}
}

// batchSize returns how many of the first commands fit into one batch.
func batchSize(list []queued) int {
	size := list[0].size
	for i := 1; i < len(list); i++ {
		if size += list[i].size; size > batchBytes {
			return i
		}
	}
	return len(list)
}

// receive converts the commands of the next message. An invalid command is refused alone; a message
// that breaks the rules of the stream ends it.
func (b *commandStream) receive() (out []queued, size int, err error) {
	m := &pb.CommandsRequest{}
	in := batch{message: m, items: "commands", limit: messageCommands}
	if err := b.RecvMsg(&in); err != nil {
		return nil, 0, err
	}
	if b.client.Set && m.GetClientId() != b.client.V {
		return nil, 0, refuse(catalog.ErrInvalidArgument, "client_id is %d, want %d in all messages of the stream", m.GetClientId(), b.client.V)
	}
	b.client = catalog.Some(m.GetClientId())
	for i, c := range m.GetCommands() {
		item := queued{sequence: c.GetSequence(), size: max(proto.Size(c), leastBytes), req: wire.RequestOf(c.GetCommand())}
		var ref wire.Ref
		if item.err = in.failed[i]; item.err == nil {
			ref, item.err = wire.StreamRef(m, c)
		}
		if item.err == nil {
			item.sub.Envelope = envelope(ref, b.call.name)
			item.sub.Command, item.err = wire.CommandFromProto(c.GetCommand())
		}
		out = append(out, item)
		size += item.size
	}
	if len(out) > 0 {
		out[len(out)-1].charged = in.charged
	}
	return out, size, nil
}

// permit decides by a state whether the caller may send a command.
func (b *commandStream) permit(st *catalog.State, req wire.Request) error {
	if err := b.s.checkRate(st, &b.call.caller, req); err != nil {
		return err
	}
	_, err := b.s.decide(st, &b.call.caller, req)
	return err
}

// run submits the permitted commands of a batch and answers it. An error ends the stream. Rights are
// checked only now: a caller that does not read its answers can keep commands waiting for minutes.
func (b *commandStream) run(ctx context.Context, list []queued) error {
	b.call.writing.Store(true) // before rights are checked: they may end between the check and the submission
	subs := make([]raftnode.Submission, 0, len(list))
	st, unknown := b.s.newest(ctx)
	for i := range list {
		c := &list[i]
		if c.err == nil {
			c.err = unknown
		}
		if c.err == nil {
			c.err = b.permit(st, c.req)
		}
		if c.err == nil {
			subs = append(subs, c.sub)
		}
	}
	bounded, cancel := b.s.bounded(ctx)
	outcomes := b.s.node.SubmitAll(bounded, subs)
	cancel()
	b.s.metrics.commands.Add(float64(len(list)))
	msg, end := b.answer(list, outcomes)
	if err := b.Send(msg); err != nil {
		return err
	}
	b.call.writing.Store(false)
	for i := range list {
		b.call.memory.Shrink(list[i].charged)
	}
	return end
}

// answer builds the answer of a batch, in the order of its commands. end is the first error after
// which no further command may be proposed.
func (b *commandStream) answer(list []queued, outcomes []raftnode.Outcome) (msg *pb.CommandsResponse, end error) {
	msg = &pb.CommandsResponse{Outcomes: make([]*pb.CommandOutcome, len(list))}
	var highest catalog.Revision
	for i, c := range list {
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
		err = b.s.public(err)
		if end == nil && raftnode.EndsBatch(err) && !errors.Is(err, catalog.ErrBusy) { // other callers share the stream
			end = err
		}
		if c.req != nil {
			why := err
			if result != nil {
				why = result.Err()
			}
			b.s.audit(b.call, c.req, why)
		}
		msg.Outcomes[i] = wire.OutcomeToProto(c.sequence, result, err)
	}
	msg.Header = b.s.headerAt(highest)
	return msg, end
}

// executed reports whether a command has a result, which may be a refusal. A command that was
// refused because of its client record was not executed, and neither was a command without revision.
func executed(o *raftnode.Outcome) bool {
	if o.Err == nil {
		return true
	}
	switch o.Result.Code {
	case catalog.Done, catalog.ErrAlreadyAcknowledged, catalog.ErrBusy:
		return false
	}
	return o.Result.Revision != 0 && !catalog.ClientGone(o.Result.Err())
}

// headerAt returns the header of an answer about a revision that this node may not have yet. 0 means
// the node's own revision.
func (s *Server) headerAt(rev catalog.Revision) *pb.ResponseHeader {
	h := s.header(s.node.State())
	if rev != 0 {
		h.Revision = uint64(rev)
	}
	return h
}
