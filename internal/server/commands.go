package server

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/protocol/deadline"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/raftnode"
)

const (
	// messageCommands limits the number of commands per message.
	messageCommands = 4096
	// minCommandBytes is the minimum size that a command counts as, even if it is smaller. It
	// limits a batch to 1024 commands.
	minCommandBytes = 512
	goroutineBytes  = 32 << 10
)

var (
	// batchBytes limits the size of a batch, so that a follower can forward the batch in one message.
	batchBytes = knob.New("server.batchBytes", 1024*minCommandBytes, 1)
	// queueBytes limits the total size of the items that a stream buffers before it stops reading.
	queueBytes = knob.New("server.queueBytes", 4<<20, 1)
	// maxStreamBatches limits the unordered batches that a stream has in flight. Each batch after the
	// first is charged goroutineBytes.
	maxStreamBatches = knob.New("server.maxStreamBatches", 64, 1)
	// maxStreamBytes limits the total size of those batches. A larger backlog must wait on the stream,
	// where its timeout has not started and its permissions have not been checked yet.
	maxStreamBytes = knob.New("server.maxStreamBytes", 2<<20, 1)
)

// queuedCommand is a command that was received on a stream. If the command was rejected, err is
// set.
type queuedCommand struct {
	sequence uint64
	sub      raftnode.Submission
	size     int
	err      error
	req      wire.Request
	// unordered is copied from the enclosing message.
	unordered bool
	// charged is the memory charged for the enclosing message. It is set only on the
	// message's last command.
	charged int64
}

// commandStream serves one Commands stream. Commands that arrive while no batch can start are submitted
// together as the next batch. Only unordered batches are in flight at the same time.
type commandStream struct {
	grpc.BidiStreamingServer[pb.CommandsRequest, pb.CommandsResponse]
	server *Server
	call   *Call
	// client is the client ID in the first message. Only the receive method uses it.
	client catalog.Opt[uint64]
	// running holds the batches that have no response yet, oldest first.
	running      []*commandBatch
	runningBytes int
}

// commandBatch is a batch in flight.
type commandBatch struct {
	unordered bool
	bytes     int
	charged   int64         // the memory to release after the response
	done      chan struct{} // closed once the fields below are set
	response  *pb.CommandsResponse
	end       error // closes the stream
}

// Commands implements pb.ClusterServer.
func (s *service) Commands(stream grpc.BidiStreamingServer[pb.CommandsRequest, pb.CommandsResponse]) error {
	ctx := stream.Context()
	b := &commandStream{BidiStreamingServer: stream, server: s.Server, call: CallOf(ctx)}
	in := receive(ctx, s.Server, queueBytes.Get(), b.receive)
	ctx, cancel := beforeDeadline(ctx)
	defer cancel()
	end := b.serve(ctx, in)
	for len(b.running) > 0 {
		err := b.respond()
		if end == nil {
			end = err
		}
	}
	return end
}

// serve starts batches and responds to them until the stream has to be closed.
func (b *commandStream) serve(ctx context.Context, in *requestQueue[queuedCommand]) error {
	var list []queuedCommand
	for {
		for len(list) > 0 {
			n := batchSize(list)
			if !b.start(ctx, list[:n:n]) {
				break
			}
			list = list[n:]
		}

		var oldest <-chan struct{}
		if len(b.running) > 0 {
			oldest = b.running[0].done
		}

		waiting := in.waiting
		if len(list) > 0 || !b.hasRoomForBatch() {
			waiting = nil // the queue merges what arrives meanwhile
		}

		select {
		case <-oldest:
			if err := b.respond(); err != nil {
				return err
			}
		case next, open := <-waiting:
			list = next
			if !open {
				return in.end
			}
		case <-b.server.closing.Done():
			return ClosingError()
		}
	}
}

// hasRoomForBatch reports whether the batches in flight allow another one to start. An ordered batch
// always runs alone.
func (b *commandStream) hasRoomForBatch() bool {
	if len(b.running) == 0 {
		return true
	}
	return b.running[0].unordered && len(b.running) < maxStreamBatches.Get()
}

// start executes a batch in the background. It returns false if the batch has to wait for an earlier one.
func (b *commandStream) start(ctx context.Context, list []queuedCommand) bool {
	hasOrdered := slices.ContainsFunc(list, func(c queuedCommand) bool { return !c.unordered })
	batch := &commandBatch{unordered: !hasOrdered}
	for i := range list {
		batch.bytes += list[i].size
		batch.charged += list[i].charged
	}

	if len(b.running) > 0 {
		mayOverlap := batch.unordered && b.hasRoomForBatch()
		if !mayOverlap || b.runningBytes+batch.bytes > maxStreamBytes.Get() {
			return false
		}
		if err := b.call.Meter.Charge(goroutineBytes); err != nil {
			return false
		}
		batch.charged += goroutineBytes
	}

	b.runningBytes += batch.bytes
	batch.done = make(chan struct{})
	b.running = append(b.running, batch)
	// Set the flag before authorizing, because a permission may be revoked before the batch is
	// submitted.
	b.call.writing.Store(true)
	b.server.group.Go(func() {
		defer close(batch.done)
		defer clear(list) // drop the references, because these commands will no longer be charged
		batch.end = b.server.Recovering(b.call.Method, func() (end error) {
			batch.response, end = b.execute(ctx, list)
			return end
		})
	})
	return true
}

// respond waits for the oldest batch and sends its response. An error closes the stream.
func (b *commandStream) respond() error {
	batch := b.running[0]
	<-batch.done
	b.running = slices.Delete(b.running, 0, 1)
	b.runningBytes -= batch.bytes
	err := batch.end
	if batch.response != nil {
		err = b.Send(batch.response)
	}
	if err != nil { // any later response would be mistaken for this one
		for _, later := range b.running {
			<-later.done
		}
		b.running = nil
		return err
	}

	b.call.writing.Store(len(b.running) > 0)
	b.call.Meter.Release(batch.charged)
	return batch.end
}

// batchSize returns the number of leading commands in list that fit in one batch.
func batchSize(list []queuedCommand) int {
	size := list[0].size
	for i := 1; i < len(list); i++ {
		size += list[i].size
		if size > batchBytes.Get() {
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

	now := time.Now()
	b.client = catalog.Some(m.GetClientId())
	out = make([]queuedCommand, 0, len(m.GetCommands()))
	for i, c := range m.GetCommands() {
		item := queuedCommand{
			sequence: c.GetSequence(), size: max(proto.Size(c), minCommandBytes), req: wire.RequestOf(c.GetCommand()),
			unordered: m.GetUnordered(),
		}
		item.err = in.Failed[i]
		if item.err == nil {
			item.sub, item.err = b.newSubmission(m, c, item.req)
			item.sub.Deadline = deadline.FromMillis(c.GetTimeoutMs(), now)
		}

		out = append(out, item)
		size += item.size
	}

	if len(out) > 0 {
		out[len(out)-1].charged = in.Charged
	}
	return out, size, nil
}

// newSubmission validates and converts req, which is the request of command c in message m.
func (b *commandStream) newSubmission(
	m *pb.CommandsRequest, c *pb.SequencedCommand, req wire.Request,
) (raftnode.Submission, error) {
	ref, err := wire.StreamRef(m, c)
	if err != nil {
		return raftnode.Submission{}, err
	}
	cmd, err := wire.CommandOf(req)
	if err != nil {
		return raftnode.Submission{}, err
	}
	return raftnode.Submission{Envelope: b.call.envelope(ref), Command: cmd}, nil
}

// execute submits the authorized commands of a batch, and returns what buildResponse returns.
// Permissions are checked here rather than on receipt, because a client that does not read its
// responses can keep commands queued for minutes.
func (b *commandStream) execute(ctx context.Context, list []queuedCommand) (msg *pb.CommandsResponse, end error) {
	dropExpired(list)

	var st *state.State
	serving, release, stateErr := b.server.startWrite(ctx)
	if stateErr == nil {
		defer release()
		ctx = serving
		st, stateErr = b.server.commandAccessState(ctx)
	}

	var access catalog.Opt[catalog.Revision]
	if stateErr == nil {
		access = b.server.basisOf(st, &b.call.Caller).Access
	}

	subs := make([]raftnode.Submission, 0, len(list))
	for i := range list {
		c := &list[i]
		if c.err != nil {
			continue
		}
		if stateErr != nil {
			c.err = stateErr
			continue
		}

		c.err = b.server.authorizeItem(st, &b.call.Caller, c.req)
		if c.err == nil {
			c.sub.Envelope.Access = access
			subs = append(subs, c.sub)
		}
	}
	if access.Set && len(subs) < len(list) {
		b.confirmDenials(ctx, list, access)
	}

	bounded, cancel := context.WithTimeout(ctx, b.batchTimeout(list))
	outcomes := b.server.node.SubmitAll(bounded, subs)
	cancel()
	b.server.metrics.commands.Add(float64(len(list)))
	return b.buildResponse(list, outcomes)
}

// errExpired is the outcome of a command or read whose caller no longer waits.
var errExpired = Reject(catalog.ErrRequestTimeOut,
	"timeout_ms elapsed while the request was queued; retry with a longer timeout")

// dropExpired fails the commands whose deadline has passed.
func dropExpired(list []queuedCommand) {
	now := time.Now()
	for i := range list {
		if c := &list[i]; c.err == nil && deadline.HasPassed(c.sub.Deadline, now) {
			c.err = errExpired
		}
	}
}

// batchTimeout returns how long the outcomes of a batch are needed. That of an ordered or audited command
// is needed even if its caller has stopped waiting.
func (b *commandStream) batchTimeout(list []queuedCommand) time.Duration {
	limit := b.server.cfg.RequestTimeout
	var latest time.Time
	for i := range list {
		c := &list[i]
		if c.err != nil {
			continue
		}
		if c.sub.Deadline.IsZero() || !c.unordered || isAudited(c.req) {
			return limit
		}
		if c.sub.Deadline.After(latest) {
			latest = c.sub.Deadline
		}
	}
	return min(time.Until(latest), limit)
}

// closesStream reports whether the command's error closes the stream. Neither BUSY nor one caller's
// timeout does, because other callers share the stream.
func (c *queuedCommand) closesStream(err error) bool {
	if !raftnode.EndsBatch(err) || errors.Is(err, catalog.ErrBusy) {
		return false
	}
	abandoned := c.unordered && deadline.HasPassed(c.sub.Deadline, time.Now())
	return !abandoned
}

// confirmDenials makes the denials of a batch retryable unless the caller's permissions are still those
// of the given version. A leader that is slow or has been replaced may have missed a grant.
func (b *commandStream) confirmDenials(
	ctx context.Context, list []queuedCommand, access catalog.Opt[catalog.Revision],
) {
	readLatest := sync.OnceValues(func() (*state.State, error) { return b.server.latestAccessState(ctx) })
	for i := range list {
		c := &list[i]
		_, isHidden := errors.AsType[*hiddenError](c.err)
		if !isHidden && !errors.Is(c.err, catalog.ErrAuthorization) {
			continue
		}

		latest, err := readLatest()
		if err != nil {
			c.err = b.server.wrapUnconfirmed(c.err)
		} else if changed := latest.CheckAccess(state.Envelope{Actor: b.call.Name, Access: access}); changed != nil {
			c.err = changed
		}
	}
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
		if err == nil { // only submitted commands have an outcome
			o := &outcomes[0]
			outcomes = outcomes[1:]
			if wasExecuted(o) {
				result = &o.Result
				highest = max(highest, o.Result.Revision)
			} else {
				err = o.Err
			}
		}

		err = b.server.clientError(err)
		if end == nil && c.closesStream(err) {
			end = err
		}
		if c.req != nil {
			why := err
			if result != nil {
				why = result.Err()
			}
			b.server.Audit(b.call, c.req, why)
		}
		msg.Outcomes[i] = wire.OutcomeToProto(c.sequence, result, err)
	}

	msg.Header = b.server.headerAt(highest)
	return msg, end
}

// wasExecuted reports whether a command has a result, even if that result is a rejection.
// A command was not executed if its result has no revision, or if the command was rejected because
// of its client record.
func wasExecuted(o *raftnode.Outcome) bool {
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
