package lifecycle

import (
	"slices"
	"strings"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testgoals"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// dropDelay is how much later than necessary a partition may be dropped. The leader only sees a few seconds of each
// day, so the start and the end of the grace period can each be a day late.
const dropDelay day = 2

// view is what a client sees of the cluster at one revision.
type view struct {
	status  *pb.StatusResponse // the input of 'stave health'
	servers []*catalog.Server
	tables  []testgoals.Table // in the order of year.tables
}

// readView returns false if the cluster changed between two reads.
func (y *year) readView() (*view, bool) {
	status := testkit.Must(pb.NewClusterClient(y.admin).Status(y.ctx, &pb.StatusRequest{QueryMembers: true}))(y.t)
	v := &view{status: status}
	for _, tb := range y.tables {
		rows, _, err := y.admin.Partitions(y.ctx, tb.path)
		testkit.NoError(y.t, err)
		v.tables = append(v.tables, testgoals.Table(rows))
	}

	servers, last, err := y.admin.Servers(y.ctx)
	testkit.NoError(y.t, err)
	v.servers = servers
	return v, uint64(last.Revision) == status.GetHeader().GetRevision()
}

// check compares the cluster with the expectations, and returns what it has read.
func (y *year) check() *view {
	var v *view
	testkit.Poller{Interval: time.Millisecond}.Await(y.t, "reads at one revision", func() (ok bool) {
		v, ok = y.readView()
		return ok
	})

	if conditions := v.status.GetConditions(); len(conditions) > 0 {
		y.t.Fatalf("the node reports %v", conditions)
	}
	y.checkPlacement(v)
	y.checkRescales(v)
	y.checkRetention(v)
	return v
}

// goalOutcomes has the outcome of a violation of each goal.
var goalOutcomes = []outcome{replicasViolated, racksViolated, tableUneven, totalUneven}

// violatedGoals returns the violations in the health report.
func (v *view) violatedGoals() (out []outcome) {
	for _, c := range v.status.GetDataConditions() {
		for _, violation := range goalOutcomes {
			if strings.Contains(c.GetMessage(), string(violation)) {
				out = append(out, violation)
			}
		}
	}
	return out
}

// checkPlacement checks that the health report has exactly the goals that the oracle finds violated.
func (y *year) checkPlacement(v *view) {
	got := v.violatedGoals()
	var want []outcome
	for goal, violation := range testgoals.New(v.servers, v.tables).Violations() {
		if violation.Buckets > 0 {
			want = append(want, goalOutcomes[goal])
			y.seen[goalOutcomes[goal]]++
		}
	}

	if !slices.Equal(got, want) {
		y.t.Fatalf("the health report has the problems %q, want %q", got, want)
	}
	if len(want) == 0 {
		y.seen[goalsHold]++
	}
}

// checkRescales checks that each lake agrees with the catalog, or that the health report has a pending rescale.
func (y *year) checkRescales(v *view) {
	var pending uint64
	for i, tb := range y.tables {
		t := v.tables[i].Table
		if t.Buckets != tb.buckets || int(t.Replication) != tb.factor {
			y.t.Fatalf("%s has %d buckets and %d replicas, want %d and %d",
				tb.path, t.Buckets, t.Replication, tb.buckets, tb.factor)
		}

		if !t.PendingRescale.IsZero() {
			pending++
		}
		if tb.lake == nil || tb.lake.buckets == t.Buckets {
			continue
		}
		if t.PendingRescale.IsZero() {
			y.t.Fatalf("%s has %d buckets and its lake has %d, but no rescale is pending", tb.path, t.Buckets, tb.lake.buckets)
		}
		y.seen[lakeDiffers]++
	}

	if got := v.status.GetCounts().GetPendingRescales(); got != pending {
		y.t.Fatalf("the health report has %d pending rescales, want %d", got, pending)
	}
}

// partition is what the simulation knows about a partition that existed at the last check.
type partition struct {
	name     string
	isSealed bool
	// expiredSince is the first day on which the partition was older than the retention, or 0 if it is not.
	expiredSince day
}

func (p *partition) updateExpiry(tb *table, today day) {
	if !tb.isExpired(p.name, today) {
		p.expiredSince = 0
	} else if p.expiredSince == 0 {
		p.expiredSince = today
	}
}

// checkRetention checks that partitions are dropped neither early nor late, and that the health report has those
// that wait for the lake.
func (y *year) checkRetention(v *view) {
	var overdue uint64
	for i, tb := range y.tables {
		exists := y.trackPartitions(tb, v.tables[i].Partitions)
		for id, p := range tb.partitions {
			p.updateExpiry(tb, y.today)
			tieredSince, isTiered := y.storage.tieredSince(id)
			canDrop := isTiered && p.expiredSince != 0
			dropDay := max(p.expiredSince, tieredSince) + tb.grace
			isDue := canDrop && y.today >= dropDay
			isOverdue := !isTiered && p.expiredSince != 0 && y.today > p.expiredSince

			switch {
			case !exists[id] && !isDue:
				y.t.Fatalf("%s/%s was dropped early: it expired on day %d, and tiered is %t since day %d",
					tb.path, p.name, p.expiredSince, isTiered, tieredSince)
			case !exists[id]:
				delete(tb.partitions, id)
				y.seen[partitionDropped]++
			case canDrop && y.today > dropDay+dropDelay:
				y.t.Fatalf("%s/%s still exists, although it was due on day %d", tb.path, p.name, dropDay)
			case isOverdue:
				overdue++
				y.seen[partitionOverdue]++
			}
		}
	}

	// The report can also have a partition that was tiered since the leader last looked.
	if got := v.status.GetCounts().GetOverduePartitions(); got < overdue {
		y.t.Fatalf("the health report has %d overdue partitions, want at least %d", got, overdue)
	}
}

// trackPartitions records new and changed partitions, and returns the set of those that exist.
func (y *year) trackPartitions(tb *table, rows []*catalog.Partition) map[catalog.PartitionID]bool {
	exists := map[catalog.PartitionID]bool{}
	for _, current := range rows {
		exists[current.ID] = true
		p := tb.partitions[current.ID]
		if p == nil {
			p = &partition{name: current.Name}
			tb.partitions[current.ID] = p
		}

		if p.isSealed && current.Expiry == nil {
			y.seen[partitionRevived]++
		}
		p.isSealed = current.Expiry != nil
	}
	return exists
}

// checkEnd checks that the quiet days have left no work undone, and no data of a dropped partition.
func (y *year) checkEnd() {
	counts := y.check().status.GetCounts()
	problems := counts.GetPendingRescales() + counts.GetLeaderlessBuckets() + counts.GetUnderReplicatedBuckets() +
		counts.GetExpiredServers() + counts.GetUnassigned() + counts.GetServersWithWarnings() +
		counts.GetServersWithOrphans()
	if problems > 0 {
		y.t.Errorf("the cluster is unhealthy at the end: %v", counts)
	}

	leaked := y.storage.undeleted()
	for _, tb := range y.tables {
		for id := range tb.partitions {
			delete(leaked, id)
		}
	}
	if len(leaked) > 0 {
		y.t.Errorf("the dropped partitions %v were never deleted", leaked)
	}
}
