package rpc

import (
	"io"
	"sync"
)

// A connection owns a buffer for a few small requests, and borrows one for two full frames while it needs more.
const (
	ownInputBytes      = 2 << 10
	borrowedInputBytes = 2 * maxFrameBytes
)

// inputPool lends large input buffers. The zero value is empty.
type inputPool struct{ free sync.Pool }

type borrowedInput [borrowedInputBytes]byte

func (p *inputPool) get() *borrowedInput {
	if b, ok := p.free.Get().(*borrowedInput); ok {
		return b
	}
	return new(borrowedInput)
}

// inputBuffer is like a bufio.Reader, but holds a large buffer only while input keeps arriving. Most
// connections of a fleet are idle, so that buffer would be most of their cost.
//
// The large buffer is not charged, because it would take the room of the message that it carries. A peer that
// stops in the middle of a frame therefore uses up to twice its connection's charge.
type inputBuffer struct {
	source io.Reader
	pool   *inputPool

	own      [ownInputBytes]byte
	borrowed *borrowedInput // may be nil
	unread   []byte         // a part of one of the buffers
	// wasFilled is true if the last read used all free space, so that more input is probably waiting.
	wasFilled bool
}

// IsEmpty reports whether the next Peek or Read must read from the source.
func (b *inputBuffer) IsEmpty() bool { return len(b.unread) == 0 }

// Peek returns the next n bytes, which the caller may modify, without consuming them. The limit
// for n is borrowedInputBytes.
func (b *inputBuffer) Peek(n int) ([]byte, error) {
	for len(b.unread) < n {
		if err := b.fill(n); err != nil && len(b.unread) < n {
			return nil, err
		}
	}
	return b.unread[:n], nil
}

// Read implements io.Reader.
func (b *inputBuffer) Read(p []byte) (int, error) {
	if _, err := b.Peek(1); err != nil {
		return 0, err
	}
	n := copy(p, b.unread)
	b.unread = b.unread[n:]
	return n, nil
}

// fill makes room for at least n unread bytes, and reads once.
func (b *inputBuffer) fill(n int) error {
	storage := b.own[:]
	needsMore := n > len(storage) || b.wasFilled
	if needsMore {
		b.borrow()
		storage = b.borrowed[:]
	}

	kept := copy(storage, b.unread)
	if !needsMore {
		b.giveBack()
	}

	b.unread = storage[:kept] // it must not refer to a returned buffer during the wait
	added, err := b.source.Read(storage[kept:])
	b.unread = storage[:kept+added]
	b.wasFilled = len(b.unread) == len(storage)
	return err
}

func (b *inputBuffer) borrow() {
	if b.borrowed == nil {
		b.borrowed = b.pool.get()
	}
}

func (b *inputBuffer) giveBack() {
	if b.borrowed != nil {
		b.pool.free.Put(b.borrowed)
		b.borrowed = nil
	}
}
