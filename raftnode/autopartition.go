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
	"github.com/stavedb/stave/internal/autopartition"
)

const (
	// autoPartitionInterval is how often all tables are checked. The next run of the
	// task checks changed tables.
	autoPartitionInterval = 10 * time.Second
	// autoPartitionWindow is how many commands the task proposes together.
	autoPartitionWindow = 256
)

// autoPartitions is the task that creates and drops partitions by the clock. It lives
// for one term and needs no memory of earlier ones: the state and the time determine
// which commands are due. A late command of an earlier leader is harmless because of its
// ids and IfNotExists.
type autoPartitions struct {
	n      *Node
	looked time.Duration // monotonic time of the last check of all tables; 0: a check is due
	seen   catalog.Revision
	faults map[catalog.TableID]*catalog.Error // logged once, and reported until resolved
}

// autoCommand is one command of the task.
type autoCommand struct {
	table *catalog.Table
	cmd   catalog.Command
}

func newAutoPartitions(n *Node) *autoPartitions {
	return &autoPartitions{n: n, faults: map[catalog.TableID]*catalog.Error{}}
}

func (a *autoPartitions) run(ctx context.Context, l *leadership) error {
	st, now := a.n.fsm.State(), a.n.cfg.Clock.Monotonic()
	all := a.looked == 0 || now-a.looked >= autoPartitionInterval
	if !all && st.Revision() == a.seen {
		return nil
	}
	list, more := a.due(st, l.clocksAfter(st), all)
	if err := a.proposeAll(ctx, l, list); err != nil {
		a.looked = 0 // the commands for the other tables are still due
		return err
	}
	a.seen = st.Revision()
	a.n.taskErrors.set("automatic partitions", a.refused(st))
	switch {
	case more:
		a.looked = 0
	case all:
		a.looked = now
	}
	return nil
}

// clocksAfter returns the clocks that a state will have after the next command of the
// term.
func (l *leadership) clocksAfter(st *catalog.State) catalog.Clocks {
	return st.Cluster().After(l.envelope(catalog.Envelope{}))
}

// due returns the commands for all tables, or for the tables that changed since the last
// check. The drops of a table come before its creations. Nothing is dropped while a
// clock jump delays deletions.
func (a *autoPartitions) due(st *catalog.State, clocks catalog.Clocks, all bool) (list []autoCommand, more bool) {
	for t := range st.TablesByID() {
		if !t.AutoPartitioned() || !all && t.Revision <= a.seen {
			continue
		}
		s, err := autopartition.NewStrategy(t)
		if err != nil {
			a.noteFault(t, &catalog.Error{Code: catalog.ErrInvalidTable, Message: err.Error()})
			continue
		}
		steps := s.Plan(st, t, clocks.Wall)
		if clocks.Held() > 0 {
			steps.Drop = nil
		}
		// At the quota, planning again at once would only fill the log with rejected commands.
		full := a.faults[t.ID] != nil && a.faults[t.ID].Code == catalog.ErrNoSpace && len(steps.Drop) == 0
		more = more || steps.More && !full
		list = append(list, commandsOf(t, steps)...)
		switch {
		case steps.Held:
			a.noteFault(t, &catalog.Error{Code: catalog.ErrPartitionMaxNum, Message: "partitions that are due do not fit into the limit of the table"})
		case steps.Empty():
			delete(a.faults, t.ID)
		}
	}
	maps.DeleteFunc(a.faults, func(id catalog.TableID, _ *catalog.Error) bool {
		t, ok := st.TableByID(id)
		return !ok || !t.AutoPartitioned()
	})
	return list, more
}

// commandsOf returns the commands for the steps of a table. They name the table and the
// partitions to drop by id, so that they cannot affect a new table or partition with the
// same name.
func commandsOf(t *catalog.Table, steps autopartition.Steps) (list []autoCommand) {
	if len(steps.Drop) > 0 {
		drop := catalog.DropPartitions{Table: t.Path, TableID: catalog.Some(t.ID), IfExists: true}
		for _, p := range steps.Drop {
			drop.IDs = append(drop.IDs, p.ID)
		}
		list = append(list, autoCommand{t, drop})
	}
	for _, value := range steps.Create { // one command each: if one is refused, the others may still succeed
		list = append(list, autoCommand{t, catalog.CreatePartitions{
			Table: t.Path, TableID: catalog.Some(t.ID), IfNotExists: true, Automatic: true,
			Specs: []catalog.PartitionSpec{{{Key: t.PartitionKeys[0], Value: value}}},
		}})
	}
	return list
}

// proposeAll proposes the commands in order, many at a time. A refused command does not
// stop the others; any other error ends the run.
func (a *autoPartitions) proposeAll(ctx context.Context, l *leadership, list []autoCommand) error {
	for window := range slices.Chunk(list, autoPartitionWindow) {
		var together []Submission
		for _, o := range window {
			together = append(together, l.fenced(o.cmd))
		}
		for i, o := range a.n.submitLocal(ctx, l, together) {
			var refusal *catalog.Error
			switch {
			case o.Err == nil, errors.Is(o.Err, catalog.ErrTableNotExist): // dropped since
			case !isFinal(o.Err), errors.Is(o.Err, catalog.ErrFenced):
				return o.Err
			case errors.As(o.Err, &refusal):
				a.noteFault(window[i].table, refusal)
			}
		}
	}
	return nil
}

// noteFault logs a refusal once, although every check tries the command again.
func (a *autoPartitions) noteFault(t *catalog.Table, e *catalog.Error) {
	if known := a.faults[t.ID]; known != nil && known.Code == e.Code {
		return
	}
	a.faults[t.ID] = e
	a.n.log.Warn("automatic partitions refused, trying again", "table", t.Path, "error", e)
}

// refused returns an error that names the tables without their due partitions, and why;
// nil if there are none.
func (a *autoPartitions) refused(st *catalog.State) error {
	var errs []string
	for _, id := range slices.Sorted(maps.Keys(a.faults)) {
		if t, ok := st.TableByID(id); ok {
			errs = append(errs, t.Path+": "+a.faults[id].Error())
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

// admitCommand performs the checks that depend on the leader's time and time zones. The
// times of partitions that the task itself creates are not checked again, because time has
// passed since it decided to. env has the leader's clocks.
func (n *Node) admitCommand(env catalog.Envelope, cmd catalog.Command) error {
	st := n.fsm.State()
	if err := st.Allows(cmd.Kind()); err != nil {
		return err
	}
	if c, ok := cmd.(catalog.CreatePartitions); !ok || !c.Automatic || !env.Fence.Set {
		if err := autopartition.CheckCommand(st, cmd, st.Cluster().After(env).Wall); err != nil {
			return err
		}
	}
	return nil
}
