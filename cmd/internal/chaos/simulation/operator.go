package simulation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/raftnode"
)

// operator changes the membership by the documented procedure while faults are injected. It retries
// each step until the cluster confirms it.
type operator struct {
	world *world
	jobs  chan job
	busy  chan struct{} // holds a token while a job is in progress
	next  int           // number for the next new node ID
}

// job is a request to replace a machine. The new machine starts with an empty directory.
type job struct {
	old        *machine
	sameID     bool // if true, the new node reuses the old ID
	joinsFirst bool // if true, the new node joins before the old node is removed
	lost       bool // if true, the old machine never returns, and the leader removes its node automatically
}

func newOperator(w *world) *operator {
	return &operator{world: w, jobs: make(chan job), busy: make(chan struct{}, 1), next: w.nodes + 1}
}

// submit gives the operator a job. It returns false if the operator is busy.
func (o *operator) submit(j job) bool {
	select {
	case o.busy <- struct{}{}:
		o.jobs <- j
		return true
	default:
		return false
	}
}

// pause blocks new jobs until resume is called. It returns false if a job is in progress.
func (o *operator) pause() bool {
	select {
	case o.busy <- struct{}{}:
		return true
	default:
		return false
	}
}

func (o *operator) resume() { <-o.busy }

// awaitIdle waits until no job is in progress.
func (o *operator) awaitIdle(ctx context.Context) error {
	select {
	case o.busy <- struct{}{}:
		<-o.busy
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// run executes jobs until ctx is done.
func (o *operator) run(ctx context.Context) {
	for {
		select {
		case j := <-o.jobs:
			o.replace(ctx, j)
			<-o.busy
		case <-ctx.Done():
			return
		}
	}
}

func (o *operator) replace(ctx context.Context, j job) {
	if !j.lost && o.world.isRetired(j.old) { // the previous job replaced the machine, and its ID may be reused
		return
	}

	id := j.old.id
	if !j.sameID {
		id = fmt.Sprintf("n%d", o.next)
		o.next++
	}

	order := "removing first"
	if j.joinsFirst || j.lost {
		order = "adding first"
	}
	o.world.record("replace", "replace %s with a new machine as %s, %s", j.old.name, id, order)

	switch {
	case j.lost:
		o.setVoters(ctx, uint32(o.world.nodes))
		o.join(ctx, id)
		o.retryAtLeader(ctx, "wait until the leader has removed "+j.old.id, func(_ context.Context, n *raftnode.Node) error {
			if slices.ContainsFunc(n.Status().Members, func(m raftnode.MemberStatus) bool { return m.ID == j.old.id }) {
				return errors.New("still a member")
			}
			return nil
		})
		o.setVoters(ctx, 0)
	case j.joinsFirst:
		o.join(ctx, id)
		o.remove(ctx, j.old)
	default:
		o.remove(ctx, j.old)
		o.join(ctx, id)
	}
}

// setVoters sets how many other voters must be responsive before the leader removes a voter
// automatically.
func (o *operator) setVoters(ctx context.Context, voters uint32) {
	o.retryAtLeader(ctx, fmt.Sprintf("settings: %d voters", voters), func(ctx context.Context, n *raftnode.Node) error {
		_, err := n.Propose(ctx, catalog.SetMemberSettings{
			Voters: catalog.Some(voters), RemoveAfter: catalog.Some(catalog.MinRemoveAfter),
		})
		return err
	})
}

// remove removes a node from the cluster and retires its machine.
func (o *operator) remove(ctx context.Context, m *machine) {
	o.retryAtLeader(ctx, "remove "+m.id, func(ctx context.Context, n *raftnode.Node) error {
		err := n.RemoveMember(ctx, m.id)
		if err != nil && strings.Contains(err.Error(), "node "+m.id+" is not a member") {
			return nil // an earlier attempt removed the node
		}
		return err
	})
	o.world.mu.Lock()
	m.retired = true
	o.world.mu.Unlock()
}

// join starts a machine with an empty directory and makes it a voter.
func (o *operator) join(ctx context.Context, id string) {
	m := o.world.newMachine(id, o.world.initialCluster())
	o.world.start(m)
	o.retryAtLeader(ctx, "add "+id, func(ctx context.Context, n *raftnode.Node) error {
		return n.AddMember(ctx, id, m.addr)
	})
	o.retryAtLeader(ctx, "promote "+id, func(ctx context.Context, n *raftnode.Node) error {
		return n.PromoteMember(ctx, id)
	})
}

func (o *operator) retryAtLeader(ctx context.Context, what string, do func(context.Context, *raftnode.Node) error) {
	last := ""
	for ctx.Err() == nil {
		try, cancel := context.WithTimeout(ctx, 5*time.Second)
		err := o.world.atLeader(try, do)
		cancel()
		if err == nil {
			o.world.record("members", "%s: done", what)
			return
		}
		if text := err.Error(); text != last {
			o.world.record("members", "%s: %v", what, err)
			last = text
		}
		cluster.Sleep(ctx, 200*time.Millisecond)
	}
}
