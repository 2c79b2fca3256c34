package raftnode

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/internal/protocol/autopartition"
	"github.com/stavedb/stave/internal/protocol/sizing"
)

// autoPartitionInterval is how often all tables are checked. A table that has changed is
// checked sooner, on the next run of the task.
const autoPartitionInterval = 10 * time.Second

// autoPartitionWindow is the maximum number of commands that the task proposes at a time.
var autoPartitionWindow = knob.New("raftnode.autoPartitionWindow", 256, 1)

// autoPartitions is the leader task that creates and expires time-based partitions, and measures and rescales their
// tables for a target size. It runs for one term. It needs no information from earlier terms, because the state, the sizes
// and the time determine which commands are due. A delayed command from a previous leader is harmless, because
// the commands use IDs and IfNotExists.
type autoPartitions struct {
	*core
	proposer   *proposer
	taskErrors *taskErrors

	lastScan time.Duration // monotonic time of the last full scan, or 0 if a scan is due
	seen     catalog.Revision
	more     bool // set if the current run leaves commands that are due
	// the last failure of each table, which is logged once and reported until it is resolved
	failures map[catalog.TableID]*catalog.Error
}

// autoCommand pairs a command that the task generated with the command's table.
type autoCommand struct {
	table *catalog.Table
	cmd   catalog.Command
	steps autopartition.Steps // set for state.ExpirePartitions
}

func newAutoPartitions(p *proposer, errs *taskErrors) *autoPartitions {
	return &autoPartitions{core: p.core, proposer: p, taskErrors: errs, failures: map[catalog.TableID]*catalog.Error{}}
}

func (a *autoPartitions) run(ctx context.Context, l *leadership) error {
	st := a.fsm.State()
	now := a.cfg.Clock.Monotonic()
	all := a.lastScan == 0 || now-a.lastScan >= autoPartitionInterval
	if !all && st.Revision() == a.seen {
		return nil
	}

	a.more = false
	list := a.planCommands(l.sizes.View(st), l.clocksAfter(st), all)
	if err := a.proposeAll(ctx, l, list); err != nil {
		a.lastScan = 0 // the commands for the remaining tables are still due
		return err
	}

	a.seen = st.Revision()
	a.taskErrors.set("automatic partitions", a.failureSummary(st))
	switch {
	case a.more:
		a.lastScan = 0
	case all:
		a.lastScan = now
	}
	return nil
}

// planCommands returns the commands that are due. If the "all" argument is false, it considers
// only the tables that changed since the last check.
func (a *autoPartitions) planCommands(sizes *sizing.View, clocks catalog.Clocks, all bool) (list []autoCommand) {
	st := sizes.State()
	for t := range st.TablesByID() {
		needsCheck := all || t.Revision > a.seen
		if !needsCheck || !isManaged(st, t) {
			continue
		}

		s, err := autopartition.NewStrategy(t)
		if err != nil {
			a.recordFailure(t, &catalog.Error{Code: catalog.ErrInvalidTable, Message: err.Error()})
			continue
		}

		if record, isDue := sizes.RecordPeriods(t, clocks.Wall); isDue {
			list = append(list, autoCommand{table: t, cmd: record})
		}

		steps := s.Plan(st, t, clocks)
		rescale, mustRescale := sizes.Rescale(t, clocks.Wall)
		if mustRescale { // first, so that the partitions that are due get the new count
			list = append(list, autoCommand{table: t, cmd: rescale})
		}

		// When the quota is exhausted, replanning immediately would only fill the log with rejected
		// commands.
		failure := a.failures[t.ID]
		full := failure != nil && failure.Code == catalog.ErrNoSpace && len(steps.Expire)+len(steps.Retain) == 0
		if steps.More && !full {
			a.more = true
		}
		list = append(list, commandsOf(t, steps)...)
		switch {
		case steps.Held:
			a.recordFailure(t, &catalog.Error{
				Code: catalog.ErrPartitionMaxNum, Message: "the partitions that are due would exceed the table's partition limit",
			})
		case steps.Empty() && !mustRescale:
			delete(a.failures, t.ID)
		}
	}

	maps.DeleteFunc(a.failures, func(id catalog.TableID, _ *catalog.Error) bool {
		t, ok := st.TableByID(id)
		return !ok || !t.AutoPartitioned()
	})
	return list
}

// isManaged reports whether a table is auto partitioned, or still has sealed partitions from when it was.
func isManaged(st *state.State, t *catalog.Table) bool {
	return t.AutoPartitioned() || st.UnsealedCount(t.ID) < st.PartitionCount(t.ID)
}

// commandsOf converts a table's steps to commands. The commands use IDs to identify the table and
// the partitions to expire, so they cannot affect a new table or partition with the same name.
func commandsOf(t *catalog.Table, steps autopartition.Steps) (list []autoCommand) {
	if len(steps.Expire)+len(steps.Retain) > 0 {
		list = append(list, autoCommand{table: t, steps: steps, cmd: state.ExpirePartitions{
			Table: t.ID, Revision: t.Revision, Expired: idsOf(steps.Expire), Retained: idsOf(steps.Retain),
		}})
	}

	for _, value := range steps.Create { // separate commands, so that one rejection does not affect the others
		list = append(list, autoCommand{table: t, cmd: catalog.CreatePartitions{
			Table: t.Path, TableID: catalog.Some(t.ID), IfNotExists: true, Automatic: true,
			Specs: []catalog.PartitionSpec{{{Key: t.PartitionKeys[0], Value: value}}},
		}})
	}
	return list
}

func idsOf(partitions []*catalog.Partition) (ids []catalog.PartitionID) {
	for _, p := range partitions {
		ids = append(ids, p.ID)
	}
	return ids
}

// proposeAll proposes the commands in order, in batches. A rejected command does not stop the
// others, but any other error aborts the run.
func (a *autoPartitions) proposeAll(ctx context.Context, l *leadership, list []autoCommand) error {
	for window := range slices.Chunk(list, autoPartitionWindow.Get()) {
		var together []Submission
		for _, o := range window {
			together = append(together, l.fenced(o.cmd))
		}

		outcomes := a.proposer.submitLocal(ctx, l, together)
		for i, o := range outcomes {
			for o.Err == nil && o.Result.More { // the command has done one step of an expiry
				a.more = true // a creation may have failed for lack of room
				o = a.proposer.submitLocal(ctx, l, together[i:i+1])[0]
			}
			if err := a.handleOutcome(window[i], o); err != nil {
				return err
			}
		}
	}
	return nil
}

// handleOutcome logs a command's effect or records its rejection. It returns an error if the run must stop.
func (a *autoPartitions) handleOutcome(cmd autoCommand, o Outcome) error {
	tableChanged := errors.Is(o.Err, catalog.ErrTableNotExist) || errors.Is(o.Err, catalog.ErrVersionConflict)
	switch {
	case o.Err == nil:
		a.logRescale(cmd)
		a.logExpiry(cmd)
		return nil
	case tableChanged: // the next run examines it again
		return nil
	case !isFinal(o.Err) || errors.Is(o.Err, catalog.ErrFenced) || waitsForRestore(o.Err):
		return o.Err
	}

	rejection, _ := errors.AsType[*catalog.Error](o.Err) // every final error is a rejection
	a.recordFailure(cmd.table, rejection)
	return nil
}

func (a *autoPartitions) logRescale(cmd autoCommand) {
	if c, ok := cmd.cmd.(catalog.RescaleTable); ok {
		a.log.Info("rescaled a table for its target bucket size", "table", c.Table, "from", cmd.table.Buckets,
			"to", c.Buckets, "partition_bytes", c.Estimate.PartitionBytes, "target_bytes", c.Estimate.TargetBytes)
	}
}

// logExpiry logs which partitions a command has sealed, dropped or unsealed.
func (a *autoPartitions) logExpiry(cmd autoCommand) {
	st := a.fsm.State()
	var sealed, dropped, unsealed []string
	for _, before := range slices.Concat(cmd.steps.Expire, cmd.steps.Retain) {
		after, exists := st.PartitionByID(before.ID)
		switch {
		case !exists:
			dropped = append(dropped, before.Name)
		case before.Expiry == nil && after.Expiry != nil:
			sealed = append(sealed, before.Name)
		case before.Expiry != nil && after.Expiry == nil:
			unsealed = append(unsealed, before.Name)
		}
	}

	describe := func(names []string) []any {
		return []any{"table", cmd.table.Path, "count", len(names), "first", slices.Min(names), "last", slices.Max(names)}
	}
	if len(sealed) > 0 {
		a.log.Info("sealed expired partitions", describe(sealed)...)
	}
	if len(dropped) > 0 {
		a.log.Info("dropped expired partitions", describe(dropped)...)
	}
	if len(unsealed) > 0 {
		a.log.Info("unsealed partitions that are retained again", describe(unsealed)...)
	}
}

// recordFailure records why a table's command was rejected. It logs each failure only once, even
// though every check retries the command.
func (a *autoPartitions) recordFailure(t *catalog.Table, e *catalog.Error) {
	if known := a.failures[t.ID]; known != nil && known.Code == e.Code {
		return
	}
	a.failures[t.ID] = e
	a.log.Warn("automatic partitioning failed; retrying", "table", t.Path, "error", e)
}

// failureSummary returns an error that lists the tables for which automatic partitioning is
// failing, each with its reason. It returns nil if there are no such tables.
func (a *autoPartitions) failureSummary(st *state.State) error {
	var errs []string
	for _, id := range slices.Sorted(maps.Keys(a.failures)) {
		if t, ok := st.TableByID(id); ok {
			errs = append(errs, t.Path+": "+a.failures[id].Error())
		}
	}

	const named = 3
	switch n := len(errs); {
	case n == 0:
		return nil
	case n > named:
		errs = append(errs[:named], fmt.Sprintf("%d more", n-named))
	}
	return errors.New(strings.Join(errs, "; "))
}

// LakeBacklog returns what waits for a lake in a state of this node. It uses the node's clock, because the state's own
// does not advance while the cluster is idle.
func (m *Monitor) LakeBacklog(st *state.State) state.LakeBacklog { return m.lakeBacklog(st) }

// StalledReshards returns the reshards of st that make no progress, according to this node's clock.
func (m *Monitor) StalledReshards(st *state.State) []state.StalledReshard {
	return m.stalledReshards(st)
}

func (c *core) stalledReshards(st *state.State) []state.StalledReshard {
	return st.StalledReshards(catalog.Millis(c.cfg.Clock.Wall().UnixMilli()))
}

func (c *core) lakeBacklog(st *state.State) state.LakeBacklog {
	return st.LakeBacklog(catalog.Millis(c.cfg.Clock.Wall().UnixMilli()))
}
