package server

import (
	"context"
	"errors"
	"io"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/protocol/deadline"
	"github.com/stavedb/stave/internal/protocol/wire"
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

// Reads implements pb.ClusterServer. Each message is a batch.
func (s *service) Reads(stream grpc.BidiStreamingServer[pb.ReadsRequest, pb.ReadsResponse]) error {
	r := &readStream{BidiStreamingServer: stream, server: s.Server, call: CallOf(stream.Context())}
	stop := context.AfterFunc(s.closing, func() { r.call.Abort(ClosingError()) })
	defer stop()

	for {
		m := &pb.ReadsRequest{}
		in := Batch{Message: m, Items: "reads", Limit: maxReadsPerMessage}
		err := r.RecvMsg(&in)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}

		if err := r.serve(m.GetReads(), in.Failed); err != nil {
			return err
		}
		r.call.Meter.Release(in.Charged)
	}
}

// serve responds to the reads of one message. The failed argument is Batch.Failed. An error closes the stream.
func (r *readStream) serve(items []*pb.Read, failed map[int]error) error {
	if len(items) == 0 {
		return nil
	}
	s := r.server

	received := time.Now().Add(-r.call.Meter.InputDelay())
	reads := make([]pointRead, len(items))
	for i, item := range items {
		reads[i] = newStreamRead(requestOf(item), failed[i])
	}
	if r.call.Meter.AwaitStart(r.Context(), latestReadDeadline(items, received)) != nil {
		return r.failAll(reads, received, errExpired)
	}

	ctx, cancel := s.withRequestTimeout(r.Context())
	res, err := s.query(ctx, r.call, reads, nil)
	cancel()
	if err != nil {
		return r.failBatch(reads, received, s.clientError(err))
	}

	v := view{State: res.state, node: s.node, call: r.call, ctx: r.Context()}
	header := s.headerOf(res)
	outs := make([]*pb.ReadOutcome, 0, len(reads))
	size := 0
	now := time.Now()
	for i := range reads {
		if deadline.HasPassed(deadline.FromMillis(items[i].GetTimeoutMs(), received), now) {
			reads[i].err = errExpired
		}

		out, n := r.buildOutcome(v, &reads[i])
		size += n
		outs = append(outs, out)
		if size >= readResponseBytes.Get() || i == len(reads)-1 {
			s.observeReads(r.Context(), r.call, reads[i+1-len(outs):i+1], received)
			if err := r.Send(&pb.ReadsResponse{Header: header, Outcomes: outs}); err != nil {
				return err
			}
			r.call.ReleaseResponse()
			outs = make([]*pb.ReadOutcome, 0, len(reads)-1-i)
			size = 0
			now = time.Now() // the send may have blocked
		}
	}
	return nil
}

// latestReadDeadline returns the time after which none of the reads is needed, or zero if there is no such time.
func latestReadDeadline(items []*pb.Read, received time.Time) time.Time {
	var longest uint32
	for _, item := range items {
		if item.GetTimeoutMs() == 0 {
			return time.Time{}
		}
		longest = max(longest, item.GetTimeoutMs())
	}
	return deadline.FromMillis(longest, received)
}

// errExpired is the outcome of a read or command whose caller no longer waits.
var errExpired = Reject(catalog.ErrRequestTimeOut,
	"timeout_ms elapsed while the request was queued; retry with a longer timeout")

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

// newStreamRead returns a read on a stream. An at-least read is rejected, because it may wait indefinitely
// and would block the reads behind it.
func newStreamRead(req wire.Read, failed error) pointRead {
	if failed != nil {
		return pointRead{err: failed}
	}

	r := newPointRead(req)
	if r.invalid == nil && r.want.Level == wire.AtLeast {
		r.invalid = Reject(catalog.ErrInvalidArgument,
			"consistency.level is %s, but a read stream supports only linearizable and stale reads",
			req.GetConsistency().GetLevel())
	}
	return r
}

// buildOutcome returns the outcome of a read and the outcome's size. If the fixed ItemBytes charge does
// not cover the outcome, it charges the call for more memory.
func (r *readStream) buildOutcome(v view, read *pointRead) (*pb.ReadOutcome, int) {
	if read.err != nil {
		return r.server.errorOutcome(read.err), outcomeOverhead
	}

	chargedBefore := r.call.responseBytes
	out := r.server.readOutcome(v, read)
	chargedByHandler := r.call.responseBytes - chargedBefore

	size := outcomeSize(out)
	uncharged := ObjectFactor*int64(size) - chargedByHandler
	if size > ItemBytes/2 && uncharged > 0 {
		if err := r.call.ChargeResponse(uncharged); err != nil {
			read.err = err
			return r.server.errorOutcome(err), outcomeOverhead
		}
	}
	return out, size
}

// failBatch fails all reads with err, and returns err to close the stream.
func (r *readStream) failBatch(reads []pointRead, received time.Time, err error) error {
	if sendErr := r.failAll(reads, received, err); sendErr != nil {
		return sendErr
	}
	return err
}

// failAll responds to all reads with err.
func (r *readStream) failAll(reads []pointRead, received time.Time, err error) error {
	for i := range reads {
		reads[i].err = err
	}
	r.server.observeReads(r.Context(), r.call, reads, received)

	outs := slices.Repeat([]*pb.ReadOutcome{r.server.errorOutcome(err)}, len(reads))
	header := r.server.header(r.server.node.State())
	return r.Send(&pb.ReadsResponse{Header: header, Outcomes: outs})
}

// outcomeSize returns the approximate size of an outcome in bytes.
func outcomeSize(o *pb.ReadOutcome) int {
	if get, ok := o.GetOutcome().(*pb.ReadOutcome_Get); ok {
		row := get.Get.GetKeyValue()
		return len(row.GetKey()) + len(row.GetValue()) + len(row.GetText()) + outcomeOverhead
	}
	return proto.Size(o)
}

// readOutcome is like dispatchRead, but returns the response as an item of a batch. It also stores an error in read.
func (s *Server) readOutcome(v view, read *pointRead) *pb.ReadOutcome {
	response, err := dispatchRead(v, read.req)
	if err != nil {
		read.err = err
		return s.errorOutcome(err)
	}

	out := &pb.ReadOutcome{}
	switch r := response.(type) {
	case *pb.GetResponse:
		out.Outcome = &pb.ReadOutcome_Get{Get: r}
	case *pb.DatabaseResponse:
		out.Outcome = &pb.ReadOutcome_Database{Database: r}
	case *pb.TableResponse:
		out.Outcome = &pb.ReadOutcome_Table{Table: r}
	case *pb.PartitionResponse:
		out.Outcome = &pb.ReadOutcome_Partition{Partition: r}
	case *pb.GetLayoutResponse:
		out.Outcome = &pb.ReadOutcome_Layout{Layout: r}
	}
	return out
}

func (s *Server) errorOutcome(err error) *pb.ReadOutcome {
	return &pb.ReadOutcome{Outcome: &pb.ReadOutcome_Error{Error: api.ErrorToProto(s.clientError(err))}}
}
