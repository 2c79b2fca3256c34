package raftnode

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/stavedb/stave/catalog"
)

// clientSession is the node's own client. Propose uses it, so that a command can be submitted
// repeatedly and still takes effect once. It registers with the first command, and again
// when its record expired or the cluster was restored.
type clientSession struct {
	n       *Node
	current atomic.Pointer[registration] // nil: none, or the cluster no longer knows it
	// registering holds a token while a registration is under way.
	registering chan struct{}
}

// registration is one client record of the node.
type registration struct {
	id        catalog.ClientID
	mu        sync.Mutex // guards the rest
	sequences catalog.Sequences
}

// next returns the next sequence, or false while too many sequences have no outcome.
func (r *registration) next() (seq uint64, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.sequences.Next()
}

// complete marks a sequence as done, whatever its outcome. A command that is still under
// way can no longer take effect once the watermark has passed its sequence.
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

// Propose executes a command exactly once and returns its result. It may be called on any
// node. If the command is refused, Propose returns the result and a *catalog.Error.
// ErrUnavailable means that nothing was changed. ErrOutcomeUnknown, returned when ctx ends
// first, means that the command may take effect. Internal commands of nodes, such as
// catalog.NewTerm, are refused with ErrInvalidArgument: one wrong term could keep every
// node from leading.
func (n *Node) Propose(ctx context.Context, cmd catalog.Command) (catalog.Result, error) {
	if err := checkPublic(catalog.Envelope{}, cmd); err != nil {
		return catalog.Result{}, err
	}
	for {
		r, seq, err := n.session.begin(ctx)
		if err != nil {
			return catalog.Result{}, withCause(ctx, err)
		}
		res, sent, err := n.submitUntilAnswered(ctx, r, seq, cmd)
		r.complete(seq)
		if !clientGone(err) {
			if !isFinal(err) {
				err = withCause(ctx, err)
			}
			return res, err
		}
		n.session.current.CompareAndSwap(r, nil)
		if sent {
			return catalog.Result{}, outcomeUnknown("propose "+cmd.Kind().String(), err)
		} // else the old registration never executed it: try again
	}
}

// clientGone reports whether an error means that a registration can no longer be used.
func clientGone(err error) bool {
	return !errors.Is(err, ErrOutcomeUnknown) && (catalog.ClientGone(err) || errors.Is(err, catalog.ErrAlreadyAcknowledged))
}

// isFinal reports whether an error is the final answer to a sequence.
func isFinal(err error) bool {
	var e *catalog.Error
	if errors.Is(err, ErrOutcomeUnknown) || !errors.As(err, &e) {
		return false
	}
	switch e.Code {
	case catalog.ErrNotLeader, catalog.ErrOutcomeUnknown, catalog.ErrUnavailable, catalog.ErrBusy, catalog.ErrAlreadyAcknowledged:
		return false
	}
	return !catalog.ClientGone(err)
}

// submitUntilAnswered submits a command until it is answered or ctx ends. sent reports whether an
// attempt may have entered the log.
func (n *Node) submitUntilAnswered(ctx context.Context, r *registration, seq uint64, cmd catalog.Command) (res catalog.Result, sent bool, err error) {
	for {
		env := catalog.Envelope{Client: r.id, Sequence: seq, Ack: r.ack()}
		res, err = n.Submit(ctx, env, cmd)
		if err == nil || isFinal(err) || clientGone(err) {
			return res, sent, err
		}
		sent = sent || errors.Is(err, ErrOutcomeUnknown)
		switch perr := n.pause(ctx); {
		case perr != nil && sent:
			return catalog.Result{}, true, outcomeUnknown("propose "+cmd.Kind().String(), perr)
		case errors.Is(perr, ErrClosed):
			return catalog.Result{}, false, perr
		case perr != nil:
			return catalog.Result{}, false, unavailable("propose %s: %s; last answer: %s", cmd.Kind(), perr, err)
		}
	}
}

// begin takes the next sequence, and registers a client first if there is none.
func (s *clientSession) begin(ctx context.Context) (r *registration, seq uint64, err error) {
	for {
		if ctx.Err() != nil {
			return nil, 0, unavailable("propose: %s", context.Cause(ctx))
		}
		if r = s.current.Load(); r == nil {
			if err := s.register(ctx); err != nil {
				return nil, 0, err
			}
			continue
		}
		if seq, ok := r.next(); ok {
			return r, seq, nil
		}
		if s.n.pause(ctx) != nil {
			return nil, 0, &catalog.Error{Code: catalog.ErrBusy, Message: "the node's own window of commands without an outcome is full"}
		}
	}
}

// register makes a client record. A registration whose outcome is unknown is
// tried again: an unused record expires.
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
		res, err := s.n.Submit(ctx, catalog.Envelope{}, catalog.RegisterClient{Name: "node " + s.n.cfg.ID})
		if err == nil {
			id, _ := res.FirstID()
			s.current.CompareAndSwap(nil, &registration{id: catalog.ClientID(id)})
			return nil
		}
		if isFinal(err) || errors.Is(err, ErrClosed) {
			return err
		}
		if perr := s.n.pause(ctx); perr != nil {
			return unavailable("register the node's client: %s; last answer: %s", perr, err)
		}
	}
}
