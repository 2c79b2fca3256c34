package balance

import (
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/election"
)

// Violation describes a placement goal that does not hold.
type Violation struct {
	Goal Goal
	// Buckets is the number of buckets that violate GoalReplicaCount or GoalRacks. It is 0 for other goals.
	Buckets int
	// Tables lists the tables that violate the goal, in ID order. It is empty for GoalEvenTotal.
	Tables []*catalog.Table
	// AtRisk is true if one of the Buckets tolerates fewer failures than the cluster allows for. Every move adds a replica
	// before it removes one, so extra replicas are only a risk if they make writes depend on one rack.
	AtRisk bool
}

// addTableLoad adds the replicas of a table to one scope, without scanning its partitions.
func addTableLoad(c Cluster, to *Topology, t *catalog.Table, in scope) {
	for id := range t.Placement.Servers {
		to.host(id).replicas[in]++
	}
	for id, n := range c.PartitionReplicas(t.ID) {
		to.host(id).replicas[in] += n
	}
}

// goalScan evaluates the goals bucket by bucket.
type goalScan struct {
	*Topology
	cluster   Cluster
	evenTotal evenness
	found     [GoalEvenTotal + 1]Violation
	violated  [GoalEvenTotal + 1]bool
}

// Violations scans all buckets, and returns the goals that do not hold, in order.
func Violations(c Cluster) []Violation {
	tables := c.PlacedTables()
	scan := goalScan{Topology: clusterTopology(c), cluster: c, evenTotal: tolerantly(c, clusterScope, tables...)}
	for _, t := range tables {
		addTableLoad(c, scan.Topology, t, clusterScope)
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
	addTableLoad(g.cluster, g.Topology, t, tableScope)
	g.updateLeast()

	evenTable := tolerantly(g.cluster, tableScope, t)
	var miscounted, crowded int
	var uneven bool
	var space [stackServers]catalog.ServerID
	var bucket []*host
	for _, p := range g.cluster.Placements(t) {
		want := wantedReplicas(g.cluster, t, p)
		for i := range p.Len() {
			b := p.Unpack(i, space[:0])
			bucket = g.appendHosts(bucket[:0], b.Replicas)
			if !isMovable(&b.BucketState) {
				continue
			}

			hasExtraReplicas := len(bucket) > want.high
			if g.violatesReplicaCount(bucket, want) {
				miscounted++
				if !hasExtraReplicas || g.needlesslyDependsOnRack(t, bucket, int(b.MinISR)) {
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

// needlesslyDependsOnRack reports whether the loss of one rack would stop the writes of a bucket, but not those of a
// bucket whose replicas match the table's replication factor and are spread evenly.
func (g *goalScan) needlesslyDependsOnRack(t *catalog.Table, bucket []*host, minISR int) bool {
	isVital := func(h *host) bool { return len(bucket)-countInRack(bucket, h.rack) < minISR }
	if len(g.racks) == 0 || !slices.ContainsFunc(bucket, isVital) {
		return false
	}

	factor := int(t.Replication)
	evenShare := (factor + len(g.racks) - 1) / len(g.racks)
	return factor-evenShare >= min(minISR, election.MinISR(t, factor, false))
}

func (g *goalScan) report(goal Goal, t *catalog.Table, buckets int) {
	g.violated[goal] = true
	g.found[goal].Buckets += buckets
	g.found[goal].Tables = append(g.found[goal].Tables, t)
}
