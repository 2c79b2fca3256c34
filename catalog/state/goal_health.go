package state

import (
	"iter"
	"sync"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// Violation describes a placement goal that does not hold.
type Violation struct {
	Goal Goal
	// Buckets is the number of buckets that violate GoalReplicaCount or GoalRacks. It is 0 for other goals.
	Buckets int
	// Tables lists the tables that violate the goal, in ID order. It is empty for GoalEvenTotal.
	Tables []*catalog.Table
	// AtRisk is true if one of the Buckets tolerates fewer failures than it could. A bucket with extra replicas is
	// not at risk, because every move adds a replica before it removes one.
	AtRisk bool
}

// Violations returns the placement goals that do not hold, in order. [Goal] defines them. The result
// is empty exactly if PlanRebalance would neither add nor remove a replica of a movable bucket. While a
// bucket is being moved, it has extra replicas and therefore violates GoalReplicaCount.
//
// The first call scans all buckets. Later states share its result until a table, a placement, a limit or
// the status of a server changes. The caller must not modify the result.
func (s *State) Violations() []Violation {
	memo := s.violations
	if memo == nil { // the state is not published
		return s.findViolations()
	}
	memo.once.Do(func() { memo.list = s.findViolations() })
	return memo.list
}

// violationMemo is shared by consecutive published states that have the same violations.
type violationMemo struct {
	once sync.Once
	list []Violation
}

// forgetViolations must be called whenever an input of the goals changes.
func (tx *Txn) forgetViolations() { tx.state.violations = nil }

// sameForGoals reports whether a change to a server's record, such as a renewal, is invisible to the goals.
func sameForGoals(old, v *catalog.Server) bool {
	return old != nil && old.Live == v.Live && old.ShuttingDown == v.ShuttingDown && old.Tag == v.Tag &&
		old.Rack == v.Rack && old.Storage == v.Storage
}

// placedTables returns the tables to which the goals apply, in ID order.
func (s *State) placedTables() []*catalog.Table {
	var out []*catalog.Table
	for t := range s.TablesByID() {
		if !t.Dropped && !t.Importing() {
			out = append(out, t)
		}
	}
	return out
}

// placements returns an iterator over the placements of a table and its partitions, each with its first
// bucket. It skips objects that have none.
func (s *State) placements(t *catalog.Table) iter.Seq2[catalog.BucketRef, *catalog.Placement] {
	return func(yield func(catalog.BucketRef, *catalog.Placement) bool) {
		if t.Placement != nil && !yield(catalog.BucketRef{Table: t.ID}, t.Placement) {
			return
		}
		for p := range s.Partitions(t.ID, "") {
			ref := catalog.BucketRef{Table: t.ID, Partition: catalog.Some(p.ID)}
			if p.Placement != nil && !yield(ref, p.Placement) {
				return
			}
		}
	}
}

// addTableLoad adds the replicas of a table to one scope, without scanning its partitions.
func (s *State) addTableLoad(to *topology, t *catalog.Table, in scope) {
	for id := range t.Placement.Servers {
		to.host(id).replicas[in]++
	}
	if set, ok := tree.Get(&s.parts, t.ID); ok {
		for id, n := range tree.All(&set.loads) {
			to.host(id).replicas[in] += int(n.replicas)
		}
	}
}

// goalScan evaluates the goals bucket by bucket.
type goalScan struct {
	*topology
	state     *State
	evenTotal evenness
	found     [GoalEvenTotal + 1]Violation
	violated  [GoalEvenTotal + 1]bool
}

func (s *State) findViolations() []Violation {
	tables := s.placedTables()
	scan := goalScan{topology: s.topology(), state: s, evenTotal: s.tolerantly(clusterScope, tables...)}
	for _, t := range tables {
		s.addTableLoad(scan.topology, t, clusterScope)
	}
	for _, t := range tables {
		scan.checkTable(t)
	}

	var out []Violation
	for goal, v := range scan.found {
		if scan.violated[goal] {
			v.Goal = Goal(goal)
			out = append(out, v)
		}
	}
	return out
}

func (g *goalScan) checkTable(t *catalog.Table) {
	g.clearScope(tableScope)
	g.state.addTableLoad(g.topology, t, tableScope)
	g.updateLeast()

	evenTable := g.state.tolerantly(tableScope, t)
	var miscounted, crowded int
	var uneven bool
	var space [stackServers]catalog.ServerID
	var bucket []*host
	for _, p := range g.state.placements(t) {
		want := g.state.replicaRange(t, p)
		for i := range p.Len() {
			b := p.Unpack(i, space[:0])
			bucket = g.appendHosts(bucket[:0], b.Replicas)
			if !isMovable(&b.BucketState) {
				continue
			}

			hasExtraReplicas := len(bucket) > want.high
			if g.violatesReplicaCount(bucket, want) {
				miscounted++
				if !hasExtraReplicas {
					g.found[GoalReplicaCount].AtRisk = true
				}
			}
			if _, ok := g.findRackMove(bucket); ok {
				crowded++
				if !hasExtraReplicas {
					g.found[GoalRacks].AtRisk = true
				}
			}
			if !uneven {
				_, uneven = g.findEvenMove(bucket, &evenTable)
			}
			if !g.violated[GoalEvenTotal] {
				_, g.violated[GoalEvenTotal] = g.findEvenMove(bucket, &g.evenTotal)
			}
		}
	}

	if miscounted > 0 {
		g.report(GoalReplicaCount, t, miscounted)
	}
	if crowded > 0 {
		g.report(GoalRacks, t, crowded)
	}
	if uneven {
		g.report(GoalEvenTable, t, 0)
	}
}

func (g *goalScan) report(goal Goal, t *catalog.Table, buckets int) {
	g.violated[goal] = true
	g.found[goal].Buckets += buckets
	g.found[goal].Tables = append(g.found[goal].Tables, t)
}
