package raftnode

import (
	"context"
	"fmt"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
)

// Caller is the sender of an administrative request, and what the request's authorization depends on.
// The zero value is the node itself, which needs no authorization. The fields are part of peer protocol v1.
type Caller struct {
	// Name and Access are as state.Envelope.Actor and state.Envelope.Access.
	Name   string
	Access catalog.Opt[catalog.Revision]
	// Members is set if the caller was authorized as a node. One of these IDs must be a member.
	Members []string
}

type callerKey struct{}

// WithCaller returns a context that makes the leader check the caller again before it changes the
// members, the leader or the feature level, or restores a snapshot. If the caller's permissions have
// changed, the operation fails with ErrBusy and must be authorized again.
func WithCaller(ctx context.Context, c Caller) context.Context {
	return context.WithValue(ctx, callerKey{}, c)
}

func callerOf(ctx context.Context) Caller {
	c, _ := ctx.Value(callerKey{}).(Caller)
	return c
}

// ConfirmCaller performs only the check of WithCaller. It needs a leader, but works even if this
// node's own state cannot advance.
func (n *Node) ConfirmCaller(ctx context.Context, c Caller) error {
	_, err := n.admin.runOnLeader(WithCaller(ctx, c), adminRequest{Op: adminConfirm}, nil)
	return err
}

// checkCaller returns an error unless this node is the leader, and the authorization of the caller in
// ctx is valid in the latest state.
func (r *reader) checkCaller(ctx context.Context) error {
	c := callerOf(ctx)
	if !c.Access.Set && len(c.Members) == 0 {
		return nil
	}
	st, err := r.readAsLeader(ctx)
	if err != nil {
		return err
	}

	isMember := func(id string) bool {
		_, ok := r.replica.Member(id)
		return ok
	}
	if len(c.Members) > 0 && !slices.ContainsFunc(c.Members, isMember) {
		return &catalog.Error{Code: ErrBusy, Message: fmt.Sprintf(
			"node %s was removed after its request was authorized; nothing was changed", c.Members[0])}
	}
	if err := st.CheckAccess(state.Envelope{Actor: c.Name, Access: c.Access}); err != nil {
		return err
	}
	return nil
}

// readAsLeader is a linearizable read that fails when this node's leadership ends. An ordinary read would continue
// as a follower's, on a node that may have been replaced because it cannot keep up.
func (r *reader) readAsLeader(ctx context.Context) (*state.State, error) {
	l, err := r.role.requireLeader()
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r.replica.Go(func() {
		select {
		case <-l.ended:
			cancel()
		case <-ctx.Done():
		}
	})

	st, err := r.read(ctx, Linearizable)
	if err != nil && r.replica.Err() == nil && !r.role.isLeading() {
		return nil, r.notLeader()
	}
	return st, err
}
