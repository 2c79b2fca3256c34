package balance

import (
	"math"
	"slices"

	"github.com/stavedb/stave/catalog"
)

// Goal is a property that the placement of replicas should have. [Repairer], [Plan] and [Violations] share the
// goals. Goals are ordered: none is pursued at the expense of an earlier one.
//
// A goal is violated only if a change to one bucket would improve it, so a cluster that lacks the servers
// or racks for a goal does not violate it. The definitions use these terms:
//
//   - A server is assignable if it is live, not draining and not tagged, and its disk is not full.
//   - A server is retired if it is unregistered or tagged PermanentOffline.
//   - A bucket is movable if it has a leader. Only movable buckets violate a goal, but the replicas of all
//     buckets count toward loads.
//   - A target of a bucket is an assignable server that has no replica of it.
//   - A move takes a replica of a movable bucket from an assignable server, the source, to a target. A bucket
//     has no moves while it has a replica on a server that is down, draining or unregistered.
//   - If no assignable server has a rack, all servers count as one rack. Otherwise, see [WithAssumedRacks].
//   - A move preserves racks if it stays within a rack, or if the source's rack has more replicas of the
//     bucket than the target's rack.
//
// Tables that are dropped or being imported are ignored.
type Goal uint8

// Placement goals, in order.
const (
	// GoalReplicaCount is violated by a movable bucket that has more replicas than its table's replication
	// factor. It is also violated by a movable bucket that has a target, and either has a replica on a retired
	// server or has fewer replicas than the factor. In the last case, the factor is capped at Limits.Replicas
	// divided by the bucket count of the table or partition.
	GoalReplicaCount Goal = iota
	// GoalRacks is violated by a bucket that has a move whose source's rack has at least two more replicas of
	// the bucket than the target's rack.
	GoalRacks
	// GoalEvenTable is violated by a table that has a move that preserves racks, and whose source has more
	// replicas of the table than its target by more than the tolerance. The tolerance is 5% of the target's
	// count, but at least 1, or 2 if the table has several partitions.
	GoalEvenTable
	// GoalEvenTotal is violated if there is a move that preserves racks, whose source has more replicas of the
	// bucket's table than its target, and more replicas in total by more than the tolerance. The tolerance is
	// 5% of the target's total, but at least 1 plus the number of tables that have several partitions, of
	// which at most 4 are counted.
	GoalEvenTotal
)

// String returns the name of the goal, such as "replica-count".
func (g Goal) String() string {
	return [...]string{"replica-count", "racks", "even-table", "even-total"}[g]
}

// replicaRange is the number of replicas that GoalReplicaCount accepts for a bucket that has a target.
type replicaRange struct{ low, high int }

// wantedReplicas returns the range for the buckets of a placement. Its lower end is the replication factor,
// unless the cluster would reject the moves that reach it.
func wantedReplicas(c Cluster, t *catalog.Table, p *catalog.Placement) replicaRange {
	factor := int(t.Replication)
	affordable := int(c.Limits(t.Database()).Replicas) / max(1, p.Len())
	return replicaRange{low: min(factor, affordable), high: factor}
}

// violatesReplicaCount reports whether a movable bucket violates GoalReplicaCount.
func (t *Topology) violatesReplicaCount(bucket []*host, want replicaRange) bool {
	if len(bucket) > want.high {
		return true
	}
	needsTarget := len(bucket) < want.low || slices.ContainsFunc(bucket, (*host).isRetired)
	return needsTarget && t.hasTarget(bucket)
}

// rackGain returns a positive number if moving a replica to a rack improves GoalRacks, and a negative
// number if the move does not preserve racks.
func rackGain(bucket []*host, from *host, to *rackGroup) int {
	if from.rack == to {
		return 0
	}
	return countInRack(bucket, from.rack) - countInRack(bucket, to) - 1
}

// findRackMove returns a move that improves GoalRacks.
func (t *Topology) findRackMove(bucket []*host) (replicaMove, bool) {
	return bestMove(bucket, objectScope, func(from *host) *host {
		if len(t.racks) < 2 || countInRack(bucket, from.rack) < 2 {
			return nil
		}
		to := t.chooseTarget(bucket, from)
		if to == nil || rackGain(bucket, from, to.rack) <= 0 {
			return nil
		}
		return to
	})
}

// evenness selects the moves that make the loads in one scope more even.
//
// Such a move lowers the sum of the squared loads in its scope, and raises that of no earlier goal.
// Repeating such moves therefore terminates.
type evenness struct {
	scope scope
	// The source's load must exceed the target's by more than slack, and by more than percent of the
	// target's load.
	slack, percent int
	// objectGap is the smallest difference between the loads of source and target in objectScope. At 1, no
	// move makes a partition less even. At 2, every move makes it more even.
	objectGap int
	// floor is a load that the source must exceed.
	floor int
}

const (
	// anyGap is the objectGap that admits every move.
	anyGap = math.MinInt
	// tolerancePercent is the relative tolerance of GoalEvenTable and GoalEvenTotal.
	tolerancePercent = 5
	// maxDropSlack limits the tolerance for dropped partitions. The drops of many tables mostly cancel out.
	maxDropSlack = 4
)

// exactly returns the evenness that tolerates only the difference that cannot be avoided.
func exactly(s scope, objectGap int) evenness {
	return evenness{scope: s, slack: 1, objectGap: objectGap}
}

// tolerantly returns the evenness that defines GoalEvenTable or GoalEvenTotal for the given tables.
//
// Dropping an even partition can widen a difference by one replica, until the next partition is created.
// Without a tolerance for that, retention would violate the goals every day.
func tolerantly(c Cluster, in scope, tables ...*catalog.Table) evenness {
	dropSlack := 0
	for _, t := range tables {
		if c.PartitionCount(t.ID) > 1 {
			dropSlack++
		}
	}
	return evenness{scope: in, slack: 1 + min(dropSlack, maxDropSlack), percent: tolerancePercent, objectGap: anyGap}
}

// admits reports whether a move between servers with the given loads is selected. If it is, so is a move
// to any lower load.
func (e *evenness) admits(from, to *load) bool {
	excess := from[e.scope] - to[e.scope]
	if excess <= e.slack || excess*100 <= to[e.scope]*e.percent {
		return false
	}
	if from[e.scope] <= e.floor {
		return false
	}

	preservesTable := e.scope != clusterScope || from[tableScope] > to[tableScope]
	return preservesTable && from[objectScope]-to[objectScope] >= e.objectGap
}

// findEvenMove returns a move that preserves racks and that the evenness admits.
func (t *Topology) findEvenMove(bucket []*host, e *evenness) (replicaMove, bool) {
	return bestMove(bucket, e.scope, func(from *host) *host {
		if !e.admits(&from.replicas, &t.least) {
			return nil
		}

		var best *host
		t.examined += len(t.racks) * len(bucket)
		for _, rack := range t.racks {
			if !e.admits(&from.replicas, &rack.least) || rackGain(bucket, from, rack) < 0 {
				continue
			}

			t.examined += len(rack.hosts) * len(bucket)
			for _, to := range rack.hosts {
				isBetter := best == nil || to.replicas.compare(&best.replicas, e.scope) < 0
				if isBetter && e.admits(&from.replicas, &to.replicas) && !slices.Contains(bucket, to) {
					best = to
				}
			}
		}
		return best
	})
}

// replicaMove replaces the replica at one index of a bucket's replica list.
type replicaMove struct {
	slot int
	to   *host
}

// bestMove returns the move from the most loaded assignable server for which findTarget does not return
// nil. Among equals, it spares the preferred leader.
func bestMove(bucket []*host, s scope, findTarget func(from *host) *host) (best replicaMove, ok bool) {
	if slices.ContainsFunc(bucket, (*host).isAway) {
		return replicaMove{}, false // the move might wait for that server to restore the minimum ISR
	}

	for slot, from := range slices.Backward(bucket) {
		isBetter := !ok || from.replicas.compare(&bucket[best.slot].replicas, s) > 0
		if !from.eligible || !isBetter {
			continue
		}
		if to := findTarget(from); to != nil {
			best = replicaMove{slot: slot, to: to}
			ok = true
		}
	}
	return best, ok
}
