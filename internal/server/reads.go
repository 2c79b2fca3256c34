package server

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/protocol/deadline"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/raftnode"
)

const (
	maxReadsPerMessage = 1024
	outcomeOverhead    = 64 // estimated overhead of one outcome
)

// readResponseBytes is the approximate maximum size of a response on a read stream.
var readResponseBytes = knob.New("server.readResponseBytes", 1<<20, 1)

// readStream serves one Reads stream.
type readStream struct {
	grpc.BidiStreamingServer[pb.ReadsRequest, pb.ReadsResponse]
	server *Server
	call   *Call
}

// queuedRead is a read that was received on a stream. If the read was rejected, err is set.
type queuedRead struct {
	req      wire.Read
	want     wire.Consistency
	deadline time.Time
	err      error
	// charged is the memory charged for the enclosing message. It is set only on the
	// message's last read.
	charged int64
}

// Reads implements pb.ClusterServer.
func (s *service) Reads(stream grpc.BidiStreamingServer[pb.ReadsRequest, pb.ReadsResponse]) error {
	r := &readStream{BidiStreamingServer: stream, server: s.Server, call: CallOf(stream.Context())}
	in := receive(stream.Context(), s.Server, queueBytes.Get(), r.receive)
	for {
		batch, err := in.take(s.closing.Done())
		if len(batch) == 0 {
			return err
		}
		if err := r.run(stream.Context(), batch); err != nil {
			return err
		}
	}
}

func (r *readStream) receive() ([]queuedRead, int, error) {
	m := &pb.ReadsRequest{}
	in := Batch{Message: m, Items: "reads", Limit: maxReadsPerMessage}
	if err := r.RecvMsg(&in); err != nil {
		return nil, 0, err
	}
	if len(m.GetReads()) == 0 {
		return nil, 0, nil
	}

	now := time.Now()
	out := make([]queuedRead, len(m.GetReads()))
	for i, read := range m.GetReads() {
		q := &out[i]
		q.req = requestOf(read)
		q.deadline = deadline.FromMillis(read.GetTimeoutMs(), now)
		q.err = in.Failed[i]
		if q.err == nil {
			q.want, q.err = streamConsistency(q.req)
		}
	}

	out[len(out)-1].charged = in.Charged
	return out, int(in.Charged), nil
}

// requestOf returns the request inside r, or nil if none is set.
func requestOf(r *pb.Read) wire.Read {
	switch q := r.GetRead().(type) {
	case *pb.Read_Get:
		return q.Get
	case *pb.Read_Database:
		return q.Database
	case *pb.Read_Table:
		return q.Table
	case *pb.Read_Partition:
		return q.Partition
	case *pb.Read_Layout:
		return q.Layout
	}
	return nil
}

// streamConsistency validates and returns the consistency of a read on a stream. An at-least read is
// rejected, because it may wait indefinitely and would block the reads behind it.
func streamConsistency(req wire.Read) (c wire.Consistency, err error) {
	if req == nil {
		return c, Reject(catalog.ErrInvalidArgument, "read is not set, or its type is unknown to this node")
	}
	c, err = wire.ConsistencyFromProto(req.GetConsistency())
	if err != nil {
		return c, err
	}
	if c.Level == wire.AtLeast {
		return c, Reject(catalog.ErrInvalidArgument,
			"consistency.level is %s, but a read stream supports only linearizable and stale reads",
			req.GetConsistency().GetLevel())
	}
	return c, nil
}

// chooseState returns the state that serves a batch. If any read is linearizable, the state includes
// everything that had been committed when the batch's last read arrived. Like Server.Authorize, it
// checks with the leader before denying a stale read based on this node's local state.
func (r *readStream) chooseState(ctx context.Context, batch []queuedRead) (*state.State, error) {
	if slices.ContainsFunc(batch, func(q queuedRead) bool { return q.err == nil && q.want.Level != wire.Stale }) {
		return r.server.readLatest(ctx, raftnode.Linearizable)
	}

	st, err := r.server.readState(ctx, raftnode.Stale)
	if err != nil || r.call.Name == "" {
		return st, err
	}

	latest := sync.OnceValues(func() (*state.State, error) { return r.server.latestAccessState(ctx) })
	for i := range batch {
		q := &batch[i]
		if q.err != nil {
			continue
		}
		_, denial := r.server.authorizeAt(st, &r.call.Caller, q.req)
		if denial == nil {
			continue
		}

		newest, err := latest()
		if err != nil {
			q.err = r.server.wrapUnconfirmed(denial)
			continue
		}
		return newest, nil // admitRead checks every read again in this state
	}

	// A failed attempt to reach the leader can take seconds, so st may be out of date by now.
	return r.server.node.State(), nil
}

// age returns the age to report for a batch, or nil if the batch has no stale read.
func (r *readStream) age(ctx context.Context, batch []queuedRead) *uint64 {
	stale := false
	limit := time.Duration(0)
	for i := range batch {
		want := &batch[i].want
		if want.Level == wire.Stale {
			stale = true
		}
		stricter := limit == 0 || want.MaxAge < limit
		if want.MaxAge > 0 && stricter {
			limit = want.MaxAge
		}
	}

	if !stale {
		return nil
	}
	return r.server.age(ctx, limit)
}

// run serves a batch of reads from a single state. An error closes the stream.
func (r *readStream) run(ctx context.Context, batch []queuedRead) error {
	r.server.metrics.reads.Add(float64(len(batch)))
	r.server.metrics.rounds.Inc()
	age := r.age(ctx, batch)
	st, err := r.chooseState(ctx, batch)
	if err != nil {
		return r.failBatch(batch, r.server.clientError(err))
	}

	r.server.node.CountReads(len(batch))
	v := view{State: st, call: r.call, ctx: ctx}
	header := r.server.header(st)
	header.AgeMs = age
	outs := make([]*pb.ReadOutcome, 0, len(batch))
	size := 0
	now := time.Now()
	for i := range batch {
		if deadline.HasPassed(batch[i].deadline, now) {
			batch[i].err = errExpired
		}

		out, n := r.execute(v, header.AgeMs, &batch[i])
		size += n
		outs = append(outs, out)
		if size >= readResponseBytes.Get() || i == len(batch)-1 {
			if err := r.Send(&pb.ReadsResponse{Header: header, Outcomes: outs}); err != nil {
				return err
			}
			r.call.ReleaseResponse()
			outs = make([]*pb.ReadOutcome, 0, len(batch)-1-i)
			size = 0
			now = time.Now() // the send may have blocked
		}
	}

	for _, read := range batch {
		r.call.Meter.Release(read.charged)
	}
	return nil
}

// execute returns the outcome of a read and the outcome's size. If the fixed ItemBytes charge does
// not cover the outcome, execute charges the call for more memory.
func (r *readStream) execute(v view, ageMs *uint64, read *queuedRead) (*pb.ReadOutcome, int) {
	if read.err != nil {
		return r.server.errorOutcome(read.err), outcomeOverhead
	}
	if err := r.server.admitRead(v, ageMs, read); err != nil {
		return r.server.errorOutcome(err), outcomeOverhead
	}

	chargedBefore := r.call.responseBytes
	out := r.server.dispatchRead(v, read.req)
	chargedByHandler := r.call.responseBytes - chargedBefore

	size := outcomeSize(out)
	uncharged := ObjectFactor*int64(size) - chargedByHandler
	if size > ItemBytes/2 && uncharged > 0 {
		if err := r.call.ChargeResponse(uncharged); err != nil {
			return r.server.errorOutcome(err), outcomeOverhead
		}
	}
	return out, size
}

// admitRead checks that the caller may send a read, and that the view has the requested consistency.
func (s *Server) admitRead(v view, ageMs *uint64, read *queuedRead) error {
	if err := s.authorizeItem(v.State, &v.call.Caller, read.req); err != nil {
		s.Audit(v.call, read.req, err)
		return err
	}
	if want := read.want.Incarnation; !want.IsZero() && want != v.Incarnation() {
		return &catalog.RestoredError{Incarnation: v.Incarnation()}
	}
	return s.checkAge(ageMs, read.want.MaxAge)
}

// failBatch fails every read in a batch with err, and returns err to close the stream.
func (r *readStream) failBatch(batch []queuedRead, err error) error {
	out := r.server.errorOutcome(err)
	msg := &pb.ReadsResponse{Header: r.server.headerAt(0), Outcomes: make([]*pb.ReadOutcome, len(batch))}
	for i := range msg.Outcomes {
		msg.Outcomes[i] = out
	}
	if serr := r.Send(msg); serr != nil {
		return serr
	}
	return err
}

// outcomeSize returns the approximate size of an outcome in bytes.
func outcomeSize(o *pb.ReadOutcome) int {
	if get, ok := o.GetOutcome().(*pb.ReadOutcome_Get); ok {
		row := get.Get.GetKeyValue()
		return len(row.GetKey()) + len(row.GetValue()) + len(row.GetText()) + outcomeOverhead
	}
	return proto.Size(o)
}

// dispatchRead dispatches one read to its handler.
func (s *Server) dispatchRead(v view, req wire.Read) *pb.ReadOutcome {
	out := &pb.ReadOutcome{}
	var err error
	switch q := req.(type) {
	case *pb.GetRequest:
		o := &pb.ReadOutcome_Get{}
		o.Get, err = readFrom(v, q, checkKey, getKey)
		out.Outcome = o
	case *pb.GetDatabaseRequest:
		o := &pb.ReadOutcome_Database{}
		o.Database, err = readFrom(v, q, checkDatabase, getDatabase)
		out.Outcome = o
	case *pb.GetTableRequest:
		o := &pb.ReadOutcome_Table{}
		o.Table, err = readFrom(v, q, checkGetTable, getTable)
		out.Outcome = o
	case *pb.GetPartitionRequest:
		o := &pb.ReadOutcome_Partition{}
		o.Partition, err = readFrom(v, q, checkPartition, getPartition)
		out.Outcome = o
	case *pb.GetLayoutRequest:
		o := &pb.ReadOutcome_Layout{}
		o.Layout, err = readFrom(v, q, checkLayout, getLayout)
		out.Outcome = o
	}

	if err != nil {
		return s.errorOutcome(err)
	}
	return out
}

func (s *Server) errorOutcome(err error) *pb.ReadOutcome {
	return &pb.ReadOutcome{Outcome: &pb.ReadOutcome_Error{Error: api.ErrorToProto(s.clientError(err))}}
}

// readFrom validates a read and serves it from the given view.
func readFrom[R, A any](v view, r R, check func(R) error, from func(view, R) (A, error)) (A, error) {
	if err := check(r); err != nil {
		var none A
		return none, err
	}
	return from(v, r)
}
