package client

import (
	"context"
	"errors"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
)

// countingSink counts responses. It fails with err.
type countingSink struct {
	delivered, free int
	err             error
}

func (s *countingSink) deliver(*pb.WatchResponse) error { s.delivered++; return s.err }
func (s *countingSink) room() int                       { return s.free }

// startedWatch returns a watch whose start control has been sent, on a mux without a stream.
func startedWatch() *muxedWatch {
	w := newWatchMux().add(&pb.WatchRequest{})
	clear(w.mux.controls)
	return w
}

// The window grows only if the reader has to wait for it, and only up to the limit.
func TestWatchMux_Window(t *testing.T) {
	for _, tt := range []struct {
		readerWaits bool
		want        int
	}{{false, minWatchWindow.Get()}, {true, maxWatchWindow.Get()}} {
		w := startedWatch()
		credit := minWatchWindow.Get()
		for range 20 {
			w.mux.dispatch([]*pb.WatchOutput{{Id: w.id, Response: make([]byte, credit), Exhausted: true}})
			if o, err := w.take(&countingSink{}); o == nil || err != nil {
				t.Fatalf("take() = %v, %v, want the response", o, err)
			}
			if tt.readerWaits {
				_, _ = w.take(&countingSink{})
			}
			credit = int(w.mux.controls[w.id].GetCredit())
			clear(w.mux.controls)
		}

		if credit != tt.want {
			t.Errorf("reader waits: %t: credit = %d, want %d", tt.readerWaits, credit, tt.want)
		}
	}
}

// The receiving goroutine delivers a response itself only if that neither blocks nor reorders.
func TestWatchMux_DirectDelivery(t *testing.T) {
	w := startedWatch()
	sink := &countingSink{free: 1}
	check := func(when string, want int) {
		t.Helper()
		w.mux.dispatch([]*pb.WatchOutput{{Id: w.id}})
		if sink.delivered != want {
			t.Errorf("%s: %d responses were delivered, want %d", when, sink.delivered, want)
		}
	}

	_, _ = w.take(sink)
	check("idle watch", 1)
	sink.free = 0
	check("no room", 1)
	sink.free = 1
	check("earlier response in the inbox", 1)
	for o, _ := w.take(sink); o != nil; o, _ = w.take(sink) {
		sink.err = errWatchOrder
	}

	check("idle again", 2)
	check("after an error", 2)
	if err := w.serve(t.Context(), sink); !errors.Is(err, errWatchOrder) || !w.mux.controls[w.id].GetCancel() {
		t.Errorf("got error %v and control %v, want the sink's error and a cancellation", err, w.mux.controls[w.id])
	}
}

// Watches that are opened and closed while the stream is blocked must not accumulate.
func TestWatchMux_CancelUnsent(t *testing.T) {
	m := newWatchMux()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	err := m.add(&pb.WatchRequest{}).serve(ctx, &countingSink{})
	if !errors.Is(err, context.Canceled) || len(m.controls)+len(m.watches) > 0 {
		t.Errorf("got error %v, %d controls and %d watches, want context.Canceled and nothing left",
			err, len(m.controls), len(m.watches))
	}
}

// A small response may complete a huge snapshot or event. Converting that in the receiving goroutine
// would delay every other watch on the stream.
func TestWatchMux_LastFragmentIsNotDeliveredDirectly(t *testing.T) {
	for name, first := range map[string]*pb.WatchResponse{
		"snapshot": {Message: &pb.WatchResponse_Snapshot{Snapshot: &pb.WatchSnapshot{Revision: 1, More: true}}},
		"event":    {Message: &pb.WatchResponse_Batch{Batch: &pb.EventBatch{Revision: 1, More: true}}},
	} {
		w := startedWatch()
		sink := &assembly{cursor: &watchCursor{}, sawHello: true, out: make(chan Batch, watchBuffer.Get())}
		if err := sink.deliver(first); err != nil {
			t.Fatal(err)
		}
		_, _ = w.take(sink)
		w.mux.dispatch([]*pb.WatchOutput{{Id: w.id}})
		if len(w.inbox) != 1 {
			t.Errorf("%s: the inbox has %d responses, want 1", name, len(w.inbox))
		}
	}
}
