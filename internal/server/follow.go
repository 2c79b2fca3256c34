package server

import (
	"context"
	"errors"

	"google.golang.org/grpc"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/fsm/watch"
)

// sender is the sending side of a watch or feed stream.
type sender struct {
	out grpc.ServerStream
	sub *watch.Subscription
}

func (w *sender) send(m any) error { return w.out.SendMsg(m) }

// follow serves a watch or feed stream. It first calls the start function to subscribe to the
// history. It then calls the run function, which sends events until the stream or the server is
// closed.
func (s *Server) follow(out grpc.ServerStream, w *sender, start func() error, run func(context.Context) error) error {
	w.out = out
	if err := start(); err != nil {
		return err
	}
	defer w.sub.Close()

	s.metrics.watches.Inc()
	defer s.metrics.watches.Dec()

	c := CallOf(out.Context())
	c.sub.Store(w.sub)
	cancelAbort := context.AfterFunc(s.closing, func() { c.Abort(ClosingError()) })
	defer cancelAbort()
	return run(out.Context())
}

// subscribeAttempts limits the number of attempts to subscribe. An attempt fails if the state's
// revision is compacted after the state is read but before the subscription starts.
const subscribeAttempts = 3

// subscribeToState reads a state and subscribes from its revision, so that no event is missed.
func (s *Server) subscribeToState(ctx context.Context, subscribe func(watch.Options) error) (*state.State, error) {
	var err error
	for range subscribeAttempts {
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
