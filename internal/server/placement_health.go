package server

import (
	"context"
	"fmt"
	"slices"
	"strings"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/healthcode"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/protocol/autopartition"
	"github.com/stavedb/stave/internal/protocol/reserve"
)

// maxNamedTables limits the tables that the description of a violation names.
const maxNamedTables = 3

// placementConditions describes violated placement goals to the caller.
func placementConditions(ctx context.Context, st *state.State, violations []state.Violation) (out []*pb.Condition) {
	nextStep := "; run 'stave rebalance apply'"
	if r := st.Rebalance(); r != nil && r.Status == catalog.RebalanceRunning {
		nextStep = "; a rebalance is running, see 'stave rebalance status'"
	}

	for _, v := range violations {
		code := healthcode.Unbalanced
		if v.AtRisk {
			code = healthcode.PlacementAtRisk
		}
		out = append(out, newCondition(code, describeViolation(v, nameTables(ctx, v.Tables))+nextStep))
	}
	return out
}

// keptConditions reports dropped or resharded rows that have fewer copies than they should.
func keptConditions(risks state.KeptRisks) (out []*pb.Condition) {
	for _, r := range []struct {
		replicas int
		problem  string
	}{
		{risks.Lost, "whose bucket has no copy left; 'stave purge' lists the objects, and removes them"},
		{risks.Retired, "on unregistered or permanent-offline servers; run 'stave rebalance apply', or 'stave purge'"},
		{risks.Lagging, "out of sync; start the tablet servers that are down, or wait until they have caught up"},
	} {
		if r.replicas > 0 {
			message := plural.Count(r.replicas, "replica") + " of dropped or resharded rows " + r.problem
			out = append(out, newCondition(healthcode.KeptRowsAtRisk, message))
		}
	}

	if risks.Exposed > 0 {
		out = append(out, newCondition(healthcode.KeptRowsAtRisk, "frozen rows have lost a copy in "+
			plural.Count(risks.Exposed, "bucket")+", and are not repaired; run 'stave undrop', or 'stave purge'"))
	}
	return out
}

// heldConditions reports the drops that a restore has repeated.
func heldConditions(count int) []*pb.Condition {
	if count == 0 {
		return nil
	}
	return []*pb.Condition{newCondition(healthcode.HeldDrops, "a restore has repeated "+plural.Count(count, "drop")+
		" that may have been undone since; the rows are kept until you run 'stave undrop' or 'stave purge'")}
}

// doubtConditions describes at most maxNamedTables doubts, in tables that the caller can read, and counts the others.
func doubtConditions(ctx context.Context, doubts []autopartition.Doubt) (out []*pb.Condition) {
	permissions := CallerPermissions(ctx)
	for _, d := range doubts {
		if len(out) < maxNamedTables && permissions.Allows(catalog.Reader, d.Table.Database()) {
			out = append(out, newCondition(healthcode.DoubtfulName, d.Table.Path+" "+d.Finding))
		}
	}

	if rest := len(doubts) - len(out); rest > 0 {
		out = append(out, newCondition(healthcode.DoubtfulName, "not shown: "+plural.Count(rest, "doubtful name")))
	}
	return out
}

// maxNamedDisks limits the disks that have a condition of their own, for each code.
const maxNamedDisks = 8

// diskConditions reports the tablet servers that are short of space.
func diskConditions(st *state.State) []*pb.Condition {
	low, full := st.ShortDisks()
	return slices.Concat(
		describeDisks(healthcode.DiskFull, full, "it accepts no rows"),
		describeDisks(healthcode.DiskLow, low, "rows will stop at the reserve"),
	)
}

func describeDisks(code string, servers []*catalog.Server, effect string) (out []*pb.Condition) {
	for _, v := range servers[:min(len(servers), maxNamedDisks)] {
		message := reserve.Describe(v.ID, v.Disk) + ", so " + effect + "; " + reserve.Action
		out = append(out, newCondition(code, message))
	}

	if rest := len(servers) - maxNamedDisks; rest > 0 {
		out = append(out, newCondition(code, "the same applies to "+plural.Count(rest, "more tablet server")+
			"; run 'stave tablet list'"))
	}
	return out
}

// rackConditions reports the tablet servers that have no rack, if others have one.
func rackConditions(st *state.State) []*pb.Condition {
	var without []catalog.ServerID
	usesRacks := false
	for v := range st.Servers() {
		switch {
		case v.Tag == catalog.PermanentOffline: // it is on its way out
		case v.Rack == "":
			without = append(without, v.ID)
		default:
			usesRacks = true
		}
	}
	if !usesRacks || len(without) == 0 {
		return nil
	}

	message := fmt.Sprintf("%s without a rack, such as server %d, may share one with other replicas of the same buckets; "+
		"'stave tablet list' shows the racks; restart every server with its rack",
		plural.Count(len(without), "tablet server"), without[0])
	return []*pb.Condition{newCondition(healthcode.Config, message)}
}

func lakeConditions(ctx context.Context, backlog state.LakeBacklog) (out []*pb.Condition) {
	if tables := backlog.PendingRescales; len(tables) > 0 {
		message := nameTables(ctx, tables) + " with a pending rescale, whose lake table may have another bucket count; " +
			"finish or cancel it with 'stave table rescale'"
		out = append(out, newCondition(healthcode.PendingRescales, message))
	}
	if backlog.Overdue > 0 {
		partitions := plural.Count(backlog.Overdue, "expired partition") + " of " + nameTables(ctx, backlog.OverdueTables)
		message := partitions +
			" cannot be dropped, because the lake may lack rows; check the tiering service, and run 'stave partition list'"
		if backlog.Diverged > 0 {
			message += "; in " + plural.Count(backlog.Diverged, "partition") +
				", the lake's position is not in the log or has no " +
				"leader epoch: tier those buckets again from the start of the log, and commit the end with its leader epoch"
		}
		out = append(out, newCondition(healthcode.UntieredPartitions, message))
	}
	return out
}

// reshardConditions describes at most maxNamedTables reshards for each code.
func reshardConditions(ctx context.Context, stalled []state.StalledReshard) (out []*pb.Condition) {
	permissions := CallerPermissions(ctx)
	described := map[string]int{}
	for _, s := range stalled {
		code := healthcode.ReshardStalled
		describe := describeStall
		if s.Reshard.HasFailed {
			code = healthcode.ReshardFailed
			describe = describeFailedReshard
		}
		if described[code] == maxNamedTables {
			continue
		}
		described[code]++

		message := "a reshard in a database that you cannot read makes no progress"
		if permissions.Allows(catalog.Reader, s.Table.Database()) {
			message = describe(s)
		}
		out = append(out, newCondition(code, message))
	}
	return out
}

func undecidedConditions(ctx context.Context, undecided []state.StalledReshard) []*pb.Condition {
	if len(undecided) == 0 {
		return nil
	}

	var tables []*catalog.Table
	for _, u := range undecided {
		tables = append(tables, u.Table)
	}
	message := plural.Count(len(undecided), "reshard") + " of " + nameTables(ctx, slices.Compact(tables)) +
		" finished after the state that was restored, so the restored rows are outdated and are not served; " +
		"run 'stave recover', which names the choices"
	return []*pb.Condition{newCondition(healthcode.ReshardUndecided, message)}
}

func describeFailedReshard(s state.StalledReshard) string {
	if s.Reshard.Phase() == catalog.ReshardUnconfirmed {
		return fmt.Sprintf("the reshard of %s to %d buckets has not started, because its keys were not confirmed; "+
			"run 'stave reshard' again, or cancel it", s.Source, s.Reshard.Buckets)
	}
	return fmt.Sprintf("the reshard of %s to %d buckets was given up, and its copy was deleted, because %s; "+
		"free space and run 'stave reshard' again, or cancel it", s.Source, s.Reshard.Buckets, s.Reshard.Obstacle)
}

func describeStall(s state.StalledReshard) string {
	r := s.Reshard
	var causes []string
	if r.Successor.Set && r.Obstacle == "" {
		causes = describeCopies(r.Copies)
	}
	if setback := r.Setback(); setback != "" {
		causes = append(causes, setback)
	}
	return fmt.Sprintf("the reshard of %s to %s makes no progress (%s); remove the cause, or cancel it with "+
		"'stave reshard'", s.Source, plural.Count(r.Buckets, "bucket"), strings.Join(causes, "; "))
}

// describeCopies explains why the copies of a reshard do not allow its switch.
func describeCopies(copies []catalog.BucketCopy) (causes []string) {
	var silent, behind int
	var backlog catalog.LogOffset
	for _, c := range copies {
		if c.Stage == catalog.CopyPending {
			silent++
		}
		if c.Stage == catalog.CopyBehind {
			behind++
			backlog += c.End - c.Done()
		}
	}

	if silent > 0 {
		causes = append(causes, "no leader has reported for "+plural.Count(silent, "bucket"))
	}
	if behind > 0 {
		causes = append(causes, fmt.Sprintf("the copy of %s is %s behind, for example because the writes "+
			"are faster than the reshard rate of 'stave cluster limits'",
			plural.Count(behind, "bucket"), plural.Count(backlog, "record")))
	}
	return causes
}

func describeViolation(v state.Violation, tables string) string {
	buckets := plural.Count(v.Buckets, "bucket") + " of " + tables
	switch v.Goal {
	case state.GoalReplicaCount:
		return buckets + " with more or fewer replicas than the replication factor, or a replica on a retired server"
	case state.GoalRacks:
		return buckets + " with more replicas in one rack than necessary"
	case state.GoalEvenTable:
		return "the replicas of " + tables + " are spread unevenly over the tablet servers"
	default:
		return "some tablet servers have more replicas in total than others"
	}
}

// nameTables returns a phrase such as "5 tables (a.b, a.c, a.d, ...)". It names only tables that the
// caller can read.
func nameTables(ctx context.Context, tables []*catalog.Table) string {
	permissions := CallerPermissions(ctx)
	var names []string
	for _, t := range tables {
		if len(names) < maxNamedTables && permissions.Allows(catalog.Reader, t.Database()) {
			names = append(names, t.Path)
		}
	}

	count := plural.Count(len(tables), "table")
	if len(names) == 0 {
		return count
	}
	if len(names) < len(tables) {
		names = append(names, "...")
	}
	return fmt.Sprintf("%s (%s)", count, strings.Join(names, ", "))
}
