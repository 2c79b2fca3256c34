package raftnode

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/protocol/sequence"
	"github.com/stavedb/stave/internal/syscmd"
)

// clientSession is the node's own client session (Raft dissertation, section 6.3). Propose uses it
// so that a command takes effect only once even if it is submitted repeatedly. The session
// registers on the first command, and registers again if its record expires or the cluster is
// restored.
type clientSession struct {
	*core
	dispatcher *dispatcher

	current atomic.Pointer[registration] // nil if not registered, or if the registration was lost
	// registering is a semaphore that is held while a registration is in progress.
	registering chan struct{}
}

// registration is a client record registered by this node.
type registration struct {
	id        catalog.ClientID
	mu        sync.Mutex // protects the fields below
	sequences sequence.Window
}

// next returns the next sequence number, or false if too many commands are outstanding.
func (r *registration) next() (seq uint64, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.sequences.Next()
}

// complete marks a sequence number as done, regardless of the command's outcome. If the command is
// still in flight, it can no longer take effect once the ack watermark has passed its sequence
// number.
func (r *registration) complete(seq uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.sequences.Complete(seq)
}

func (r *registration) ack() uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.sequences.Ack()
}

// Propose executes a command exactly once and returns its result. It can be called on any node.
//
// If the command is rejected, Propose returns the result and a *catalog.Error. ErrUnavailable means
// that nothing was changed. ErrOutcomeUnknown, which is returned if ctx is done first, means that
// the command may or may not take effect.
//
// Internal commands, such as state.NewTerm, are rejected with ErrInvalidArgument, because a
// single incorrect term could prevent every node from serving as leader.
func (n *Node) Propose(ctx context.Context, cmd catalog.Command) (catalog.Result, error) {
	return n.session.propose(ctx, cmd)
}

// propose implements Node.Propose.
func (s *clientSession) propose(ctx context.Context, cmd catalog.Command) (catalog.Result, error) {
	if err := checkPublic(state.Envelope{}, cmd); err != nil {
		return catalog.Result{}, err
	}

	for {
		r, seq, err := s.begin(ctx)
		if err != nil {
			return catalog.Result{}, withCause(ctx, err)
		}

		res, sent, err := s.submitWithRetry(ctx, r, seq, cmd)
		r.complete(seq)
		if !isClientGone(err) {
			if !isFinal(err) {
				err = withCause(ctx, err)
			}
			return res, err
		}

		s.current.CompareAndSwap(r, nil)
		if sent {
			return catalog.Result{}, outcomeUnknown("propose "+cmd.Kind().String(), err)
		}
		// The command never ran under the old registration, so retry it.
	}
}

// isClientGone reports whether err means that the registration can no longer be used.
func isClientGone(err error) bool {
	if errors.Is(err, ErrOutcomeUnknown) {
		return false
	}
	return errors.Is(err, catalog.ErrClientExpired) || errors.Is(err, catalog.ErrAlreadyAcknowledged)
}

// isFinal reports whether err is a definitive result, which a retry with the same sequence number
// cannot change.
func isFinal(err error) bool {
	var e *catalog.Error
	if errors.Is(err, ErrOutcomeUnknown) || !errors.As(err, &e) {
		return false
	}
	switch e.Code {
	case catalog.ErrNotLeader, catalog.ErrOutcomeUnknown, catalog.ErrUnavailable, catalog.ErrBusy,
		catalog.ErrAlreadyAcknowledged, catalog.ErrRequestTimeOut:
		return false
	}
	return !errors.Is(err, catalog.ErrClientExpired)
}

// submitWithRetry submits a command until it gets a definitive result or ctx is done. The boolean
// result reports whether any attempt may have entered the log.
func (s *clientSession) submitWithRetry(
	ctx context.Context, r *registration, seq uint64, cmd catalog.Command,
) (res catalog.Result, sent bool, err error) {
	for {
		env := state.Envelope{Client: r.id, Sequence: seq, Ack: r.ack()}
		res, err = s.dispatcher.submit(ctx, env, cmd)
		if err == nil || isFinal(err) || isClientGone(err) {
			return res, sent, err
		}

		if errors.Is(err, ErrOutcomeUnknown) {
			sent = true
		}

		pauseErr := s.pause(ctx)
		switch {
		case pauseErr != nil && sent:
			return catalog.Result{}, true, outcomeUnknown("propose "+cmd.Kind().String(), pauseErr)
		case errors.Is(pauseErr, ErrClosed):
			return catalog.Result{}, false, pauseErr
		case pauseErr != nil:
			return catalog.Result{}, false, unavailable("propose %s: %s; last error: %s", cmd.Kind(), pauseErr, err)
		}
	}
}

// begin allocates the next sequence number, registering a client first if necessary.
func (s *clientSession) begin(ctx context.Context) (r *registration, seq uint64, err error) {
	for {
		if ctx.Err() != nil {
			return nil, 0, unavailable("propose: %s", context.Cause(ctx))
		}

		r = s.current.Load()
		if r == nil {
			if err := s.register(ctx); err != nil {
				return nil, 0, err
			}
			continue
		}
		if seq, ok := r.next(); ok {
			return r, seq, nil
		}
		if s.pause(ctx) != nil {
			return nil, 0, &catalog.Error{
				Code: catalog.ErrBusy, Message: "too many commands are outstanding in the node's client session",
			}
		}
	}
}

// register creates a client record. It is safe to retry a registration whose outcome is unknown,
// because an unused record expires.
func (s *clientSession) register(ctx context.Context) error {
	select {
	case s.registering <- struct{}{}:
		defer func() { <-s.registering }()
	case <-ctx.Done():
		return unavailable("register the node's client: %s", context.Cause(ctx))
	}

	if s.current.Load() != nil {
		return nil
	}

	for {
		res, err := s.dispatcher.submit(ctx, state.Envelope{}, syscmd.RegisterClient{Name: "node " + s.cfg.ID})
		if err == nil {
			id := res.Client
			s.current.CompareAndSwap(nil, &registration{id: id})
			return nil
		}
		if isFinal(err) || errors.Is(err, ErrClosed) {
			return err
		}
		if s.fsm.State().AwaitsRestore() { // more useful than the timeout of the last attempt
			err = state.ErrAwaitingRestore
		}
		if pauseErr := s.pause(ctx); pauseErr != nil {
			return unavailable("register the node's client: %s; last error: %s", pauseErr, err)
		}
	}
}
