package cluster

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/stavedb/stave/admin"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/tabletserver"
)

// StepTimeout limits one attempt of an operator's step.
const StepTimeout = 5 * time.Second

// Operator changes the members of a cluster through package admin, as the CLI does. Each method repeats its step until
// the cluster confirms it, and returns the last error if ctx is done first.
type Operator struct {
	cluster *Cluster
	admin   *admin.Admin
}

// Operator returns an operator that uses the given client.
func (c *Cluster) Operator(cl *client.Client) Operator {
	return Operator{cluster: c, admin: admin.New(cl)}
}

// Add makes a node a non-voter. Each attempt looks its Raft address up, because the node may move meanwhile.
func (o Operator) Add(ctx context.Context, id string, addrOf func(id string) string) error {
	return o.Repeat(ctx, "add "+id, func(ctx context.Context) error { return o.admin.AddMember(ctx, id, addrOf(id)) })
}

// Promote makes a non-voter a voter.
func (o Operator) Promote(ctx context.Context, id string) error {
	return o.Repeat(ctx, "promote "+id, func(ctx context.Context) error { return o.admin.PromoteMember(ctx, id) })
}

// Join makes a node with an empty directory a voter.
func (o Operator) Join(ctx context.Context, id string, addrOf func(id string) string) error {
	if err := o.Add(ctx, id, addrOf); err != nil {
		return err
	}
	return o.Promote(ctx, id)
}

// Remove removes a node, if it is a member.
func (o Operator) Remove(ctx context.Context, id string) error {
	return o.Repeat(ctx, "remove "+id, func(ctx context.Context) error { return o.admin.RemoveMember(ctx, id) })
}

// Repeat takes any step. Unlike package admin, it also repeats one that the cluster rejects, because the reason may be
// a fault that is about to be cleared.
func (o Operator) Repeat(ctx context.Context, what string, step func(context.Context) error) error {
	for recorded := ""; ; Sleep(ctx, 200*time.Millisecond) {
		attempt, cancel := context.WithTimeout(ctx, StepTimeout)
		err := step(attempt)
		cancel()
		if err == nil {
			o.cluster.Record("members", "%s: done", what)
			return nil
		}
		if ctx.Err() != nil {
			return fmt.Errorf("%s: %w", what, err)
		}

		if text := err.Error(); text != recorded {
			o.cluster.Record("members", "%s: %s", what, text)
			recorded = text
		}
	}
}

// WithClient calls do with a new client, which knows nothing of an earlier state of the cluster.
func (c *Cluster) WithClient(ctx context.Context, do func(context.Context, *client.Client) error) error {
	cl, err := c.Client(nil, client.WithTimeout(tabletserver.TTL))
	if err != nil {
		return err
	}
	defer func() { _ = cl.Close() }()

	ctx, cancel := context.WithTimeout(ctx, 2*tabletserver.TTL)
	defer cancel()
	return do(ctx, cl)
}

// Tolerate records the error of a call that a fault may keep from succeeding.
func (c *Cluster) Tolerate(err error) {
	if err != nil {
		c.Record("failed-call", "%v", err)
	}
}

// operate calls do with an operator that has a new client.
func (c *Cluster) operate(do func(Operator) error) error {
	return c.Administer(func(a *admin.Admin) error { return do(Operator{cluster: c, admin: a}) })
}

// Join starts a spare if necessary, and makes it a voter. It can be repeated after an error.
func (c *Cluster) Join(ctx context.Context, id string) error {
	c.SetMember(id, true)
	if err := c.Start(id); err != nil {
		return err
	}
	if err := c.operate(func(o Operator) error { return o.Join(ctx, id, c.RaftAddr) }); err != nil {
		return err
	}

	c.Record("join", "join %s", id)
	return nil
}

// Leave undoes Join: it removes the node, kills it and deletes its directory. It can be repeated after an error.
func (c *Cluster) Leave(ctx context.Context, id string) error {
	if err := c.operate(func(o Operator) error { return o.Remove(ctx, id) }); err != nil {
		return err
	}
	if err := c.Kill(id); err != nil {
		return err
	}

	c.SetMember(id, false)
	c.Record("leave", "leave %s", id)
	return os.RemoveAll(c.backend.dir(id))
}

// ReplaceNode does what 'stave replace' does, while the node starts with an empty directory.
func (c *Cluster) ReplaceNode(ctx context.Context, id string) error {
	return c.operate(func(o Operator) error {
		if err := o.Remove(ctx, id); err != nil {
			return err
		}
		if err := c.Wipe(id); err != nil {
			return err
		}
		if err := c.Start(id); err != nil {
			return err
		}
		return o.Join(ctx, id, c.RaftAddr)
	})
}
