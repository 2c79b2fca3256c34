package call

import (
	"context"
	"io"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/client/internal/connection"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// finishedStream has no more messages.
type finishedStream struct {
	grpc.ClientStream
	err error
}

func (s finishedStream) RecvMsg(any) error { return s.err }

// openStream returns a server-streaming call that has received its first message.
func openStream(t *testing.T, l *connection.Link, req any) *stream {
	s := &stream{req: req, link: l, desc: &grpc.StreamDesc{ServerStreams: true}}
	s.ctx, s.cancel = context.WithCancelCause(t.Context())
	return s
}

func TestStream_LeavesRetiredLinkOnlyWhereItCanResume(t *testing.T) {
	retired, retire := context.WithCancel(t.Context())
	retire()
	s := openStream(t, &connection.Link{Retired: retired}, &pb.FeedRequest{})

	s.recordMessage(&pb.FeedResponse{More: true})
	wantError(t, "within an update", s.ctx.Err(), nil)

	s.recordMessage(&pb.FeedResponse{})
	s.inner = finishedStream{err: s.ctx.Err()}
	wantError(t, "after it", s.receiveNext(nil), errMoved)
}

func TestStream_ReleasesLinkAtItsEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := connectedCaller(t)
		s := openStream(t, linkOf(t, c), &pb.FeedRequest{})
		s.caller = c
		s.inner = finishedStream{err: io.EOF}

		wantError(t, "receive", s.RecvMsg(nil), io.EOF)
		wantError(t, "context", s.Context().Err(), context.Canceled)
	})
}

func TestStream_MayEndWithoutMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		list := testkit.Must(pb.NewKVClient(connectedCaller(t)).List(t.Context(), &pb.ListRequest{Prefix: "empty"}))(t)
		_, err := list.Recv()
		wantError(t, "first message", err, io.EOF)
	})
}

func TestStream_FailureOfUploadCountsAgainstNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := connectedCaller(t)
		l := linkOf(t, c)
		s := openStream(t, l, nil)
		s.caller = c
		s.desc.ClientStreams = true
		s.inner = finishedStream{err: errDown}

		wantEqual(t, "fails", s.RecvMsg(nil) != nil, true)
		wantEqual(t, "the node serves", l.Liveness.RecordSuccess(false, 0), false)
	})
}

// endedCursor ends each stream with an error, and records what is judged.
type endedCursor struct {
	end    func(context.Context) error
	judged error
}

func (*endedCursor) Request() *pb.WatchRequest { return &pb.WatchRequest{} }

func (c *endedCursor) Consume(ctx context.Context, _ *WatchStream) error { return c.end(ctx) }

func (c *endedCursor) Judge(_ context.Context, _ string, err error) Verdict {
	c.judged = err
	return VerdictFinal
}

func TestWatch_ClosedStreamIsNotItsEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cursor := &endedCursor{end: func(context.Context) error { return io.EOF }}
		wantError(t, "watch", connectedCaller(t).Watch(t.Context(), cursor), errStreamClosed)
	})
}
