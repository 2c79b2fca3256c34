package router

import (
	"errors"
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
	next *sharedCall[K, A] // the next call, which still accepts keys (protected by mu)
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
	shared, index := g.join(key)
	if index == 0 { // the first caller makes the call for all of them
		g.run(shared)
	}

	<-shared.done
	result := shared.results[index]
	return result.value, result.err
}

// join adds a key to the next call, and returns that call and the key's index in it.
func (g *coalescer[K, A]) join(key K) (*sharedCall[K, A], int) {
	g.mu.Lock()
	defer g.mu.Unlock()

	if g.next == nil {
		g.next = &sharedCall[K, A]{done: make(chan struct{})}
	}
	shared := g.next
	shared.keys = append(shared.keys, key)
	if len(shared.keys) == g.maxKeys {
		g.next = nil
	}
	return shared, len(shared.keys) - 1
}

// run waits for the previous call, and then executes this one with the keys that have joined by then.
func (g *coalescer[K, A]) run(shared *sharedCall[K, A]) {
	g.turn <- struct{}{}

	g.mu.Lock()
	if g.next == shared {
		g.next = nil
	}
	g.mu.Unlock()

	shared.results = make([]callResult[A], len(shared.keys))
	g.execute(shared.keys, shared.results)

	<-g.turn
	close(shared.done)
}

// execute makes the call. If the call is rejected because of an invalid key or too many keys,
// execute bisects the keys and retries, so that one invalid key does not fail the others.
func (g *coalescer[K, A]) execute(keys []K, out []callResult[A]) {
	a, err := g.call(keys)
	keysRejected := errors.Is(err, catalog.ErrTooLarge) || errors.Is(err, catalog.ErrInvalidArgument) ||
		errors.Is(err, catalog.ErrPartitionSpecInvalid) || errors.Is(err, catalog.ErrPartitionMaxNum)
	if keysRejected && len(keys) > 1 {
		half := len(keys) / 2
		g.execute(keys[:half], out[:half])
		g.execute(keys[half:], out[half:])
		return
	}

	for i := range out {
		out[i] = callResult[A]{a, err}
	}
}
