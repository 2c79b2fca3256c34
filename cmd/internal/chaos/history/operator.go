package history

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/stavedb/stave/admin"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/internal/testing/tabletserver"
)

// recoverTimeout is the time limit of RunRecover, which may have to wait for the grace period of a restore.
const recoverTimeout = isrTimeout + time.Duration(state.MinRecoveryGrace)*time.Millisecond

// Recovery is a run of 'stave recover'. The zero value is the command without arguments.
type Recovery struct {
	admin.Recovery
	// Options configure the command's client.
	Options []client.Option
	// Drop, if set, is the choice for a table or partition with a reused ID. The partition is empty for a table.
	// Otherwise, the orphans are deleted.
	Drop func(ctx context.Context, cl *client.Client, table, partition string) error
}

// These patterns find what the messages of the command name.
var (
	startServerStep = regexp.MustCompile(`tablet server (\d+) has not registered yet; if it is not running, start it`)
	reusedObject    = regexp.MustCompile(`(?:partition (\S+) of )?table (\S+) on tablet servers`)
)

// RunRecover runs 'stave recover' until it succeeds, and takes the steps that its messages name. It excuses no rows, so
// the checkers report those that a step loses.
func RunRecover(ctx context.Context, c *cluster.Cluster, r Recovery) error {
	ctx, cancel := context.WithTimeout(ctx, recoverTimeout)
	defer cancel()

	for ; ; cluster.Sleep(ctx, tabletserver.TTL/4) {
		failure := r.runOnce(ctx, c)
		if failure == nil {
			return nil
		}
		if ctx.Err() != nil {
			return fmt.Errorf("'stave recover' did not finish within %s: %w", recoverTimeout, failure)
		}
		if err := r.follow(ctx, c, failure); err != nil {
			return fmt.Errorf("'stave recover': %w", err)
		}
	}
}

func (r *Recovery) runOnce(ctx context.Context, c *cluster.Cluster) error {
	var startErr error
	startNamedServer := func(message string) {
		if match := startServerStep.FindStringSubmatch(message); match != nil {
			id, _ := strconv.Atoi(match[1]) // it consists of digits
			startErr = errors.Join(startErr, c.Start(c.Tablets()[id]))
		}
	}

	c.Record("stave-recover", "stave recover")
	err := c.Administer(func(a *admin.Admin) error {
		a.Progress = startNamedServer
		result, err := a.Recover(ctx, r.Recovery)
		if result.Restore != nil {
			c.Record("restore", "restore")
		}
		return err
	}, r.Options...)
	return errors.Join(err, startErr)
}

// follow takes the step that an error of the command names. It returns the error if there is none.
func (r *Recovery) follow(ctx context.Context, c *cluster.Cluster, failure error) error {
	var reason catalog.Reason
	if rejection, ok := errors.AsType[*catalog.Error](failure); ok {
		reason = rejection.Reason
	}

	switch {
	case reason == admin.ReasonNoSurvivingCopy:
		r.AllowEmpty = true
		return nil
	case reason == admin.ReasonReusedID:
		return r.giveUpForgottenRows(ctx, c, failure.Error())
	case strings.Contains(failure.Error(), "repeat the recovery"):
		return nil
	}
	return failure
}

// giveUpForgottenRows takes one of the two choices that need no backup.
func (r *Recovery) giveUpForgottenRows(ctx context.Context, c *cluster.Cluster, message string) error {
	cl, err := c.Client(nil)
	if err != nil {
		return err
	}
	defer func() { _ = cl.Close() }()

	c.Record("reused-id", "%s", strings.Join(reusedObject.FindAllString(message, -1), ", "))
	if r.Drop == nil {
		return DeleteOrphans(ctx, c, cl)
	}

	for _, match := range reusedObject.FindAllStringSubmatch(message, -1) {
		if err := r.Drop(ctx, cl, match[2], match[1]); err != nil {
			return err
		}
	}
	return nil
}

// DeleteOrphans calls tablet.Server.DeleteOrphans on each live server for which 'stave tablet list' shows orphans.
func DeleteOrphans(ctx context.Context, c *cluster.Cluster, cl *client.Client) error {
	records, _, err := cl.Servers(ctx)
	if err != nil {
		return err
	}

	servers := tabletserver.NewClient(c.Dial)
	defer servers.Close()

	for _, record := range records {
		if !record.Live || len(record.Orphans) == 0 {
			continue
		}

		host := c.Tablets()[record.ID]
		if err := servers.DeleteOrphans(ctx, c.APIAddr(host)); err != nil {
			return fmt.Errorf("delete the orphans of %s: %w", host, err)
		}
		c.Record("delete-orphans", "delete-orphans %s", host)
	}
	return nil
}

// recoverIfStranded calls RunRecover if a restored bucket of a healed cluster has all reports, and still no leader.
// Stave leaves that election to the operator if several servers have lost their directories since the backup, which a
// sequence of rounds can cause. Any other bucket must get its leader by itself.
func recoverIfStranded(ctx context.Context, c *cluster.Cluster, p *catalog.Placement) error {
	for _, b := range p.Buckets() {
		isRestored := b.Leader == catalog.NoServer && b.Recovery == catalog.RecoverRestored
		if isRestored && len(b.Logs) == len(b.Replicas) {
			return RunRecover(ctx, c, Recovery{})
		}
	}
	return nil
}
