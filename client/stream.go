package client

import (
	"context"
	"errors"
	"io"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// NewStream opens a stream. It implements grpc.ClientConnInterface for generated stubs, and returns
// the same errors as Invoke.
//
// A server-streaming call, such as a list, is retried on other nodes until its first message
// arrives or the call times out. After that, the stream lives as long as ctx. As with any gRPC
// stream, the caller must cancel ctx or read the stream to its end to release it.
func (c *Client) NewStream(
	ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	s := &stream{client: c, ctx: ctx, cancel: cancel, desc: desc, method: method, opts: opts}
	if !desc.ClientStreams {
		return s, nil
	}

	// The caller's messages are not buffered, so only opening the stream can be retried.
	err := s.start(callClass{kind: kindRepeatable, isUnsupervised: true}, func(_ context.Context, l *link) (err error) {
		s.inner, err = l.conn.NewStream(s.ctx, desc, method, opts...)
		return errorOf(err)
	})
	if err != nil {
		return nil, err
	}
	return s, nil
}

// stream implements grpc.ClientStream for Client.NewStream.
type stream struct {
	client *Client
	ctx    context.Context // a stream lives as long as its context
	cancel context.CancelCauseFunc
	desc   *grpc.StreamDesc
	method string
	opts   []grpc.CallOption
	req    any // the request of a server-streaming call

	inner grpc.ClientStream // nil until the stream is opened
	link  *link
	class callClass
	// attempt stands for the open stream in the liveness of link.
	attempt attempt
	// isResumable is set while the caller could continue on another link where it has left off.
	isResumable atomic.Bool
	// wrote is set once the stream has sent a message that may change the cluster's state.
	wrote atomic.Bool
}

var _ grpc.ClientStream = (*stream)(nil)

// start opens the stream. It retries until the call times out.
func (s *stream) start(class callClass, open attemptFunc) error {
	opening, cancel := s.client.withDefaultTimeout(s.ctx)
	defer cancel()
	stop := context.AfterFunc(opening, func() { s.cancel(context.Cause(opening)) }) // the attempts use s.ctx
	defer stop()

	s.class = class
	err := s.client.newCall(s.method, class).run(opening, func(ctx context.Context, l *link) error {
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
func (s *stream) occupy(l *link) {
	s.link = l
	isPinned := s.class.needs != needsService // the others are watches, feeds and at-least lists
	l.liveness.start(&s.attempt, expectNothing, isPinned)

	stop := context.AfterFunc(l.retired, s.leaveRetiredLink)
	context.AfterFunc(s.ctx, func() {
		stop()
		l.liveness.finish(&s.attempt)
	})
}

// errMoved is the error of a watch or feed whose link the client has left.
var errMoved = &api.RPCError{Status: codes.Unavailable, Message: "the client has left the node's connection"}

// leaveRetiredLink closes a feed or watch, whose caller then resumes it on the next link. Other streams,
// and snapshots in progress, would have to start over and might never finish.
func (s *stream) leaveRetiredLink() {
	if s.isResumable.Load() && s.link.retired.Err() != nil {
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
		s.link.liveness.recordResponse()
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
	s.link.liveness.expect(&s.attempt, expectResponse)
	return func() { s.link.liveness.expect(&s.attempt, expectNothing) }
}

func (s *stream) finish() { s.cancel(nil) }

// receiveFirst opens a server-streaming call and receives its first message.
func (s *stream) receiveFirst(m any) error {
	ended := false
	err := s.start(s.client.classify(s.req), func(_ context.Context, l *link) (err error) {
		ctx, cancel := context.WithCancel(s.ctx) // after a success, it ends with the stream
		defer func() {
			if err != nil {
				cancel()
			}
		}()

		s.inner, err = l.request(ctx, s.method, s.req, s.opts...)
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
		return &CallError{Method: s.method, Code: catalog.ErrOutcomeUnknown, Last: err, Cause: s.ctx.Err()}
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

	s.client.learnLeaderFrom(err)
	hasFailed := err != nil && !errors.Is(err, io.EOF) && s.ctx.Err() == nil
	if hasFailed && s.desc.ClientStreams { // only the caller can repeat such a stream
		s.link.recordFailure(verdictOf(s.ctx, err), err, maxSilence, 0, catalog.Opt[time.Duration]{})
	}
	if err != nil || !s.desc.ServerStreams {
		s.finish()
	}
	if err != nil {
		return err
	}

	s.recordMessage(m)
	if h, ok := m.(hasHeader); ok {
		s.client.pool.learnLeader(h.GetHeader().GetLeader())
	}
	return nil
}

// SendMsg sends a message. It returns io.EOF if the stream was closed, in which case RecvMsg
// returns the reason.
func (s *stream) SendMsg(m any) error {
	if p, ok := m.(proto.Message); ok {
		if err := checkSendable(p); err != nil {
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
