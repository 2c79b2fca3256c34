package state

import (
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// serverLoad tracks the load of one server during planning.
type serverLoad struct {
	catalog.ServerLoad
	replicas int // number of replicas, with the moves so far
	leaders  int // number of those that are preferred leaders
	rack     int // index of the server's rack
	server   *catalog.Server
}

// PlanRebalance computes moves that achieve these goals:
//
//  1. Servers that are unregistered or tagged PermanentOffline host no replicas, and no tagged
//     server is a preferred leader.
//  2. Each eligible server is within 5% of an even share of replicas.
//  3. Each eligible server is within 5% of an even share of preferred leaders.
//
// The planner is greedy and never reduces the number of racks that a bucket spans. The limit
// argument is the maximum number of moves. If it is 0 or exceeds MaxMoves, MaxMoves is used.
// Replicas stay on servers that are down but not tagged. Buckets that have no remaining copy of
// their data are planned last, and MoveProblem reports why their moves fail. Buckets are visited in
// a scattered order, so that no table ends up on a single server.
//
// The plan depends only on the state. Time and memory are linear in the number of buckets. The
// error is an *Error with code ErrRebalanceFailure if a rebalance is running, or
// ErrInvalidReplicationFactor if no server can take the replicas that must move.
func (s *State) PlanRebalance(limit int) (*catalog.RebalancePlan, error) {
	if r := s.runningRebalance(); r != nil {
		return nil, reject(catalog.ErrRebalanceFailure, "rebalance %s is running; wait for it or cancel it", r.ID)
	}
	if limit < 1 || limit > catalog.MaxMoves {
		limit = catalog.MaxMoves
	}

	p := newPlanner(s, limit)
	stuck := p.drain(false)
	p.evenReplicas()
	p.evenLeaders()
	lostErr := p.drain(true)
	if lostErr != nil && stuck == nil {
		stuck = lostErr
		stuck.Message += "; no copy of it is left, so unregister its servers and abandon the data"
		stuck.Reason = catalog.ReasonAbandonRequired
	}
	if stuck != nil && p.changed == 0 {
		return nil, stuck
	}

	if stuck != nil {
		p.more = true
	}
	return p.plan(), nil
}

// planBucket tracks one bucket during planning. Its new replica list is nil until the plan changes
// the bucket.
type planBucket struct {
	ref       catalog.BucketRef
	from, to  []catalog.ServerID
	lost      bool // true if no server can supply the bucket's data
	displaced bool
}

func (b *planBucket) replicas() []catalog.ServerID {
	if b.to != nil {
		return b.to
	}
	return b.from
}

type planner struct {
	buckets []planBucket
	servers map[catalog.ServerID]*serverLoad
	all     []*serverLoad // sorted by ID
	free    []*serverLoad // servers that are eligible for new replicas, sorted by ID
	racks   int           // number of racks, or 0 if some server has no rack
	changed int
	limit   int
	work    int64 // of examining the changed buckets
	more    bool
	scans   int // remaining number of scans over all servers
}

// maxPlanWork limits the total number of servers examined while balancing replicas. Without the
// limit, rack constraints could cause a long search that finds no move.
const maxPlanWork = 100_000_000

func newPlanner(s *State, limit int) *planner {
	p := &planner{servers: make(map[catalog.ServerID]*serverLoad, tree.Len(&s.servers)), limit: limit}
	racks := map[string]int{}
	var anyWithoutRack, anyUnreplicated bool
	for id, v := range tree.All(&s.servers) {
		l := &serverLoad{ServerLoad: catalog.ServerLoad{ID: id}, server: v}
		p.servers[id] = l
		p.all = append(p.all, l)
		if _, ok := racks[v.Rack]; !ok {
			racks[v.Rack] = len(racks)
		}
		l.rack = racks[v.Rack]
		if v.Storage == catalog.StorageUnreplicated {
			anyUnreplicated = true
		}
		if isAssignable(v) {
			p.free = append(p.free, l)
			if v.Rack == "" {
				anyWithoutRack = true
			}
		}
	}

	if !anyWithoutRack {
		p.racks = len(racks)
	}

	p.scans = maxPlanWork / max(1, len(p.free))
	s.eachBucket(func(ref catalog.BucketRef, b catalog.BucketState, replicas []catalog.ServerID) {
		pinned := anyUnreplicated && b.Ready && s.anyUnreplicated(replicas)
		lost := s.sourceObstacle(&b, s.cluster.Lease).final || pinned
		displaced := isDisplaced(&catalog.Bucket{BucketState: b, Replicas: replicas})
		p.buckets = append(p.buckets, planBucket{ref: ref, from: replicas, lost: lost, displaced: displaced})
	})

	for i := range p.buckets {
		for j, id := range p.buckets[i].from {
			l, ok := p.servers[id]
			if !ok {
				continue
			}
			l.replicas++
			if j == 0 {
				l.leaders++
			}
		}
	}

	for _, l := range p.all {
		l.Replicas = l.replicas
		l.Leaders = l.leaders
	}
	return p
}

// visitScattered calls f for each bucket until f returns false. It uses a large stride, so that adjacent
// buckets are not visited consecutively.
func (p *planner) visitScattered(f func(*planBucket) bool) {
	n := len(p.buckets)
	step := max(1, n*618/1000)
	for gcd(step, n) != 1 {
		step++
	}

	at := 0
	for range n {
		if !f(&p.buckets[at]) {
			return
		}
		at = (at + step) % n
	}
}

func gcd(a, b int) int {
	for b != 0 {
		a, b = b, a%b
	}
	return a
}

// tryEdit makes a bucket's replica list writable. It returns false if the plan has reached its move
// limit.
func (p *planner) tryEdit(b *planBucket) bool {
	if b.to != nil {
		return true
	}
	work := moveWork(2 * len(b.from))
	if p.changed == p.limit || p.work+work > maxMovesWork { // see checkPlanSize
		p.more = true
		return false
	}
	p.changed++
	p.work += work
	b.to = slices.Clone(b.from)
	return true
}

// place puts a server at the given index in the bucket's replica list.
func (p *planner) place(b *planBucket, slot int, l *serverLoad) {
	if old, ok := p.servers[b.to[slot]]; ok {
		old.replicas--
		if slot == 0 {
			old.leaders--
		}
	}
	b.to[slot] = l.ID
	l.replicas++
	if slot == 0 {
		l.leaders++
	}
}

// prefer makes the server at the given index in the replica list the preferred leader.
func (p *planner) prefer(b *planBucket, slot int) {
	if old, ok := p.servers[b.to[0]]; ok {
		old.leaders--
	}
	p.servers[b.to[slot]].leaders++
	b.to[0], b.to[slot] = b.to[slot], b.to[0]
}

// rackConflicts counts the bucket's other replicas that are on the same rack as server l.
func (p *planner) rackConflicts(b *planBucket, slot int, l *serverLoad) int {
	n := 0
	for i, id := range b.replicas() {
		if o, ok := p.servers[id]; i != slot && p.racks > 0 && ok && o.rack == l.rack {
			n++
		}
	}
	return n
}

// chooseReplacement returns the best server to replace the replica at the given index. It considers
// only servers that do not host the bucket yet. It prefers the racks that have the fewest replicas
// of the bucket, and then the least loaded server.
func (p *planner) chooseReplacement(b *planBucket, slot int, ok func(*serverLoad) bool) *serverLoad {
	var out *serverLoad
	least := 0
	for _, l := range p.free {
		if slices.Contains(b.replicas(), l.ID) || !ok(l) {
			continue
		}
		c := p.rackConflicts(b, slot, l)
		winsTie := out != nil && c == least && l.replicas < out.replicas
		if out == nil || c < least || winsTie {
			out = l
			least = c
		}
	}
	return out
}

// drain moves replicas off servers that are permanently gone, and moves preferred leadership off
// all tagged servers. If the lost argument is true, drain handles only the buckets that have no
// remaining copy of their data. If it is false, drain handles only the other buckets.
func (p *planner) drain(lost bool) *catalog.Error {
	anyServer := func(*serverLoad) bool { return true }
	var failed *catalog.Error
	p.visitScattered(func(b *planBucket) bool {
		if b.lost != lost {
			return true
		}

		for slot, id := range b.from {
			if l, ok := p.servers[id]; ok && l.server.Tag != catalog.PermanentOffline {
				continue
			}

			to := p.chooseReplacement(b, slot, anyServer)
			if to == nil && failed == nil {
				failed = rejectLimit(catalog.ErrInvalidReplicationFactor, uint64(len(p.free)), uint64(len(b.from)),
					"cannot move %s off server %d: it needs %d tablet servers that are live, not draining and not tagged, "+
						"but there are %d; register another server, or reassign the bucket to fewer replicas",
					b.ref, id, len(b.from), len(p.free))
			}
			if to == nil {
				continue
			}
			if !p.tryEdit(b) {
				return false
			}
			p.place(b, slot, to)
		}

		if l, ok := p.servers[b.replicas()[0]]; ok && l.server.Tag != catalog.NoTag {
			slot := p.successor(b, anyServer)
			if slot == 0 {
				return true
			}
			if p.tryEdit(b) {
				p.prefer(b, slot)
			}
		}
		return true
	})
	return failed
}

// successor chooses a bucket's next preferred leader: the eligible follower that is the preferred
// leader of the fewest buckets. It returns the follower's index in the replica list, or 0 if there
// is none.
func (p *planner) successor(b *planBucket, ok func(*serverLoad) bool) int {
	out := 0
	for slot, id := range b.replicas() {
		l, known := p.servers[id]
		if slot == 0 || !known || !isAssignable(l.server) || !ok(l) {
			continue
		}
		if out == 0 || l.leaders < p.servers[b.replicas()[out]].leaders {
			out = slot
		}
	}
	return out
}

// share is the acceptable load range for a server, which is within 5% of an even share. The range
// is rounded so that a small number of replicas is also spread evenly.
type share struct{ low, even, high int }

func (p *planner) share(count func(*serverLoad) int) share {
	n := len(p.free)
	total := 0
	for _, l := range p.free {
		total += count(l)
	}
	return share{
		low:  min(total/n, (total*95+100*n-1)/(100*n)),
		even: total / n,
		high: max((total+n-1)/n, total*105/(100*n)),
	}
}

// anyOutside reports whether the load of any eligible server is outside the accepted range.
func (p *planner) anyOutside(band share, count func(*serverLoad) int) bool {
	return slices.ContainsFunc(p.free, func(l *serverLoad) bool { return count(l) < band.low || count(l) > band.high })
}

// improves reports whether moving one replica between two servers would improve the balance. The
// arguments are the loads of the source and the target. A move is an improvement if it brings one
// server closer to the acceptable range and pushes neither server out of that range.
func (b share) improves(from, to int) bool {
	relievesSource := from > b.high && to < b.high
	fillsTarget := to < b.low && from > b.even
	return from-to >= 2 && (relievesSource || fillsTarget)
}

func countReplicas(l *serverLoad) int { return l.replicas }
func countLeaders(l *serverLoad) int  { return l.leaders }

func (p *planner) evenReplicas() {
	if len(p.free) < 2 {
		return
	}

	band := p.share(countReplicas)
	least := p.leastReplicas()
	p.visitScattered(func(b *planBucket) bool {
		for slot, id := range b.replicas() {
			l, ok := p.servers[id]
			if !ok || b.lost || !isAssignable(l.server) || !band.improves(l.replicas, least) {
				continue
			}

			p.scans--
			clash := p.rackConflicts(b, slot, l)
			to := p.chooseReplacement(b, slot, func(o *serverLoad) bool {
				return band.improves(l.replicas, o.replicas) && p.rackConflicts(b, slot, o) <= clash
			})
			if to == nil {
				continue
			}
			if !p.tryEdit(b) {
				return false
			}

			p.place(b, slot, to)
			least = p.leastReplicas()
		}
		return p.scans > 0 && p.anyOutside(band, countReplicas)
	})
}

func (p *planner) leastReplicas() int {
	least := p.free[0].replicas
	for _, l := range p.free {
		least = min(least, l.replicas)
	}
	return least
}

// evenLeaders balances preferred leaders by reordering replica lists. It makes several passes,
// because one change can make another possible.
func (p *planner) evenLeaders() {
	if len(p.free) < 2 {
		return
	}

	band := p.share(countLeaders)
	for range 3 {
		if !p.anyOutside(band, countLeaders) {
			return
		}

		p.visitScattered(func(b *planBucket) bool {
			l, ok := p.servers[b.replicas()[0]]
			if !ok || b.lost || !isAssignable(l.server) || l.leaders <= band.even {
				return true
			}
			if slot := p.successor(b, func(o *serverLoad) bool { return band.improves(l.leaders, o.leaders) }); slot > 0 {
				if !p.tryEdit(b) {
					return false
				}
				p.prefer(b, slot)
			}
			return true
		})
	}
}

func (p *planner) plan() *catalog.RebalancePlan {
	out := &catalog.RebalancePlan{More: p.more}
	for i := range p.buckets {
		b := &p.buckets[i]
		if b.to == nil || slices.Equal(b.from, b.to) {
			if l := p.servers[b.from[0]]; b.displaced && l != nil && isAssignable(l.server) {
				if len(out.Elections) < catalog.MaxMoves {
					out.Elections = append(out.Elections, b.ref)
				} else {
					out.More = true
				}
			}
			continue
		}

		m := catalog.Move{Bucket: b.ref, From: b.from, To: b.to}
		out.Moves = append(out.Moves, m)
		out.Copies += len(addedReplicas(&m))
	}

	slices.SortFunc(out.Moves, func(a, b catalog.Move) int { return a.Bucket.Compare(b.Bucket) })
	for _, l := range p.all {
		l.ReplicasAfter = l.replicas
		l.LeadersAfter = l.leaders
		out.Load = append(out.Load, l.ServerLoad)
	}
	return out
}
