package client

import (
	"errors"
	"slices"
	"sync"

	"github.com/stavedb/stave/catalog"
)

// coalescer merges concurrent single-key requests into multi-key calls. Keys that arrive while a
// call is in flight are sent together in the next call.
type coalescer[K, A any] struct {
	maxKeys int // maximum number of keys per call
	call    func(keys []K) (A, error)
	turn    chan struct{} // locked during a call; unlike a mutex, a channel lets synctest see waiters as idle

	mu   sync.Mutex
	next *sharedCall[K, A] // the next call, which still accepts keys (guarded by mu)
}

func newCoalescer[K, A any](maxKeys int, call func(keys []K) (A, error)) *coalescer[K, A] {
	return &coalescer[K, A]{maxKeys: maxKeys, call: call, turn: make(chan struct{}, 1)}
}

// sharedCall is one call for several keys. Once done is closed, results[i] is the result for
// keys[i].
type sharedCall[K, A any] struct {
	keys    []K
	done    chan struct{}
	results []callResult[A]
}

type callResult[A any] struct {
	value A
	err   error
}

// do returns the result for key. The result always comes from a call that started after this method
// was invoked.
func (g *coalescer[K, A]) do(key K) (A, error) {
	g.mu.Lock()
	s := g.next
	first := s == nil
	if first {
		s = &sharedCall[K, A]{done: make(chan struct{})}
		g.next = s
	}

	at := len(s.keys)
	s.keys = append(s.keys, key)
	if len(s.keys) == g.maxKeys {
		g.next = nil
	}
	g.mu.Unlock()
	if first {
		g.turn <- struct{}{}
		g.mu.Lock()
		if g.next == s {
			g.next = nil
		}
		g.mu.Unlock()
		s.results = make([]callResult[A], len(s.keys))
		g.execute(s.keys, s.results)
		<-g.turn
		close(s.done)
	}

	<-s.done
	return s.results[at].value, s.results[at].err
}

// execute makes the call. If the call is rejected because of an invalid key or too many keys,
// execute bisects the keys and retries, so that one invalid key does not fail the others.
func (g *coalescer[K, A]) execute(keys []K, out []callResult[A]) {
	a, err := g.call(keys)
	divide := slices.ContainsFunc([]error{
		catalog.ErrTooLarge, catalog.ErrInvalidArgument, catalog.ErrPartitionSpecInvalid, catalog.ErrPartitionMaxNum,
	},
		func(code error) bool { return errors.Is(err, code) })
	if half := len(keys) / 2; divide && half > 0 {
		g.execute(keys[:half], out[:half])
		g.execute(keys[half:], out[half:])
		return
	}

	for i := range out {
		out[i] = callResult[A]{a, err}
	}
}
