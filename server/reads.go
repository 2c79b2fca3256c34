package server

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// Read stream limits: the reads per message, the pending reads, and the size of a message of
// outcomes.
const (
	readMessage   = 1024
	readAnswer    = 1 << 20
	readOverheads = 64 // overhead of one outcome, which is not measured
)

// readStream answers one stream of reads.
type readStream struct {
	grpc.BidiStreamingServer[pb.ReadsRequest, pb.ReadsResponse]
	s *Server
}

// Reads implements pb.ClusterServer.
func (s *service) Reads(stream grpc.BidiStreamingServer[pb.ReadsRequest, pb.ReadsResponse]) error {
	r := &readStream{stream, s.Server}
	in := receive(stream.Context(), s.Server, queueBytes, r.receive)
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

func (r *readStream) receive() ([]*pb.Read, int, error) {
	m, err := r.Recv()
	n := len(m.GetReads())
	if err == nil && n > readMessage {
		err = tooLarge(readMessage, n, "a message has more than 1024 reads")
	}
	return m.GetReads(), max(proto.Size(m), n*leastBytes), err
}

// run answers a batch from one state, which includes everything that was committed when the last
// read of the batch arrived. An error ends the stream.
func (r *readStream) run(ctx context.Context, batch []*pb.Read) error {
	r.s.metrics.reads.Add(float64(len(batch)))
	r.s.metrics.rounds.Inc()
	st, err := r.s.readLatest(ctx)
	if err != nil {
		return r.refuse(batch, r.s.public(err))
	}
	r.s.node.CountReads(len(batch))
	header, v := r.s.header(st), view{State: st}
	outs, size := make([]*pb.ReadOutcome, 0, len(batch)), 0
	for i, read := range batch {
		out := r.s.outcome(callOf(ctx), v, read)
		size += outcomeSize(out)
		outs = append(outs, out)
		if size >= readAnswer || i == len(batch)-1 {
			if err := r.Send(&pb.ReadsResponse{Header: header, Outcomes: outs}); err != nil {
				return err
			}
			outs, size = make([]*pb.ReadOutcome, 0, len(batch)-1-i), 0
		}
	}
	return nil
}

// refuse answers all reads of a batch with the same error, and ends the stream with it.
func (r *readStream) refuse(batch []*pb.Read, err error) error {
	out := &pb.ReadOutcome{Outcome: &pb.ReadOutcome_Error{Error: api.ErrorToProto(err)}}
	msg := &pb.ReadsResponse{Header: r.s.headerAt(0), Outcomes: make([]*pb.ReadOutcome, len(batch))}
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
		return len(get.Get.GetRow().GetKey()) + len(get.Get.GetRow().GetValue()) + readOverheads
	}
	return proto.Size(o)
}

// outcome answers one read.
func (s *Server) outcome(c *call, v view, r *pb.Read) *pb.ReadOutcome {
	out := &pb.ReadOutcome{}
	var err error
	switch q := r.GetRead().(type) {
	case *pb.Read_Get:
		o := &pb.ReadOutcome_Get{}
		o.Get, err = readFrom(s, c, v, q.Get, checkKey, getKey)
		out.Outcome = o
	case *pb.Read_Database:
		o := &pb.ReadOutcome_Database{}
		o.Database, err = readFrom(s, c, v, q.Database, checkDatabase, getDatabase)
		out.Outcome = o
	case *pb.Read_Table:
		o := &pb.ReadOutcome_Table{}
		o.Table, err = readFrom(s, c, v, q.Table, checkGetTable, getTable)
		out.Outcome = o
	case *pb.Read_Partition:
		o := &pb.ReadOutcome_Partition{}
		o.Partition, err = readFrom(s, c, v, q.Partition, checkPartition, getPartition)
		out.Outcome = o
	case *pb.Read_Layout:
		o := &pb.ReadOutcome_Layout{}
		o.Layout, err = readFrom(s, c, v, q.Layout, checkLayout, getLayout)
		out.Outcome = o
	default:
		err = refuse(catalog.ErrInvalidArgument, "read is not set, or its kind is not known to this node")
	}
	if err != nil {
		out.Outcome = &pb.ReadOutcome_Error{Error: api.ErrorToProto(s.public(err))}
	}
	return out
}

// readFrom answers a read from a given state.
func readFrom[R consistent, A any](s *Server, c *call, v view, r R, check func(R) error, from func(view, R) (A, error)) (A, error) {
	var none A
	if err := s.checkRate(v.State, &c.caller, r); err != nil {
		return none, err
	}
	if _, err := s.decide(v.State, &c.caller, r); err != nil {
		s.audit(c, r, err)
		return none, err
	}
	if want := r.GetConsistency(); want != nil {
		c, err := api.ConsistencyFromProto(want)
		switch {
		case err != nil:
			return none, err
		case c.Level != api.Linearizable:
			return none, refuse(catalog.ErrInvalidArgument, "consistency.level is %s, want linearizable or none in the stream of reads", want.GetLevel())
		case !c.Incarnation.IsZero() && c.Incarnation != v.Incarnation():
			return none, &api.RestoredError{Incarnation: v.Incarnation()}
		}
	}
	if err := check(r); err != nil {
		return none, err
	}
	return from(v, r)
}
