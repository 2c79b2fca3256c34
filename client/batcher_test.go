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
					p: p, load: &p.reads,
					open: func(context.Context, *registration) (batchStream[int, int], error) {
						return nil, errors.New("failed to connect")
					},
				}
				for i := range 10_000 {
					if _, _, err := n.do(ctx, nil, 0, 0); err == nil || ctx.Err() != nil {
						t.Errorf("call #%d: error = %v, want the stream's error", i, err)
						return
					}
				}
			})
		}
		callers.Wait()
	})
}
