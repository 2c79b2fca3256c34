package history

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/stavedb/stave/admin"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/internal/base/healthcode"
	"github.com/stavedb/stave/internal/testing/tabletserver"
)

const (
	// adviceTimeout is the time within which the steps that Stave names must bring a cluster back.
	adviceTimeout = time.Minute
	advicePause   = tabletserver.TTL / 4
)

// Operator brings rows back into service. It only takes the steps that the errors, the health report and the warnings
// name, and only excuses the rows that a step gives up explicitly, so the checkers report any others that it loses. It
// changes the members through cluster.Operator.
type Operator struct {
	// PrefersSources gives up the successors of undecided reshards, if their sources have not been deleted.
	PrefersSources bool

	cluster *cluster.Cluster
	history *History

	// Only an operator that follows advice has these.
	lake  *Lake
	rand  *rand.Rand
	group string // the ID of the current Raft group
}

// OperatorOf returns an operator for a cluster whose nodes keep their state.
func OperatorOf(c *cluster.Cluster, h *History) *Operator { return &Operator{cluster: c, history: h} }

// PrepareToGoBack must be called while the cluster is healthy, before its nodes lose their state. The lake may be nil.
func (o *Operator) PrepareToGoBack(ctx context.Context, lake *Lake, random *rand.Rand) (err error) {
	o.lake = lake
	o.rand = random
	if err := o.cluster.RemoveArchive(ctx); err != nil {
		return err
	}
	o.group, err = o.cluster.GroupID(ctx)
	return err
}

// AdviseFor follows the advice for the given time.
func (o *Operator) AdviseFor(ctx context.Context, d time.Duration) error {
	for start := time.Now(); time.Since(start) < d && ctx.Err() == nil; cluster.Sleep(ctx, advicePause) {
		if err := o.followAdvice(ctx); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// AwaitService follows the advice until a table, which it creates, serves rows and every bucket has a full ISR.
func (o *Operator) AwaitService(ctx context.Context, table string) error {
	probe := func(ctx context.Context, cl *client.Client) error {
		if err := ProbeTable(ctx, o.cluster, o.history, cl, table); err != nil {
			return err
		}
		return checkHealth(ctx, cl)
	}

	for start := time.Now(); ; cluster.Sleep(ctx, advicePause) {
		if err := o.followAdvice(ctx); err != nil {
			return err
		}

		err := o.cluster.WithClient(ctx, probe)
		if err == nil {
			return nil
		}
		if time.Since(start) > adviceTimeout || ctx.Err() != nil {
			return fmt.Errorf("the steps that Stave named did not bring the cluster back within %s: %w", adviceTimeout, err)
		}
	}
}

// outageCodes lists the health problems that a cluster does not have once it is back.
var outageCodes = []string{healthcode.RolledBack, healthcode.LeaderlessBuckets, healthcode.UnderReplicatedBuckets}

func checkHealth(ctx context.Context, cl *client.Client) error {
	health, err := admin.New(cl).Health(ctx)
	if err != nil {
		return err
	}
	for _, p := range health.Problems {
		if slices.Contains(outageCodes, p.Code) {
			return fmt.Errorf("%s: %s", p.Code, p.Message)
		}
	}
	return nil
}

// followAdvice takes the steps that Stave names now. It returns an error if one of them fails.
func (o *Operator) followAdvice(ctx context.Context) error {
	if err := o.followNodeErrors(ctx); err != nil {
		return err
	}
	return o.followHealth(ctx)
}

// followNodeErrors takes the step that the nodes which have stopped name. It returns an error if that step fails, or
// cannot work.
func (o *Operator) followNodeErrors(ctx context.Context) error {
	c := o.cluster
	if len(c.Failures()) == 0 {
		return nil
	}

	cluster.Sleep(ctx, tabletserver.TTL) // more nodes may be about to stop
	failures := c.Failures()
	stopped := slices.Sorted(maps.Keys(failures))
	all := errors.Join(slices.Collect(maps.Values(failures))...)
	hasQuorum := 2*len(stopped) < len(c.Nodes())

	switch {
	case hasQuorum && strings.Contains(all.Error(), "stave replace"):
		return o.replaceNodes(ctx, stopped)
	case strings.Contains(all.Error(), "stave recover"):
		return o.RecoverQuorum(ctx, c.Nodes())
	}
	return fmt.Errorf("%d of %d nodes have stopped, and name no step that works without them: %w",
		len(stopped), len(c.Nodes()), all)
}

func (o *Operator) replaceNodes(ctx context.Context, ids []string) error {
	ctx, cancel := context.WithTimeout(ctx, adviceTimeout)
	defer cancel()

	for _, id := range ids {
		if err := o.cluster.ReplaceNode(ctx, id); err != nil {
			return fmt.Errorf("replace %s as its error says: %w", id, err)
		}
	}
	return nil
}

// RecoverQuorum creates a new Raft group from the directories of the survivors and the backups, and
// restarts its clients.
func (o *Operator) RecoverQuorum(ctx context.Context, survivors []string, backups ...admin.Source) error {
	c := o.cluster
	sources, err := c.ReplaceGroup(ctx, o.group, survivors)
	if err != nil {
		return err
	}

	r := o.newRecovery()
	r.options = c.AsNode()
	r.Sources = slices.Concat(sources, backups)
	// No lease holder is running, so the default of a minute would only cost CPU time.
	r.Restore.GracePeriod = catalog.Some(tabletserver.TTL)
	if err := r.run(ctx); err != nil {
		return err
	}
	if err := o.lake.Reconnect(); err != nil {
		return err
	}

	group, err := c.GroupID(ctx)
	if err != nil {
		return err
	}
	o.group = group
	return c.RenewCopies()
}

// followHealth runs 'stave recover' if the health report names it.
func (o *Operator) followHealth(ctx context.Context) error {
	var health admin.Health
	o.cluster.Tolerate(o.cluster.WithClient(ctx, func(ctx context.Context, cl *client.Client) (err error) {
		health, err = admin.New(cl).Health(ctx)
		return err
	}))

	namesRecover := func(p admin.Problem) bool {
		return p.Code == healthcode.RolledBack || p.Code == healthcode.ReshardUndecided
	}
	if !slices.ContainsFunc(health.Problems, namesRecover) {
		return o.followLeaderless(ctx, health)
	}

	r := o.newRecovery()
	r.dropsReused = o.rand.IntN(2) == 0
	return r.run(ctx)
}

// followLeaderless runs 'stave recover' if a bucket without a leader waits for that.
func (o *Operator) followLeaderless(ctx context.Context, health admin.Health) error {
	isLeaderless := func(p admin.Problem) bool { return p.Code == healthcode.LeaderlessBuckets }
	if !slices.ContainsFunc(health.Problems, isLeaderless) {
		return nil
	}

	cl, err := o.cluster.Client(nil, client.WithTimeout(tabletserver.TTL))
	if err != nil {
		return err
	}
	defer func() { _ = cl.Close() }()

	err = o.recoverIfStranded(ctx, cl)
	if errors.Is(err, catalog.ErrUnavailable) { // a node without a quorum also reports its health
		o.cluster.Tolerate(err)
		return nil
	}
	return err
}
