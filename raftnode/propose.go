package raftnode

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/fsm"
)

// Submit makes one attempt to execute a command: at this node if it leads, otherwise at the leader. env carries client,
// sequence, ack, fence and actor; the leader sets the clocks.
//
// If the command is refused, Submit returns the result and a *catalog.Error. ErrNotLeader, ErrBusy and ErrUnavailable
// mean that the command never entered the log. ErrOutcomeUnknown, also returned when ctx ends first, means that it may
// have: a registered client can then submit the same sequence again.
//
// If a follower loses its leader while a command without a client is in flight, it waits for the
// next leader and determines the outcome from the log. Such a command is still executed at most
// once.
//
// Internal commands, such as catalog.NewTerm, are rejected with catalog.ErrInvalidArgument.
func (n *Node) Submit(ctx context.Context, env catalog.Envelope, cmd catalog.Command) (catalog.Result, error) {
	o := n.SubmitAll(ctx, []Submission{{Envelope: env, Command: cmd}})[0]
	return o.Result, o.Err
}

// Submission is one command of SubmitAll.
type Submission = fsm.Submission

// Outcome is the result of a submission, as Submit returns it.
type Outcome struct {
	Result catalog.Result
	Err    error
}

// SubmitAll submits commands together, in order, so that they share the log's writes and, from a follower, one message
// to the leader. If a command cannot be proposed because of ErrNotLeader, ErrBusy, ErrUnavailable or ErrOutcomeUnknown,
// the commands after it are not proposed and get the same error.
func (n *Node) SubmitAll(ctx context.Context, list []Submission) []Outcome {
	rejected := func(s Submission) bool { return checkPublic(s.Envelope, s.Command) != nil }
	if !slices.ContainsFunc(list, rejected) {
		return n.submitAll(ctx, list)
	}
	submitted := n.submitAll(ctx, slices.DeleteFunc(slices.Clone(list), rejected))
	out := make([]Outcome, len(list))
	for i, s := range list {
		if out[i].Err = checkPublic(s.Envelope, s.Command); out[i].Err == nil {
			out[i], submitted = submitted[0], submitted[1:]
		}
	}
	return out
}

// submitInternal is Submit for the node's own commands.
func (n *Node) submitInternal(ctx context.Context, cmd catalog.Command) (catalog.Result, error) {
	o := n.submitAll(ctx, []Submission{{Command: cmd}})[0]
	return o.Result, o.Err
}

// submitAll is SubmitAll without checkPublic.
func (n *Node) submitAll(ctx context.Context, list []Submission) []Outcome {
	if l := n.leading(); l != nil {
		return n.submitLocal(ctx, l, list)
	}
	if err := n.Err(); err != nil {
		return failAll(len(list), err)
	}
	return n.forward(ctx, list)
}

// submitLocal proposes commands at this node, in a term that it leads, and waits for their outcomes. Concurrent callers
// share log entries.
func (n *Node) submitLocal(ctx context.Context, l *leadership, list []Submission) []Outcome {
	return n.submitTagged(ctx, l, list, 0)
}

// submitTagged is submitLocal for a forwarded request. Unless request is 0, it tags the commands in
// the log.
func (n *Node) submitTagged(ctx context.Context, l *leadership, list []Submission, request uint64) []Outcome {
	out := make([]Outcome, len(list))
	waiting := make([]place, len(list))
	for i := range list {
		var err error
		if waiting[i], err = n.enqueue(l, list[i].Envelope, list[i].Command, forwardTag{Request: request, InRequest: uint32(i)}); err != nil {
			out[i].Err = err
			if EndsBatch(err) {
				copy(out[i:], failAll(len(list)-i, err))
				break
			}
		}
	}
	l.packer.propose()
	for i, p := range waiting {
		if p.proposal != nil {
			out[i] = n.wait(ctx, l, p)
		}
	}
	return out
}

func failAll(n int, err error) []Outcome {
	out := make([]Outcome, n)
	for i := range out {
		out[i].Err = err
	}
	return out
}

// EndsBatch reports whether the commands after a command that failed with err must not be proposed either, see
// SubmitAll.
func EndsBatch(err error) bool {
	return errors.Is(err, ErrNotLeader) || errors.Is(err, ErrBusy) || errors.Is(err, ErrOutcomeUnknown) || errors.Is(err, ErrUnavailable)
}

// enqueue puts a command into the next log entry. The caller must call l.packer.propose after its last command: if it
// did so earlier, the first command would fill an entry alone and the others would wait for it.
func (n *Node) enqueue(l *leadership, env catalog.Envelope, cmd catalog.Command, tag forwardTag) (place, error) {
	env = l.envelope(env)
	if err := n.admitCommand(env, cmd); err != nil {
		var refusal *catalog.Error
		if env.Client == 0 || !errors.As(err, &refusal) {
			return place{}, err
		}
		// An earlier copy of the command may be in the log: CancelWrite returns its result if it was executed.
		cmd = catalog.CancelWrite{Refusal: *refusal}
	}
	if tag.Request != 0 && !env.Fence.Set {
		// The follower sends the command again once a later term has started, so it must not take effect
		// after that.
		env.Fence = catalog.Some(l.fence)
	}
	data, err := fsm.AppendCommand(nil, env, cmd)
	if err != nil {
		return place{}, err
	}
	p, err := l.packer.add(data, tag, n.ownerOf(env, cmd))
	if err != nil {
		return place{}, n.callError(err)
	}
	return p, nil
}

// answerTimeout is how long wait waits for the outcome of a command after its term has ended.
const answerTimeout = time.Second

// wait returns the outcome of a command. It is ErrOutcomeUnknown if ctx ends first, or if this node lost leadership and
// raft, which may wait for the disk, does not report an outcome in time. The caller can then ask the next leader.
func (n *Node) wait(ctx context.Context, l *leadership, p place) Outcome {
	var late <-chan time.Time
	ended := l.ended
	for {
		select {
		case <-p.proposal.done:
			if p.proposal.err != nil {
				return Outcome{Err: n.callError(p.proposal.err)}
			}
			res := p.proposal.results[p.index]
			return Outcome{res, res.Err()}
		case <-ended:
			ended, late = nil, time.After(answerTimeout)
		case <-late:
			return Outcome{Err: outcomeUnknown("propose", errors.New("the node is no longer the leader"))}
		case <-ctx.Done():
			return Outcome{Err: outcomeUnknown("propose", context.Cause(ctx))}
		}
	}
}

// notLeader returns a NotLeaderError with the leader, if it is known.
func (n *Node) notLeader() error {
	id := n.Leader()
	if id == n.cfg.ID {
		id = ""
	}
	e := &NotLeaderError{Leader: id}
	if m, ok := n.fsm.State().Member(id); ok {
		e.APIAddr = m.APIAddr
	}
	return e
}

// Leader returns the id of the leader; empty if this node knows none.
func (n *Node) Leader() string { return n.replica.Leader() }

// Leads reports whether this node leads and has applied everything that was committed before its term.
func (n *Node) Leads() bool { return n.leading() != nil }
