package server

import (
	"context"
	"errors"
	"io"
)

// requestQueue buffers the items that arrive on a stream while earlier ones are being processed. It
// has one producer and one consumer goroutine.
type requestQueue[T any] struct {
	// waiting holds the received items, as a single slice, until the consumer takes
	// them.
	waiting chan []T
	// end is the error that terminated the stream, or nil if the client closed the
	// stream. It is set before q.waiting is closed.
	end error
}

// receive starts a goroutine that fills a requestQueue. The goroutine repeatedly calls the next
// function, which returns items and their total size. While the queued size exceeds the limit, the
// goroutine stops receiving. This applies backpressure to the client.
func receive[T any](
	ctx context.Context, s *Server, limit int, next func() (items []T, size int, err error),
) *requestQueue[T] {
	q := &requestQueue[T]{waiting: make(chan []T, 1)}
	s.group.Go(func() {
		defer close(q.waiting)
		q.end = s.Recovering(CallOf(ctx).Method, func() error { return q.fill(ctx, limit, next) })
	})
	return q
}

// fill receives items until the stream terminates. It returns nil if the client closed the stream.
func (q *requestQueue[T]) fill(ctx context.Context, limit int, next func() ([]T, int, error)) error {
	last := 0 // size of the list most recently put in q.waiting
	for {
		items, size, err := next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}

		// Take back the waiting list and extend it. A list above the limit stays in the channel, so
		// that the send below blocks.
		if last <= limit {
			select {
			case list := <-q.waiting:
				items = append(list, items...)
				size += last
			default:
			}
		}
		if len(items) == 0 {
			continue
		}

		select {
		case q.waiting <- items:
			last = size
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// take waits for items and returns all that have arrived. It returns no items if the stream has
// terminated or the server is closing. The error is nil if the client closed the stream.
func (q *requestQueue[T]) take(closing <-chan struct{}) ([]T, error) {
	select {
	case items, ok := <-q.waiting:
		if !ok {
			return nil, q.end
		}
		return items, nil
	case <-closing:
		return nil, ClosingError()
	}
}
