package call

import (
	"context"
	"errors"
	"io"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/connection"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// NewStream opens a stream, as client.Client.NewStream describes.
func (c *Caller) NewStream(
	ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	s := &stream{caller: c, ctx: ctx, cancel: cancel, desc: desc, method: method, opts: opts}
	if !desc.ClientStreams {
		return s, nil
	}

	// The caller's messages are not buffered, so only opening the stream can be retried.
	class := callClass{kind: kindRepeatable, isUnsupervised: true}
	err := s.start(class, func(_ context.Context, l *connection.Link) (err error) {
		s.inner, err = l.Conn.NewStream(s.ctx, desc, method, opts...)
		return errorOf(err)
	})
	if err != nil {
		return nil, err
	}
	return s, nil
}

// stream implements grpc.ClientStream for Caller.NewStream.
type stream struct {
	caller *Caller
	ctx    context.Context // a stream lives as long as its context
	cancel context.CancelCauseFunc
	desc   *grpc.StreamDesc
	method string
	opts   []grpc.CallOption
	req    any // the request of a server-streaming call

	inner grpc.ClientStream // nil until the stream is opened
	link  *connection.Link
	class callClass
	// attempt stands for the open stream in the liveness of link.
	attempt connection.Attempt
	// isResumable is set while the caller could continue on another link where it has left off.
	isResumable atomic.Bool
	// wrote is set once the stream has sent a message that may change the cluster's state.
	wrote atomic.Bool
}

var _ grpc.ClientStream = (*stream)(nil)

// start opens the stream. It retries until the call times out.
func (s *stream) start(class callClass, open attemptFunc) error {
	opening, cancel := s.caller.WithDefaultTimeout(s.ctx)
	defer cancel()
	stop := context.AfterFunc(opening, func() { s.cancel(context.Cause(opening)) }) // the attempts use s.ctx
	defer stop()

	s.class = class
	err := s.caller.newCall(s.method, class).run(opening, func(ctx context.Context, l *connection.Link) error {
		if err := open(ctx, l); err != nil {
			return err
		}
		s.occupy(l)
		return nil
	})
	if err != nil {
		s.finish()
	}
	return err
}

// occupy keeps a link open for as long as the stream is.
func (s *stream) occupy(l *connection.Link) {
	s.link = l
	isPinned := s.class.needs != needsService // the others are watches, feeds and at-least lists
	l.Liveness.Start(&s.attempt, connection.ExpectNothing, isPinned)

	stop := context.AfterFunc(l.Retired, s.leaveRetiredLink)
	context.AfterFunc(s.ctx, func() {
		stop()
		l.Liveness.Finish(&s.attempt)
	})
}

// errMoved is the error of a watch or feed whose link the client has left.
var errMoved = &api.RPCError{Status: codes.Unavailable, Message: "the client has left the node's connection"}

// leaveRetiredLink closes a feed or watch, whose caller then resumes it on the next link. Other streams,
// and snapshots in progress, would have to start over and might never finish.
func (s *stream) leaveRetiredLink() {
	if s.isResumable.Load() && s.link.Retired.Err() != nil {
		s.cancel(errMoved)
	}
}

// recordMessage records that a message has arrived.
func (s *stream) recordMessage(received any) {
	switch m := received.(type) {
	case *pb.FeedResponse:
		s.isResumable.Store(!m.GetMore())
	case *pb.WatchResponse:
		s.isResumable.Store(!m.GetSnapshot().GetMore())
	default:
		s.link.Liveness.RecordResponse()
	}
	s.leaveRetiredLink()
}

// isResponseDue reports whether the node owes the stream its next message. Only a stream that ends by itself does.
func (s *stream) isResponseDue() bool {
	switch s.req.(type) {
	case *pb.WatchRequest, *pb.FeedRequest:
		return false
	case nil:
		return s.method == pb.Cluster_SnapshotRestore_FullMethodName
	default:
		return !s.class.isUnsupervised
	}
}

// expectResponse supervises the link while the caller waits for the node. The caller must call the result afterward.
func (s *stream) expectResponse() (done func()) {
	if !s.isResponseDue() {
		return func() {}
	}
	s.link.Liveness.Expect(&s.attempt, connection.ExpectResponse)
	return func() { s.link.Liveness.Expect(&s.attempt, connection.ExpectNothing) }
}

func (s *stream) finish() { s.cancel(nil) }

// receiveFirst opens a server-streaming call and receives its first message.
func (s *stream) receiveFirst(m any) error {
	ended := false
	err := s.start(s.caller.classify(s.req), func(_ context.Context, l *connection.Link) (err error) {
		ctx, cancel := context.WithCancel(s.ctx) // after a success, it ends with the stream
		defer func() {
			if err != nil {
				cancel()
			}
		}()

		s.inner, err = openRequest(ctx, l, s.method, s.req, s.opts...)
		if err != nil {
			return err
		}
		err = s.inner.RecvMsg(m)

		ended = errors.Is(err, io.EOF)
		if ended {
			return nil
		}
		return errorOf(err)
	})
	if ended && err == nil {
		return io.EOF
	}
	return err
}

// receiveNext receives a message from the open stream.
func (s *stream) receiveNext(m any) error {
	done := s.expectResponse()
	err := s.inner.RecvMsg(m)
	done()
	if errors.Is(err, io.EOF) {
		return err
	}

	if err != nil && errors.Is(context.Cause(s.ctx), errMoved) {
		return errMoved
	}

	err = errorOf(err)
	_, fromTransport := errors.AsType[*api.RPCError](err)
	if fromTransport && s.wrote.Load() {
		return s.caller.cfg.NewError(&Failure{
			Method: s.method, Code: catalog.ErrOutcomeUnknown, Last: err, Cause: s.ctx.Err(),
		})
	}
	return err
}

// RecvMsg receives the next message. It returns io.EOF at the end of the stream.
func (s *stream) RecvMsg(m any) error {
	var err error
	if s.inner == nil {
		err = s.receiveFirst(m)
	} else {
		err = s.receiveNext(m)
	}

	s.caller.learnLeaderFrom(err)
	hasFailed := err != nil && !errors.Is(err, io.EOF) && s.ctx.Err() == nil
	if hasFailed && s.desc.ClientStreams { // only the caller can repeat such a stream
		failure := nodeFailure{verdict: VerdictOf(s.ctx, err), isNotServing: isNotServing(err), limit: connection.MaxSilence}
		failure.reportTo(s.link)
	}
	if err != nil || !s.desc.ServerStreams {
		s.finish()
	}
	if err != nil {
		return err
	}

	s.recordMessage(m)
	if h, ok := m.(HasHeader); ok {
		s.caller.pool.LearnLeader(h.GetHeader().GetLeader())
	}
	return nil
}

// SendMsg sends a message. It returns io.EOF if the stream was closed, in which case RecvMsg
// returns the reason.
func (s *stream) SendMsg(m any) error {
	if p, ok := m.(proto.Message); ok {
		if err := CheckSendable(p); err != nil {
			return err
		}
	}
	if !s.desc.ClientStreams {
		s.req = m // RecvMsg sends the request when it opens the stream
		return nil
	}
	if wire.Mutates(m) {
		s.wrote.Store(true)
	}

	done := s.expectResponse()
	defer done()
	if err := s.inner.SendMsg(m); !errors.Is(err, io.EOF) {
		return errorOf(err)
	}
	return io.EOF
}

// CloseSend closes the sending side of the stream.
func (s *stream) CloseSend() error {
	if !s.desc.ClientStreams {
		return nil
	}
	return s.inner.CloseSend()
}

// Header implements grpc.ClientStream. A server-streaming call has no header or trailer until its
// first message is received.
func (s *stream) Header() (metadata.MD, error) {
	if s.inner == nil {
		return nil, nil
	}
	md, err := s.inner.Header()
	return md, errorOf(err)
}

// Trailer implements grpc.ClientStream.
func (s *stream) Trailer() metadata.MD {
	if s.inner == nil {
		return nil
	}
	return s.inner.Trailer()
}

// Context implements grpc.ClientStream.
func (s *stream) Context() context.Context { return s.ctx }

// openRequest opens a server-streaming call and sends its request.
func openRequest(
	ctx context.Context, l *connection.Link, method string, req any, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	s, err := l.Conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, method, opts...)
	if err != nil {
		return nil, errorOf(err)
	}
	if err := s.SendMsg(req); err != nil {
		return s, errorOf(err)
	}
	err = s.CloseSend()
	return s, errorOf(err)
}
