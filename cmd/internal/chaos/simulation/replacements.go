package simulation

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/stavedb/stave/admin"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
)

// operator replaces machines in the background, one at a time. It ignores the errors of its steps, which only fail when
// the run ends; the checks of convergence report an incomplete replacement.
type operator struct {
	cluster.Operator

	sim  *Simulation
	jobs chan job
	busy chan struct{} // holds a token while a job is in progress
	next int           // number for the next new node ID
}

// job is a request to replace a machine. The new machine starts with an empty directory.
type job struct {
	old        *machine
	sameID     bool // if true, the new node reuses the old ID
	joinsFirst bool // if true, the new node joins before the old node is removed
	lost       bool // if true, the old machine never returns, and the leader removes its node automatically
}

func newOperator(s *Simulation) *operator {
	return &operator{
		Operator: s.cluster.Operator(s.clients.batched), sim: s,
		jobs: make(chan job), busy: make(chan struct{}, 1), next: s.nodes + 1,
	}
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
	if !j.lost && o.sim.isRetired(j.old) { // the previous job replaced the machine, and its ID may be reused
		return
	}

	id := j.old.id
	if !j.sameID {
		id = o.newID()
	}

	order := "removing first"
	if j.joinsFirst || j.lost {
		order = "adding first"
	}
	o.sim.record("replace", "replace %s with a new machine as %s, %s", j.old.Name, id, order)

	switch {
	case j.lost:
		o.setVoters(ctx, uint32(o.sim.nodes))
		o.join(ctx, id)
		o.awaitRemoval(ctx, j.old)
		o.setVoters(ctx, 0)
	case j.joinsFirst:
		o.join(ctx, id)
		o.retire(ctx, j.old)
	default:
		o.retire(ctx, j.old)
		o.join(ctx, id)
	}
}

// setVoters sets how many other voters must be responsive before the leader removes a voter
// automatically.
func (o *operator) setVoters(ctx context.Context, voters uint32) {
	settings := &pb.SetMemberSettingsRequest{Voters: &voters, RemoveAfterMs: new(int64(catalog.MinRemoveAfter))}
	_ = o.Repeat(ctx, fmt.Sprintf("settings: %d voters", voters), func(ctx context.Context) error {
		return errorOf(pb.NewClusterClient(o.sim.clients.batched).SetMemberSettings(ctx, settings))
	})
}

func (o *operator) newID() string {
	id := fmt.Sprintf("n%d", o.next)
	o.next++
	return id
}

func (o *operator) awaitRemoval(ctx context.Context, m *machine) {
	_ = o.Repeat(ctx, "wait until the leader has removed "+m.id, func(ctx context.Context) error {
		members, err := admin.New(o.sim.clients.batched).Members(ctx)
		if slices.ContainsFunc(members, func(other admin.Member) bool { return other.ID == m.id }) {
			return errors.New("still a member")
		}
		return err
	})
}

// retire removes a member whose machine may be started again later.
func (o *operator) retire(ctx context.Context, m *machine) {
	o.remove(ctx, m)
	m.mayReturn.Store(true)
}

// remove removes a node from the cluster.
func (o *operator) remove(ctx context.Context, m *machine) {
	_ = o.Remove(ctx, m.id)
	o.sim.cluster.SetMember(m.Name, false)
}

// join starts a machine with an empty directory and makes it a voter.
func (o *operator) join(ctx context.Context, id string) {
	m := o.sim.startMember(id, o.sim.initialCluster())
	_ = o.Join(ctx, m.id, m.currentAddr)
}
