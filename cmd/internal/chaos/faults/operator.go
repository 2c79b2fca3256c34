package faults

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stavedb/stave/admin"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
	"github.com/stavedb/stave/internal/base/healthcode"
	"github.com/stavedb/stave/internal/testing/tabletserver"
)

const (
	// adviceTimeout is the time within which the steps that Stave names must bring a cluster back.
	adviceTimeout = time.Minute
	advicePause   = tabletserver.TTL / 4
)

// operator brings a cluster back after its catalog has gone back. It only takes the steps that the errors, the health
// report and the warnings name.
type operator struct {
	*Target
	group string // the ID of the current Raft group
}

// newOperator must be called while the cluster is healthy.
func (t *Target) newOperator(ctx context.Context) (*operator, error) {
	if err := t.Cluster.RemoveArchive(ctx); err != nil {
		return nil, err
	}
	group, err := t.Cluster.GroupID(ctx)
	return &operator{Target: t, group: group}, err
}

// finish follows the advice until a new table and all others are healthy, and then drops the new one.
func (o *operator) finish(ctx context.Context, table string) error {
	if err := o.adviseFor(ctx, tabletserver.TTL); err != nil { // until every server has met the cluster
		return err
	}
	if err := o.awaitService(ctx, table); err != nil {
		return err
	}
	if err := o.Recover(ctx); err != nil {
		return err
	}
	return o.withClient(ctx, func(ctx context.Context, cl *client.Client) error { return cl.DropTable(ctx, table) })
}

// adviseFor follows the advice for the given time.
func (o *operator) adviseFor(ctx context.Context, d time.Duration) error {
	for start := time.Now(); time.Since(start) < d && ctx.Err() == nil; cluster.Sleep(ctx, advicePause) {
		if err := o.followNodeErrors(ctx); err != nil {
			return err
		}
		o.tolerate(o.withClient(ctx, o.followReports))
	}
	return ctx.Err()
}

// awaitService follows the advice until a table, which it creates, serves rows and every bucket has a full ISR.
func (o *operator) awaitService(ctx context.Context, table string) error {
	probe := func(ctx context.Context, cl *client.Client) error {
		if err := o.followReports(ctx, cl); err != nil {
			return err
		}
		if err := history.ProbeTable(ctx, o.Cluster, o.History, cl, table); err != nil {
			return err
		}
		return checkHealth(ctx, cl)
	}

	for start := time.Now(); ; cluster.Sleep(ctx, advicePause) {
		if err := o.followNodeErrors(ctx); err != nil {
			return err
		}

		err := o.withClient(ctx, probe)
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

// followNodeErrors takes the step that the nodes which have stopped name. It returns an error if that step fails, or
// cannot work.
func (o *operator) followNodeErrors(ctx context.Context) error {
	c := o.Cluster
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
		return o.recoverQuorum(ctx, c.Nodes())
	}
	return fmt.Errorf("%d of %d nodes have stopped, and name no step that works without them: %w",
		len(stopped), len(c.Nodes()), all)
}

func (o *operator) replaceNodes(ctx context.Context, ids []string) error {
	ctx, cancel := context.WithTimeout(ctx, adviceTimeout)
	defer cancel()

	for _, id := range ids {
		if err := o.Cluster.ReplaceNode(ctx, id); err != nil {
			return fmt.Errorf("replace %s as its error says: %w", id, err)
		}
	}
	return nil
}

// recoverQuorum creates a new Raft group from the directories of the survivors, and restarts its clients.
func (o *operator) recoverQuorum(ctx context.Context, survivors []string) error {
	c := o.Cluster
	if err := c.RecoverQuorum(ctx, o.group, survivors); err != nil {
		return err
	}
	if err := o.Lake.Reconnect(); err != nil {
		return err
	}
	if err := c.Start(c.Tablets()...); err != nil {
		return err
	}
	if err := history.AwaitTablets(ctx, c, adviceTimeout); err != nil {
		return err
	}

	group, err := c.GroupID(ctx)
	if err != nil {
		return err
	}
	o.group = group
	return o.renewCopies()
}

// followReports takes the steps that the health report and the warnings of the tablet servers name.
func (o *operator) followReports(ctx context.Context, cl *client.Client) error {
	if err := o.restoreIfRolledBack(ctx, cl); err != nil {
		return err
	}
	return o.deleteCollidingOrphans(ctx, cl)
}

func (o *operator) restoreIfRolledBack(ctx context.Context, cl *client.Client) error {
	health, err := admin.New(cl).Health(ctx)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(health.Problems, func(p admin.Problem) bool { return p.Code == healthcode.RolledBack }) {
		return nil
	}

	snapshot, err := o.Cluster.Backup(ctx)
	if err != nil {
		return err
	}
	return o.Cluster.Restore(ctx, snapshot)
}

func (o *operator) deleteCollidingOrphans(ctx context.Context, cl *client.Client) error {
	records, _, err := cl.Servers(ctx)
	if err != nil {
		return err
	}

	servers := tabletserver.NewClient(o.Cluster.Dial)
	defer servers.Close()

	isCollision := func(warning string) bool {
		return strings.Contains(warning, "another table or partition with the same ID")
	}
	for _, record := range records {
		if !record.Live || !slices.ContainsFunc(record.Warnings, isCollision) {
			continue
		}

		host := o.Cluster.Tablets()[record.ID]
		if err := servers.DeleteOrphans(ctx, o.Cluster.APIAddr(host)); err != nil {
			return fmt.Errorf("delete the orphans of %s: %w", host, err)
		}
		o.Cluster.Record("delete-orphans", "delete-orphans %s", host)
	}
	return nil
}

// recoverMachines runs admin.Admin.Recover for tablet servers whose disks are gone, and starts their replacements
// once it has abandoned them.
func (t *Target) recoverMachines(ctx context.Context, lost []string) error {
	ctx, cancel := context.WithTimeout(ctx, adviceTimeout)
	defer cancel()

	cl, err := t.Cluster.Client(nil)
	if err != nil {
		return err
	}
	defer func() { _ = cl.Close() }()

	ids := t.serverIDs(lost)
	var recoverErr error
	var recovery sync.WaitGroup
	recovery.Go(func() { _, recoverErr = admin.New(cl).Recover(ctx, admin.Recovery{Lost: ids, AllowEmpty: true}) })

	abandonErr := cluster.Until(ctx, adviceTimeout, func(ctx context.Context) string {
		cluster.Sleep(ctx, advicePause)
		records, _, err := cl.Servers(ctx)
		if err != nil {
			return err.Error()
		}
		if slices.ContainsFunc(records, func(s *catalog.Server) bool { return slices.Contains(ids, s.ID) }) {
			return "a lost server has not been abandoned"
		}
		return ""
	})
	startErr := t.Cluster.Start(lost...)

	recovery.Wait()
	return errors.Join(recoverErr, abandonErr, startErr)
}
