package call

import (
	"context"
	"errors"
	"io"
	"time"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/client/internal/connection"
)

// Cursor is the position of a watch, which outlives its streams. One goroutine calls its methods.
type Cursor interface {
	// Request returns the request that continues the watch.
	Request() *pb.WatchRequest
	// Consume receives from one stream, until ctx is done or there is an error. It returns nil if the watch is complete.
	// Otherwise, io.EOF means that the node has closed the stream.
	Consume(ctx context.Context, s *WatchStream) error
	// Judge returns the verdict for the result of a stream from the given node.
	Judge(ctx context.Context, node string, err error) Verdict
}

// Watch opens one stream after another, until the verdict for one is final or ctx is done.
func (c *Caller) Watch(ctx context.Context, position Cursor) error {
	watching := c.newCall(pb.Watch_Watch_FullMethodName, c.classify(&pb.WatchRequest{}))
	watching.judge = func(ctx context.Context, l *connection.Link, err error) Verdict {
		return position.Judge(ctx, l.Node(), err)
	}

	return watching.run(ctx, func(ctx context.Context, l *connection.Link) error {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		stop := context.AfterFunc(l.Retired, cancel)
		defer stop()

		req := position.Request()
		s := &WatchStream{call: watching, reportsProgress: req.GetProgress(), Opened: time.Now()}
		var err error
		s.inner, err = openRequest(ctx, l, pb.Watch_Watch_FullMethodName, req)
		if err != nil {
			return err
		}

		err = position.Consume(ctx, s)
		switch {
		case errors.Is(err, io.EOF):
			return errStreamClosed
		case err != nil && err == ctx.Err(): //nolint:errorlint // an error of the stream has been converted already
			return errorOf(err)
		default:
			return err
		}
	})
}

// LeaveNodes tries to move the client to a node whose ID is not in the given set. It returns that node's ID,
// or "".
func (c *Caller) LeaveNodes(ctx context.Context, avoid map[string]bool) string {
	return c.pool.LeaveNodes(ctx, avoid)
}

// WatchStream is one attempt of a watch.
type WatchStream struct {
	// Opened is a time before the request was sent.
	Opened time.Time

	call            *call
	inner           grpc.ClientStream
	reportsProgress bool
}

// Receive returns the next message, or io.EOF at the end of the stream.
func (s *WatchStream) Receive() (*pb.WatchResponse, error) {
	m := &pb.WatchResponse{}
	err := s.inner.RecvMsg(m)
	if errors.Is(err, io.EOF) {
		return nil, err
	}
	if err != nil {
		return nil, errorOf(err)
	}

	if s.reportsProgress {
		s.call.link.Liveness.RecordEvent()
	}
	return m, nil
}

// RecordAccepted records that the node has accepted the watch, and so owes it no further response.
func (s *WatchStream) RecordAccepted() {
	expects := connection.ExpectNothing
	if s.reportsProgress {
		expects = connection.ExpectReports
	}
	s.call.link.Liveness.Expect(&s.call.attempt, expects)
	s.call.recordSuccess(flight{})
}

// RecordProgress records that the watch has advanced, so that earlier failures no longer delay a retry.
func (s *WatchStream) RecordProgress() { s.call.failures = 0 }
