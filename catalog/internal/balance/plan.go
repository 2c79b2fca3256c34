package balance

import (
	"fmt"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/election"
	"github.com/stavedb/stave/catalog/internal/serverlist"
	"github.com/stavedb/stave/internal/base/plural"
)

// PlanLimit is the size of the largest plan that the caller can start.
type PlanLimit struct {
	// Moves is the maximum number of moves.
	Moves int
	// Work limits the sum of MoveWork over all moves.
	Work int64
	// MoveWork returns the work of a move whose two lists have the given total length.
	MoveWork func(replicas int) int64
}

// Plan computes moves that achieve the placement goals, in their order; see [Goal]. It leaves
// a goal that holds alone, but evens out a violated one exactly, so that the next small change does not
// violate it again. Where it can, it also makes each partition even in itself.
//
// The plan then balances preferred leaders, which copies no data: no tagged server is one, each partition's
// are as even as its replicas allow, and each assignable server is within 5% of an even share of all.
//
// Replicas stay on servers that are down but not tagged, unless their bucket has too many. Buckets that
// are not movable are only moved off retired servers. Those that have no remaining copy of their data are
// planned last.
//
// No goal applies to kept rows, which are about to be deleted. They are only moved off retired servers, as far as they have
// a copy and a target, and do not count toward the loads.
//
// Memory is linear in the number of buckets. The error is a *catalog.Error with code ErrInvalidReplicationFactor,
// which means that no server can take the replicas that must move.
func Plan(c Cluster, limit PlanLimit) (*catalog.RebalancePlan, error) {
	p := newPlanner(c, limit)
	p.visit(p.tables, p.fixReplicaCount)
	p.demoteTagged()
	p.balanceReplicas()
	p.evenLeaders()
	p.visit(p.tables, p.drainLost)

	plan := p.plan()
	p.drainKept(plan)
	if p.stuck != nil && p.changed == 0 {
		return nil, p.stuck
	}

	plan.More = plan.More || p.full
	slices.SortFunc(plan.Moves, func(a, b catalog.Move) int { return a.Bucket.Compare(b.Bucket) })
	return plan, nil
}

// Grow returns the moves that add the replicas which buckets lack, as far as they have a target. It removes none.
func Grow(c Cluster, limit PlanLimit) []catalog.Move {
	p := newPlanner(c, limit)
	p.visit(p.tables, func(b *planBucket, want replicaRange) {
		canGrow := b.movable && len(b.hosts) < want.low && p.hasTarget(b.hosts)
		if canGrow && p.tryEdit(b, want.low) {
			p.addReplicas(b, want)
		}
	})
	return p.plan().Moves
}

// planBucket tracks one bucket during planning.
type planBucket struct {
	ref       catalog.BucketRef
	hosts     []*host // with the moves so far
	edited    bool
	movable   bool
	lost      bool // true if no server can supply the bucket's data
	displaced bool
}

// planObject is a table without partitions, or a partition.
type planObject struct {
	want    replicaRange
	buckets []planBucket
}

type planTable struct {
	table   *catalog.Table
	objects []planObject
}

type planner struct {
	*Topology
	cluster Cluster
	tables  []planTable
	objects []planObject  // of all tables
	buckets []*planBucket // of all tables
	before  []catalog.ServerLoad
	changed int // buckets
	steps   int // changes to replica lists
	limit   PlanLimit
	work    int64          // of examining the changed buckets
	full    bool           // the plan has reached its limit
	stuck   *catalog.Error // the first replica that must move, but has no target
}

func newPlanner(c Cluster, limit PlanLimit) *planner {
	p := &planner{Topology: clusterTopology(c), cluster: c, limit: limit}
	for _, t := range c.PlacedTables() {
		table := planTable{table: t}
		for ref, placement := range c.Placements(t) {
			table.objects = append(table.objects, planObject{
				want: wantedReplicas(c, t, placement), buckets: p.addBuckets(ref, placement),
			})
		}
		p.tables = append(p.tables, table)
		p.objects = append(p.objects, table.objects...)
	}

	for v := range c.Servers() {
		h := p.host(v.ID)
		p.before = append(p.before, catalog.ServerLoad{
			ID: v.ID, Replicas: h.replicas[clusterScope], Leaders: h.leaders[clusterScope],
		})
	}
	p.clearScope(objectScope)
	return p
}

func (p *planner) addBuckets(ref catalog.BucketRef, placement *catalog.Placement) []planBucket {
	buckets := make([]planBucket, placement.Len())
	var space [stackServers]catalog.ServerID
	for i := range buckets {
		b := placement.Unpack(i, space[:0])
		hosts := p.appendHosts(make([]*host, 0, len(b.Replicas)), b.Replicas)
		countBucket(hosts, 1)

		ref.Bucket = catalog.BucketID(i)
		movable := isMovable(&b.BucketState)
		buckets[i] = planBucket{
			ref: ref, hosts: hosts, movable: movable, displaced: election.IsDisplaced(&b),
			lost: !movable && p.cluster.IsLost(ref),
		}
		p.buckets = append(p.buckets, &buckets[i])
	}
	return buckets
}

// visit calls f for each bucket of the tables, with the loads of the bucket's table and object in place.
// It stops when the plan is full, and reports whether f changed anything.
func (p *planner) visit(tables []planTable, f func(*planBucket, replicaRange)) bool {
	steps := p.steps
	for _, t := range tables {
		p.clearScope(tableScope)
		for _, o := range t.objects {
			o.addLoad(tableScope)
		}
		p.updateLeast()

		for _, o := range t.objects {
			if p.full {
				return p.steps > steps
			}

			o.addLoad(objectScope)
			for i := range o.buckets {
				f(&o.buckets[i], o.want)
			}
			p.clearObjectLoad(o)
		}
	}
	return p.steps > steps
}

func (o planObject) addLoad(s scope) {
	for i := range o.buckets {
		for _, h := range o.buckets[i].hosts {
			h.replicas[s]++
		}
	}
}

// clearObjectLoad is like clearScope, but its cost does not depend on the number of servers.
func (p *planner) clearObjectLoad(o planObject) {
	p.least[objectScope] = 0
	for i := range o.buckets {
		for _, h := range o.buckets[i].hosts {
			h.replicas[objectScope] = 0
			if h.eligible {
				h.rack.least[objectScope] = 0
			}
		}
	}
}

// tryEdit must precede a change to a bucket's replica list, which may grow to the given length. It
// returns false if the plan has reached its move limit.
func (p *planner) tryEdit(b *planBucket, length int) bool {
	if !b.edited {
		work := p.limit.MoveWork(len(b.hosts) + max(len(b.hosts), length))
		if p.changed == p.limit.Moves || p.work+work > p.limit.Work {
			p.full = true
			return false
		}
		p.changed++
		p.work += work
		b.edited = true
	}
	p.steps++
	return true
}

func (p *planner) tryMove(b *planBucket, m replicaMove) {
	if p.tryEdit(b, len(b.hosts)) {
		p.move(b.hosts, m)
	}
}

func (p *planner) setHosts(b *planBucket, hosts []*host) {
	countBucket(b.hosts, -1)
	b.hosts = hosts
	countBucket(b.hosts, 1)
}

// fixReplicaCount achieves GoalReplicaCount for one bucket.
func (p *planner) fixReplicaCount(b *planBucket, want replicaRange) {
	if b.lost {
		return
	}
	if !b.movable {
		p.drain(b)
		return
	}
	if p.violatesReplicaCount(b.hosts, want) && !p.tryEdit(b, want.low) {
		return
	}

	for len(b.hosts) > want.high {
		slot := p.chooseSurplus(b)
		p.setHosts(b, slices.Concat(b.hosts[:slot], b.hosts[slot+1:]))
	}
	p.drain(b)
	p.addReplicas(b, want)
}

func (p *planner) addReplicas(b *planBucket, want replicaRange) {
	for len(b.hosts) < want.low && p.hasTarget(b.hosts) {
		p.setHosts(b, append(b.hosts, p.chooseTarget(b.hosts, nil)))
	}
}

// chooseSurplus returns the index of the replica that a bucket needs least.
func (p *planner) chooseSurplus(b *planBucket) int {
	state, _, _ := p.cluster.Bucket(b.ref)
	rank := func(h *host) []int {
		retired := 0
		if h.isRetired() {
			retired = 1
		}
		return append([]int{staleness(&state, h.id), retired, countInRack(b.hosts, h.rack)}, h.replicas[:]...)
	}

	best := 0
	for slot, h := range b.hosts {
		if slices.Compare(rank(h), rank(b.hosts[best])) >= 0 {
			best = slot
		}
	}
	return best
}

// staleness ranks a replica by its data. Because the stalest replicas are removed first, the last replica
// that is in sync always remains, and the move does not wait for a server to catch up.
func staleness(b *catalog.BucketState, id catalog.ServerID) int {
	switch {
	case slices.Contains(b.ISR, id):
		return 0
	case election.IsComplete(b, id):
		return 1
	}
	return 2
}

// drain moves a bucket's replicas off retired servers.
func (p *planner) drain(b *planBucket) {
	for slot, h := range b.hosts {
		if !h.isRetired() {
			continue
		}
		if to := p.chooseTarget(b.hosts, h); to != nil {
			p.tryMove(b, replicaMove{slot: slot, to: to})
		} else if p.stuck == nil {
			p.stuck = p.noTarget(b, h)
		}
	}
}

func (p *planner) drainLost(b *planBucket, _ replicaRange) {
	if b.lost {
		p.drain(b)
	}
}

func (p *planner) noTarget(b *planBucket, from *host) *catalog.Error {
	err := &catalog.Error{
		Code: catalog.ErrInvalidReplicationFactor, Limit: uint64(len(p.eligible)), Size: uint64(len(b.hosts)),
	}
	err.Message = fmt.Sprintf(
		"cannot move %s off server %d: it needs %s (live, not draining, not tagged and not full), "+
			"but there are %d; register another server, or reassign the bucket to fewer replicas",
		b.ref, from.id, plural.Count(len(b.hosts), "tablet server"), len(p.eligible))
	if b.lost {
		err.Message += "; no copy of it is left, so start one of its servers, or recover from their loss"
		err.Reason = catalog.ReasonAbandonRequired
	}
	return err
}

// balanceReplicas achieves the goals after GoalReplicaCount. It repeats them, because a move can make
// a move for an earlier goal possible.
func (p *planner) balanceReplicas() {
	evenTotal := tolerantly(p.cluster, clusterScope, p.cluster.PlacedTables()...)
	for !p.full {
		steps := p.steps
		p.visit(p.tables, p.spreadOverRacks)
		for i, t := range p.tables {
			p.even(p.tables[i:i+1], tolerantly(p.cluster, tableScope, t.table))
		}
		p.even(p.tables, evenTotal)
		if p.steps == steps {
			return
		}
	}
}

func (p *planner) spreadOverRacks(b *planBucket, _ replicaRange) {
	for b.movable && !p.full {
		m, ok := p.findRackMove(b.hosts)
		if !ok {
			return
		}
		p.tryMove(b, m)
	}
}

// even evens out the tables in the scope of a goal, if they violate the goal.
func (p *planner) even(tables []planTable, goal evenness) {
	violated := false
	p.visit(tables, func(b *planBucket, _ replicaRange) {
		if b.movable && !violated {
			_, violated = p.findEvenMove(b.hosts, &goal)
		}
	})
	if !violated {
		return
	}

	total := 0
	for _, h := range p.eligible {
		total += h.replicas[goal.scope]
	}

	// A server below the average would have to be refilled, so it is a source only if the racks leave no choice.
	for _, floor := range []int{total / len(p.eligible), 0} {
		// Even partitions keep the table even when they are dropped.
		for _, objectGap := range []int{2, 1, anyGap} {
			e := exactly(goal.scope, objectGap)
			e.floor = floor
			p.exhaust(tables, &e)
		}
	}
}

// exhaust makes the moves that an evenness admits, until none is left.
func (p *planner) exhaust(tables []planTable, e *evenness) {
	moveOnce := func(b *planBucket, _ replicaRange) {
		if !b.movable {
			return
		}
		if m, ok := p.findEvenMove(b.hosts, e); ok {
			p.tryMove(b, m)
		}
	}
	for p.visit(tables, moveOnce) {
	}
}

func (p *planner) plan() *catalog.RebalancePlan {
	out := &catalog.RebalancePlan{More: p.full || p.stuck != nil, Load: p.before}
	for _, b := range p.buckets {
		if p.addMove(out, b) {
			continue
		}
		if !b.displaced || !b.hosts[0].eligible {
			continue
		}

		if len(out.Elections) < catalog.MaxMoves {
			out.Elections = append(out.Elections, b.ref)
		} else {
			out.More = true
		}
	}

	for i := range out.Load {
		h := p.host(out.Load[i].ID)
		out.Load[i].ReplicasAfter = h.replicas[clusterScope]
		out.Load[i].LeadersAfter = h.leaders[clusterScope]
	}
	return out
}

// addMove adds the move of a bucket to a plan. It returns false if the bucket's replica list does not change.
func (p *planner) addMove(plan *catalog.RebalancePlan, b *planBucket) bool {
	if !b.edited {
		return false
	}

	m := catalog.Move{Bucket: b.ref}
	_, m.From, _ = p.cluster.Bucket(b.ref)
	for _, h := range b.hosts {
		m.To = append(m.To, h.id)
	}
	if slices.Equal(m.From, m.To) {
		return false
	}

	isAdded := func(id catalog.ServerID) bool { return !slices.Contains(m.From, id) }
	plan.Moves = append(plan.Moves, m)
	plan.Copies += len(serverlist.Filter(m.To, isAdded))
	return true
}

// drainKept adds the moves of kept buckets to a finished plan. One without a target is not an error.
func (p *planner) drainKept(plan *catalog.RebalancePlan) {
	var kept planTable
	for ref, placement := range p.cluster.KeptPlacements() {
		if p.hasRetiredHost(placement) {
			kept.objects = append(kept.objects, planObject{buckets: p.addBuckets(ref, placement)})
		}
	}
	p.clearScope(objectScope)

	stuck := p.stuck
	p.visit([]planTable{kept}, func(b *planBucket, _ replicaRange) {
		if !b.lost {
			p.drain(b)
			p.addMove(plan, b)
		}
	})
	p.stuck = stuck
}

func (p *planner) hasRetiredHost(placement *catalog.Placement) bool {
	for id := range placement.Servers {
		if p.host(id).isRetired() {
			return true
		}
	}
	return false
}
