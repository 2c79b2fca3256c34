package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// registration is one client record of the cluster and the sequences that were taken under it. If the
// cluster no longer knows the record, the client makes a new registration, and the outcome of writes in
// flight under the old one is unknown.
type registration struct {
	id catalog.ClientID

	gone chan struct{} // closed when the registration ends

	mu        sync.Mutex // guards the rest
	sequences catalog.Sequences
	moved     chan struct{} // closed and replaced when the watermark moves
}

func newRegistration(id catalog.ClientID) *registration {
	return &registration{id: id, moved: make(chan struct{}), gone: make(chan struct{})}
}

// ticket is one sequence of one registration. A client without registration uses the zero ticket.
type ticket struct {
	reg *registration
	seq uint64
}

func (t ticket) client() catalog.ClientID {
	if t.reg == nil {
		return 0
	}
	return t.reg.id
}

// ref returns the client reference of the write, with the current watermark.
func (t ticket) ref() *pb.ClientRef {
	if t.reg == nil {
		return nil
	}
	return &pb.ClientRef{ClientId: uint64(t.reg.id), Sequence: t.seq, Ack: t.reg.watermark()}
}

// complete records that the outcome is known, or that the sequence was never sent.
func (t ticket) complete() {
	if t.reg != nil {
		t.reg.complete(t.seq)
	}
}

// lost reports whether the registration has ended.
func (t ticket) lost() bool {
	if t.reg == nil {
		return false
	}
	select {
	case <-t.reg.gone:
		return true
	default:
		return false
	}
}

// awaitTurn waits until all earlier sequences are complete. It reports false if it is interrupted.
func (t ticket) awaitTurn(ctx context.Context, closed <-chan struct{}) bool {
	if t.reg == nil {
		return false
	}
	for {
		t.reg.mu.Lock()
		ack, moved := t.reg.sequences.Ack(), t.reg.moved
		t.reg.mu.Unlock()
		if t.seq <= ack+1 {
			return true
		}
		select {
		case <-moved:
			continue
		case <-t.reg.gone:
		case <-ctx.Done():
		case <-closed:
		}
		return false
	}
}

func (r *registration) watermark() uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.sequences.Ack()
}

// take returns the next sequence. If the window is full, it returns a channel that is closed when the
// window has moved.
func (r *registration) take() (t ticket, wait <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	seq, ok := r.sequences.Next()
	if !ok {
		return ticket{}, r.moved
	}
	return ticket{r, seq}, nil
}

func (r *registration) complete(seq uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.sequences.Complete(seq) {
		close(r.moved)
		r.moved = make(chan struct{})
	}
}

// end ends the registration. It returns false if it had ended before.
func (r *registration) end() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if (ticket{reg: r}).lost() {
		return false
	}
	close(r.gone)
	return true
}

// open returns the number of sequences that were taken and are above the watermark, and the watermark.
func (r *registration) open() (n, ack uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.sequences.Open(), r.sequences.Ack()
}

// clientSession registers the client before its first write, and again when its record is gone.
type clientSession struct {
	c *Client

	mu      sync.Mutex
	current *registration
	pending *registering
	count   uint64 // of registrations
	closed  bool
}

// registering is one attempt to register, shared by all callers that wait for it.
type registering struct {
	done chan struct{}
	err  error
	// lastAnswer is the last answer that made the attempt continue; guarded by clientSession.mu.
	lastAnswer error
}

// begin takes a sequence. It registers first if needed, and waits while the window is full. If it
// returns an error, nothing was sent.
func (s *clientSession) begin(ctx context.Context) (ticket, error) {
	for {
		r, err := s.registration(ctx)
		if err != nil {
			return ticket{}, err
		}
		t, wait := r.take()
		if wait == nil {
			return t, nil
		}
		select {
		case <-wait:
		case <-r.gone:
		case <-ctx.Done():
			return ticket{}, errWindow
		case <-s.c.pool.ctx.Done():
			return ticket{}, ErrClosed
		}
	}
}

// errWindow is the last error of a write that waited for the full window.
var errWindow = &catalog.Error{
	Code: catalog.ErrBusy, Limit: catalog.ClientWindow,
	Message: "the client's window of writes without an outcome is full",
}

// registration returns the current registration, or makes one.
func (s *clientSession) registration(ctx context.Context) (*registration, error) {
	var last error // the last answer of an attempt that ended while this caller waited
	for {
		s.mu.Lock()
		if s.closed {
			s.mu.Unlock()
			return nil, ErrClosed
		}
		if r := s.current; r != nil {
			s.mu.Unlock()
			return r, nil
		}
		p := s.pending
		if p == nil {
			p = &registering{done: make(chan struct{}), lastAnswer: last}
			if !s.c.spawn(func(ctx context.Context) { s.run(ctx, p) }) {
				s.mu.Unlock()
				return nil, ErrClosed // the caller finds the cause
			}
			s.pending = p
		}
		s.mu.Unlock()
		select {
		case <-p.done:
			if errors.Is(p.err, context.DeadlineExceeded) && ctx.Err() == nil {
				last = p.lastAnswer
			} else if p.err != nil {
				return nil, p.err
			}
		case <-ctx.Done():
			return nil, s.unregistered(p)
		}
	}
}

// errRegistration is the last error of a write whose client is not registered and knows no reason.
var errRegistration = errors.New("the client is not registered yet")

// unregistered returns why a registration has not ended yet: the last answer, or why no node can be
// called.
func (s *clientSession) unregistered(p *registering) error {
	s.mu.Lock()
	last := p.lastAnswer
	s.mu.Unlock()
	if last == nil {
		last = s.c.pool.unreachable()
	}
	switch {
	case last == nil:
		return errRegistration
	case errors.Is(last, ErrNoNode):
		return fmt.Errorf("%w: %w", errRegistration, last)
	}
	return fmt.Errorf("%w: %v", errRegistration, last) //nolint:errorlint // the cause is that of the registration, not of the write
}

// registerBudget limits one registration. Callers that still wait then start another.
const registerBudget = 30 * time.Second

func (s *clientSession) run(ctx context.Context, p *registering) {
	ctx, cancel := context.WithTimeout(ctx, registerBudget)
	defer cancel()
	id, err := s.c.register(ctx, s.c.cfg.recordTTL, func(err error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		p.lastAnswer = err
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pending, p.err = nil, err
	if err == nil {
		s.current = newRegistration(id)
		s.count++
		s.c.cfg.logger.Debug("registered", slog.Uint64("client", uint64(id)))
	}
	close(p.done)
}

// active returns the current registration, or nil.
func (s *clientSession) active() *registration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.current
}

// close refuses new writes and returns the record to unregister, 0 if there is none.
func (s *clientSession) close() catalog.ClientID {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	if s.current == nil {
		return 0
	}
	return s.current.id
}

// drop ends a registration that the cluster does not know, or that belongs to a cluster that the client
// leaves. Its sequences must not reach the new cluster.
func (s *clientSession) drop(r *registration) {
	if r == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.current == r {
		s.current = nil
	}
	if r.end() {
		open, _ := r.open()
		s.c.cfg.logger.Info("the client's record is gone", slog.Uint64("client", uint64(r.id)), slog.Uint64("open", open))
	}
}
