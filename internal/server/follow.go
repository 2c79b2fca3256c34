package server

import (
	"context"
	"errors"

	"google.golang.org/grpc"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/watch"
)

// sender is the sending side of a stream that follows the history: a watch or a feed.
type sender struct {
	out grpc.ServerStream
	sub *watch.Subscription
}

func (w *sender) send(m any) error { return w.out.SendMsg(m) }

// follow runs a stream that follows the history: begin subscribes, and run sends
// until the stream is over, or the server closes.
func (s *Server) follow(out grpc.ServerStream, w *sender, begin func() error, run func(context.Context) error) error {
	w.out = out
	if err := begin(); err != nil {
		return err
	}
	defer w.sub.Close()
	s.metrics.watches.Inc()
	defer s.metrics.watches.Dec()
	c := callOf(out.Context())
	c.sub.Store(w.sub)
	defer context.AfterFunc(s.closing, func() { c.end(closingError()) })()
	return run(out.Context())
}

// beginTries limits the attempts to subscribe if the history drops the state's revision in between.
const beginTries = 3

// subscribeToState reads a state and subscribes from its revision, so that no event is missing.
func (s *Server) subscribeToState(ctx context.Context, subscribe func(watch.Options) error) (*catalog.State, error) {
	var err error
	for range beginTries {
		v, rerr := s.readForStream(ctx, nil)
		if rerr != nil {
			return nil, rerr
		}
		err = subscribe(watch.Options{From: v.Revision(), Incarnation: catalog.Some(v.Incarnation())})
		if !errors.Is(err, catalog.ErrCompacted) {
			return v.State, err
		}
	}
	return nil, err
}
