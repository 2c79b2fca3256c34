package raftnode

import (
	"context"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
)

// dispatcher passes commands to the leader: to the proposer if this node leads, and otherwise over the
// peer connection. It also serves the commands that other nodes forward.
type dispatcher struct {
	*core
	role     *role
	proposer *proposer
	merger   *merger
}

// submit implements Node.Submit.
func (d *dispatcher) submit(ctx context.Context, env state.Envelope, cmd catalog.Command) (catalog.Result, error) {
	o := d.beginPublic(ctx, []Submission{{Envelope: env, Command: cmd}})()[0]
	return o.Result, o.Err
}

// beginPublic implements Node.Begin.
func (d *dispatcher) beginPublic(ctx context.Context, list []Submission) func() []Outcome {
	rejected := func(s Submission) bool { return checkPublic(s.Envelope, s.Command) != nil }
	if !slices.ContainsFunc(list, rejected) {
		return d.begin(ctx, list)
	}

	wait := d.begin(ctx, slices.DeleteFunc(slices.Clone(list), rejected))
	return func() []Outcome {
		submitted := wait()
		out := make([]Outcome, len(list))
		for i, s := range list {
			out[i].Err = checkPublic(s.Envelope, s.Command)
			if out[i].Err == nil {
				out[i] = submitted[0]
				submitted = submitted[1:]
			}
		}
		return out
	}
}

// submitInternal is like Submit, but for the node's internal commands.
func (d *dispatcher) submitInternal(ctx context.Context, cmd catalog.Command) (catalog.Result, error) {
	o := d.submitAll(ctx, []Submission{{Command: cmd}})[0]
	return o.Result, o.Err
}

// submitAll is like SubmitAll, but skips checkPublic.
func (d *dispatcher) submitAll(ctx context.Context, list []Submission) []Outcome {
	return d.begin(ctx, list)()
}

// begin is like Node.Begin, but skips checkPublic.
func (d *dispatcher) begin(ctx context.Context, list []Submission) func() []Outcome {
	if l := d.role.currentLeadership(); l != nil {
		return d.proposer.begin(ctx, l, list, 0)
	}
	if err := d.replica.Err(); err != nil {
		return known(failAll(len(list), err))
	}
	return func() []Outcome { return d.forward(ctx, list) }
}
