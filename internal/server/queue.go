package server

import (
	"context"
	"errors"
	"io"
)

// requestQueue holds the items that arrive on a stream while earlier ones are answered. One goroutine
// receives and one answers.
type requestQueue[T any] struct {
	// waiting holds the list of received items until it is taken.
	waiting chan []T
	// end is why the stream ended, nil if the caller ended it. It is set before waiting is closed.
	end error
}

// receive fills a requestQueue with the items that next returns, until the stream ends. size is the size of
// these items. While more than most is waiting, it does not receive, and so the caller stops sending.
func receive[T any](ctx context.Context, s *Server, most int, next func() (items []T, size int, err error)) *requestQueue[T] {
	q := &requestQueue[T]{waiting: make(chan []T, 1)}
	s.group.Go(func() {
		defer close(q.waiting)
		q.end = s.recovering(callOf(ctx).method, func() error { return q.fill(ctx, most, next) })
	})
	return q
}

// fill receives until the stream ends, and returns why; nil if the caller ended it.
func (q *requestQueue[T]) fill(ctx context.Context, most int, next func() ([]T, int, error)) error {
	last := 0 // size of the waiting list, unless it was taken
	for {
		items, size, err := next()
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		if last <= most {
			select {
			case list := <-q.waiting:
				items, size = append(list, items...), last+size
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

// take waits for items and returns all that have arrived. If there are none, the stream is over: with
// the returned error, or because the server closes.
func (q *requestQueue[T]) take(closing <-chan struct{}) ([]T, error) {
	select {
	case items, ok := <-q.waiting:
		if !ok {
			return nil, q.end
		}
		return items, nil
	case <-closing:
		return nil, closingError()
	}
}
