package command

import (
	"bytes"
	"context"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// The pages of a list give the same text as one message with all of their rows.
func TestWriteJSONList(t *testing.T) {
	type page = pb.ListPartitionsResponse
	header := &pb.ResponseHeader{Revision: 7}
	first := &page{
		Header: header,
		Table:  &pb.Table{Path: "d.t", Comment: "<\u009b]\""},
		Kept:   &pb.KeptObjects{},
		Next:   "a",
	}
	rows := func(name, next string) *page {
		return &page{
			Header: header, Partitions: []*pb.Partition{{Name: name}, {Name: name + "2"}},
			Sizes: []*pb.PartitionSize{{}, {BucketBytes: []int64{1, -1}}}, Next: next,
		}
	}

	for _, pages := range [][]*page{
		{first}, {rows("a", "")}, {first, rows("a", "b"), rows("b", "")}, {rows("a", "b"), {Header: header}, rows("b", "c")},
	} {
		whole := &page{}
		for _, p := range pages {
			proto.Merge(whole, p)
			whole.Next = p.GetNext()
		}
		var got, want bytes.Buffer
		testkit.NoError(t, wire.WriteJSON(&want, whole))
		testkit.NoError(t, writeJSONList(&got, func(yield func(*page, error) bool) {
			for _, p := range pages {
				yield(p, nil)
			}
		}))
		if got.String() != want.String() {
			t.Errorf("got  %swant %s", &got, &want)
		}
	}
}

// stallingStream has one page, and then waits until it is canceled.
type stallingStream struct {
	grpc.ClientStream
	ctx     context.Context
	hasSent bool
}

func (s *stallingStream) Recv() (*pb.ListResponse, error) {
	if s.hasSent {
		<-s.ctx.Done()
	}
	s.hasSent = true
	return &pb.ListResponse{}, s.ctx.Err()
}

func TestPages_TimeoutLimitsEachPage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		type stream = grpc.ServerStreamingClient[pb.ListResponse]
		list := func(ctx context.Context, _ *pb.ListRequest, _ ...grpc.CallOption) (stream, error) {
			return &stallingStream{ctx: ctx}, nil
		}

		var errs []error
		for _, err := range Pages(t.Context(), &Invocation{Timeout: time.Second}, list, &pb.ListRequest{}) {
			errs = append(errs, err)
		}
		if len(errs) != 2 || errs[0] != nil || !IsCode(errs[1], catalog.ErrRequestTimeOut) {
			t.Errorf("got %v, want a page and then a timeout", errs)
		}
	})
}
