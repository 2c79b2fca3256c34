package latency

import "time"

// WindowHalf is the shortest period that a Window covers. It is short, because a slow period has few operations, and
// would disappear in the mean of a fast one before it.
const WindowHalf = 5 * time.Second

// Window holds the sums of a recent period, which is between one and two WindowHalf long. The zero value is empty. A
// Window is not safe for concurrent use.
type Window[T any] struct {
	previous, current T
	start             time.Time // of current
}

// Current returns the sums to which a sample must be added.
func (w *Window[T]) Current(now time.Time) *T {
	w.advance(now)
	return &w.current
}

// Read returns the sums of both halves, and the period that they cover together.
func (w *Window[T]) Read(now time.Time) (halves [2]T, period time.Duration) {
	w.advance(now)
	return [2]T{w.previous, w.current}, WindowHalf + now.Sub(w.start)
}

func (w *Window[T]) advance(now time.Time) {
	elapsed := now.Sub(w.start)
	switch {
	case elapsed >= 2*WindowHalf:
		*w = Window[T]{start: now}
	case elapsed >= WindowHalf:
		*w = Window[T]{previous: w.current, start: w.start.Add(WindowHalf)}
	}
}
