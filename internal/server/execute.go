package server

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/raftnode"
)

// command is one write on its way from a unary, streaming or direct call to the node.
type command struct {
	// req is what the caller must be authorized for, and what is audited. It is nil if no request could be decoded.
	req      wire.Request
	cmd      catalog.Command
	ref      wire.Ref
	received time.Time
	deadline time.Time // see raftnode.Submission.Deadline
	// invalid is why req could not be converted. Only an authorized caller learns of it.
	invalid error
	// partOfCall is set instead of req for a command that a handler issues, alone in its batch. The call has
	// been authorized, and is audited, as a whole.
	partOfCall bool
	// neededOperator is set by Server.execute if only that role has let the caller send req.
	neededOperator bool

	// Outcome is set by Server.execute. A command whose Err is already set is not submitted.
	raftnode.Outcome
}

// execute makes one attempt at each command of a batch, in order. It is the only path from the API to the
// log: it applies the serving rule, authorizes, submits, audits and measures. The caller must call finish,
// which waits for the outcomes and stores them in the list.
//
// execute itself does not wait if Server.leadsWithAge returns true.
func (s *Server) execute(ctx context.Context, call *Call, list []command) (finish func()) {
	serving, release, err := s.startWrite(ctx)
	if err != nil {
		failPending(list, err)
		return func() { s.recordCommands(ctx, call, list) }
	}

	access := s.authorizeCommands(serving, call, list)
	subs := make([]raftnode.Submission, 0, len(list))
	for i := range list {
		if c := &list[i]; c.Err == nil {
			if reshard, ok := c.cmd.(catalog.ReshardTable); ok {
				c.cmd = s.withKnownBytes(serving, reshard)
			}

			env := call.envelope(c.ref, access)
			subs = append(subs, raftnode.Submission{Envelope: env, Command: c.cmd, Deadline: c.deadline})
		}
	}
	wait := s.node.Begin(serving, subs)

	return func() {
		defer release()
		outcomes := wait()
		if access.Set && len(subs) < len(list) {
			s.confirmDenials(serving, call, list, access)
		}
		for i := range list {
			if c := &list[i]; c.Err == nil {
				c.Outcome = outcomes[0]
				outcomes = outcomes[1:]
			}
		}
		s.recordCommands(ctx, call, list)
	}
}

// recordCommands records the outcomes of a batch in the audit log, the metrics and the traces.
func (s *Server) recordCommands(ctx context.Context, call *Call, list []command) {
	s.auditCommands(call, list)
	s.observeCommands(ctx, call, list)
}

// startWrite is like startServing, but for a command. It costs nothing on the leader, whose commands
// fail when it is replaced.
//
// During an election, the command waits here. That costs less than the retries of its client, and ends sooner.
func (s *Server) startWrite(ctx context.Context) (context.Context, context.CancelFunc, error) {
	if s.node.Leads() {
		return ctx, func() {}, nil
	}

	serving, release, err := s.startServing(ctx)
	if err != nil {
		return nil, nil, err
	}

	if leader := s.node.Leader(); leader != "" && leader != s.id {
		return serving, release, nil
	}
	if err := s.waitBeforeWrite(serving, s.node.AwaitLeader); err != nil {
		release()
		return nil, nil, err
	}
	return serving, release, nil
}

// waitBeforeWrite calls wait on behalf of a write that has not started. It interrupts wait shortly before the
// deadline, so that the caller learns that nothing has changed, and when the server stops, because there is nothing
// to finish.
func (s *Server) waitBeforeWrite(ctx context.Context, wait func(context.Context) error) error {
	ctx, release := beforeDeadline(ctx)
	defer release()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(s.closing, cancel)
	defer stop()

	err := wait(ctx)
	if err != nil && s.isClosing() {
		return ClosingError()
	}
	return err
}

func failPending(list []command, err error) {
	for i := range list {
		if list[i].Err == nil {
			list[i].Err = err
		}
	}
}

// authorizeCommands fails the commands that the caller may not send, and then those that are invalid. It returns
// the version of the permissions that it used; see state.Envelope.Access.
func (s *Server) authorizeCommands(ctx context.Context, call *Call, list []command) catalog.Opt[catalog.Revision] {
	if list[0].partOfCall {
		return call.basis().Access
	}

	st, err := s.commandAccessState(ctx, &call.Caller)
	if err != nil {
		failPending(list, err)
		return catalog.Opt[catalog.Revision]{}
	}

	var session catalog.ClientID // the last one that was checked; the commands of a batch share theirs
	var sessionErr error
	for i := range list {
		c := &list[i]
		if c.Err == nil && c.req != nil {
			c.Err = s.authorizeItem(st, &call.Caller, c.req)
			c.neededOperator = overridesOwner(st, &call.Caller, c.req)
		}
		if c.Err == nil && c.ref.Client != 0 {
			if c.ref.Client != session {
				session = c.ref.Client
				sessionErr = s.authorizeSession(st, &call.Caller, session)
			}
			c.Err = sessionErr
		}
		if c.Err == nil {
			c.Err = c.invalid
		}
	}
	return s.basisOf(st, &call.Caller).Access
}

// confirmDenials makes the denials of a batch retryable unless the caller's permissions are still those
// of the given version. A leader that is slow or has been replaced may have missed a grant.
func (s *Server) confirmDenials(ctx context.Context, call *Call, list []command, access catalog.Opt[catalog.Revision]) {
	readLatest := sync.OnceValues(func() (*state.State, error) { return s.latestAccessState(ctx) })
	for i := range list {
		c := &list[i]
		_, isHidden := errors.AsType[*hiddenError](c.Err)
		if !isHidden && !errors.Is(c.Err, catalog.ErrAuthorization) {
			continue
		}

		latest, err := readLatest()
		if err != nil {
			c.Err = s.wrapUnconfirmed(c.Err)
		} else if changed := latest.CheckAccess(state.Envelope{Actor: call.Name, Access: access}); changed != nil {
			c.Err = changed
		}
	}
}

func (s *Server) auditCommands(call *Call, list []command) {
	for i := range list {
		if c := &list[i]; c.req != nil {
			isNoOp := c.Err == nil && !c.Result.Changed
			s.audit(call, c.req, c.Err, auditFacts{neededOperator: c.neededOperator, isNoOp: isNoOp})
		}
	}
}

func (c *Caller) envelope(r wire.Ref, access catalog.Opt[catalog.Revision]) state.Envelope {
	env := state.Envelope{Client: r.Client, Sequence: r.Sequence, Ack: r.Ack, Actor: c.Name, Access: access}
	if c.Name == "" {
		env.Account = c.Account()
	}
	return env
}
