package client

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// If a stream fails to open, the call gets the stream's error, no matter how quickly the stream
// fails.
func TestBatcher_OpenFailsImmediately(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFake(t, 1).client().pool
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		var callers sync.WaitGroup
		for range 8 {
			callers.Go(func() {
				n := &batcher[int, int]{
					pool: p, link: &link{}, load: &p.reads,
					open: func(context.Context, *registration) (batchStream[int, int], error) {
						return nil, errors.New("failed to connect")
					},
				}
				for i := range 10_000 {
					if err := n.do(ctx, &call{}, 0, 0).err; err == nil || ctx.Err() != nil {
						t.Errorf("call #%d: error = %v, want the stream's error", i, err)
						return
					}
				}
			})
		}
		callers.Wait()
	})
}

// A small batch waits for a larger one in flight, and a large queue is divided between two batches.
func TestBatcher_BatchSizes(t *testing.T) {
	for _, c := range []struct{ queued, inFlight, want int }{
		{1, 0, 1},
		{1, 1, 1},
		{100, 0, 100},
		{1, 15, 0},
		{15, 15, 15},
		{31, 500, 0},
		{32, 500, 32},
		{256, 0, 128},
		{255, 1, 128},
		{4000, 0, maxBatchCalls.Get()},
	} {
		s := &pipeline[int, int]{batcher: &batcher[int, int]{load: &batchLoad{}}, batches: min(c.inFlight, 1)}
		s.inFlight = make([]*batchedCall[int, int], c.inFlight)
		for range c.queued {
			s.add(&batchedCall[int, int]{})
		}
		if batch, _, _ := s.take(); len(batch) != c.want {
			t.Errorf("batch size with %d calls queued and %d in flight = %d, want %d",
				c.queued, c.inFlight, len(batch), c.want)
		}
	}
}
