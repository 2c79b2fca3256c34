package call

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/connection"
	"github.com/stavedb/stave/internal/protocol/sequence"
	"github.com/stavedb/stave/internal/syscmd"
)

// registration is a client ID issued by the cluster, together with the sequence numbers allocated
// for that ID. If the cluster no longer recognizes the ID, the client registers again, and the
// writes in flight under the old ID have an unknown outcome.
type registration struct {
	id catalog.ClientID

	gone chan struct{} // closed when the registration is lost

	mu        sync.Mutex // protects the fields below
	sequences sequence.Window
	moved     chan struct{} // see whenMoved; nil if nothing is waiting
}

func newRegistration(id catalog.ClientID) *registration {
	return &registration{id: id, gone: make(chan struct{})}
}

// ticket identifies a write by its registration and sequence number. A client that has registration
// disabled uses the zero ticket.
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

// ref returns the write's client reference, which includes the current watermark.
func (t ticket) ref() *pb.ClientRef {
	if t.reg == nil {
		return nil
	}
	return &pb.ClientRef{ClientId: uint64(t.reg.id), Sequence: t.seq, Ack: t.reg.watermark()}
}

// complete records that the write's outcome is known, or that the write was never sent.
func (t ticket) complete() {
	if t.reg != nil {
		t.reg.complete(t.seq)
	}
}

// isLost reports whether the registration was lost.
func (t ticket) isLost() bool {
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

// blocker returns nil if all writes with sequence numbers before seq have completed, and otherwise a channel that is
// closed when the watermark advances.
func (r *registration) blocker(seq uint64) <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()

	if seq <= r.sequences.Ack()+1 {
		return nil
	}
	return r.whenMoved()
}

func (r *registration) watermark() uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.sequences.Ack()
}

// take allocates the next sequence number. If too many writes are in flight, it instead returns a
// channel that is closed when the watermark advances.
func (r *registration) take() (t ticket, wait <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	seq, ok := r.sequences.Next()
	if !ok {
		return ticket{}, r.whenMoved()
	}
	return ticket{r, seq}, nil
}

func (r *registration) complete(seq uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	advanced := r.sequences.Complete(seq)
	if advanced && r.moved != nil {
		close(r.moved)
		r.moved = nil
	}
}

// whenMoved returns a channel that is closed when the watermark advances. The caller must hold mu.
func (r *registration) whenMoved() <-chan struct{} {
	if r.moved == nil {
		r.moved = make(chan struct{})
	}
	return r.moved
}

// markLost marks the registration as lost. It returns false if the registration was already lost.
func (r *registration) markLost() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if (ticket{reg: r}).isLost() {
		return false
	}
	close(r.gone)
	return true
}

// window returns the number of sequence numbers that are allocated above the watermark. It also
// returns the watermark.
func (r *registration) window() (n, ack uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.sequences.Open(), r.sequences.Ack()
}

// registrar registers the client before its first write, and again whenever the registration is
// lost.
type registrar struct {
	caller *Caller

	mu       sync.Mutex // taken before registration.mu
	current  *registration
	pending  *pendingRegistration
	count    uint64 // number of registrations
	closeErr error  // why the client was closed
}

// pendingRegistration is an in-flight registration, shared by all callers that wait for it.
type pendingRegistration struct {
	done chan struct{}
	err  error
	// lastErr is the most recent error that caused a retry. Protected by registrar.mu.
	lastErr error
}

// tryTakeTicket is like takeTicket, but returns false instead of waiting or failing.
func (s *registrar) tryTakeTicket() (ticket, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.closeErr != nil || s.current == nil {
		return ticket{}, false
	}
	t, wait := s.current.take()
	return t, wait == nil
}

// takeTicket allocates a sequence number for a write. It registers the client if necessary, and blocks
// while too many writes are in flight. If it returns an error, the write was not sent.
func (s *registrar) takeTicket(ctx context.Context) (ticket, error) {
	for {
		r, err := s.registration(ctx)
		if err != nil {
			return ticket{}, err
		}

		t, wait := r.take()
		if wait == nil {
			return t, nil
		}

		if hasMoved := s.caller.awaitWatermark(ctx, r, wait); !hasMoved {
			return ticket{}, errWindow
		}
	}
}

// errWindow is reported for a write that timed out before it was sent, because too many other
// writes were in flight.
var errWindow = &catalog.Error{
	Code: catalog.ErrBusy, Limit: syscmd.ClientWindow,
	Message: "the client has too many writes in flight",
}

// registration returns the current registration, registering first if there is none.
func (s *registrar) registration(ctx context.Context) (*registration, error) {
	var last error // last error from an earlier registration attempt that timed out
	for {
		current, pending, err := s.currentOrPending(last)
		if pending == nil {
			return current, err
		}

		select {
		case <-pending.done:
		case <-ctx.Done():
			return nil, s.timeoutError(pending)
		}

		if errors.Is(pending.err, context.DeadlineExceeded) && ctx.Err() == nil {
			last = pending.lastErr // the shared attempt timed out, but this caller still has time
			continue
		}
		if pending.err != nil {
			return nil, pending.err
		}
	}
}

// currentOrPending returns the current registration or, if there is none, the pending one, which it
// starts if necessary. A new one inherits lastErr.
func (s *registrar) currentOrPending(lastErr error) (*registration, *pendingRegistration, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	switch {
	case s.closeErr != nil:
		return nil, nil, s.closeErr
	case s.current != nil:
		return s.current, nil, nil
	case s.pending != nil:
		return nil, s.pending, nil
	}

	p := &pendingRegistration{done: make(chan struct{}), lastErr: lastErr}
	started := s.caller.Go(func(ctx context.Context) { s.run(ctx, p) })
	if !started {
		return nil, nil, connection.ErrClosed // the caller looks up the actual cause
	}
	s.pending = p
	return nil, p, nil
}

// errRegistration is reported for a write that timed out waiting for the client to register.
var errRegistration = errors.New("the cluster has not confirmed this client's registration")

// timeoutError returns the error for a caller that stopped waiting for the pending registration p.
// The error includes the last registration or connection error, if any.
func (s *registrar) timeoutError(p *pendingRegistration) error {
	s.mu.Lock()
	last := p.lastErr
	s.mu.Unlock()
	if last == nil {
		last = s.caller.pool.CheckReachable()
	}

	switch {
	case last == nil:
		return errRegistration
	case errors.Is(last, connection.ErrNoNode):
		return fmt.Errorf("%w: %w", errRegistration, last)
	}

	//nolint:errorlint // not wrapped, so that callers do not mistake it for the write's own error
	return fmt.Errorf("%w: %v", errRegistration, last)
}

// unansweredRegistration marks the error of a registration that got no final response. The writes that wait for the
// registration return that error as their own.
type unansweredRegistration struct{ error }

func (e *unansweredRegistration) Unwrap() error { return e.error }

// registerBudget is the timeout for one registration. After it expires, callers that are still
// waiting start a new registration.
const registerBudget = 30 * time.Second

func (s *registrar) run(ctx context.Context, p *pendingRegistration) {
	ctx, cancel := context.WithTimeout(ctx, registerBudget)
	defer cancel()

	registering := s.caller.newRegistering()
	registering.trace.onRetry = func(err error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		p.lastErr = err
	}
	id, err := registering.register(ctx, s.caller.cfg.RecordTTL)
	if registering.trace.hasFailed() {
		err = &unansweredRegistration{err}
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	s.pending = nil
	p.err = err
	if err == nil {
		s.current = newRegistration(id)
		s.count++
		s.caller.logger.Debug("registered", slog.Uint64("client", uint64(id)))
	}
	close(p.done)
}

// active returns the current registration, or nil.
func (s *registrar) active() *registration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.current
}

// close rejects new writes and returns the client ID to unregister, or 0 if there is none.
func (s *registrar) close(reason error) catalog.ClientID {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closeErr = reason
	if s.current == nil {
		return 0
	}
	return s.current.id
}

// drop discards a registration because the cluster no longer recognizes it, or because the client
// is switching clusters. The registration's sequence numbers must never be sent to a different
// cluster.
func (s *registrar) drop(r *registration) {
	if r == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.current == r {
		s.current = nil
	}
	if newlyLost := r.markLost(); newlyLost {
		open, _ := r.window()
		s.caller.logger.Info(
			"client registration was lost",
			slog.Uint64("client", uint64(r.id)),
			slog.Uint64("open", open),
		)
	}
}
