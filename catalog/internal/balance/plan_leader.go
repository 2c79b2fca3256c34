package balance

import (
	"cmp"
	"slices"

	"github.com/stavedb/stave/catalog"
)

// visitScattered calls f for each element until f returns false. It uses a large stride, so that adjacent elements are
// not visited consecutively.
func visitScattered[T any](list []T, f func(T) bool) {
	n := len(list)
	step := max(1, n*618/1000)
	for gcd(step, n) != 1 {
		step++
	}

	at := 0
	for range n {
		if !f(list[at]) {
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

// demoteTagged moves preferred leadership off all tagged servers.
func (p *planner) demoteTagged() {
	visitScattered(p.buckets, func(b *planBucket) bool {
		v := b.hosts[0].server
		if b.lost || v == nil || v.Tag == catalog.NoTag {
			return true
		}
		return p.handOver(b, clusterScope, func(*host) bool { return true })
	})
}

// handOver gives a bucket another preferred leader, if it has an assignable follower that is accepted. It
// chooses the follower that is the preferred leader of the fewest buckets in a scope, and then in total. It
// returns false if the plan has no room for the move.
func (p *planner) handOver(b *planBucket, in scope, accept func(*host) bool) bool {
	best := 0
	for slot, h := range b.hosts {
		if slot == 0 || !h.eligible || !accept(h) {
			continue
		}
		if best == 0 || compareLeaders(h, b.hosts[best], in) < 0 {
			best = slot
		}
	}

	if best == 0 {
		return true
	}
	if !p.tryEdit(b, len(b.hosts)) {
		return false
	}
	prefer(b.hosts, best)
	return true
}

func compareLeaders(a, b *host, first scope) int {
	return cmp.Or(cmp.Compare(a.leaders[first], b.leaders[first]), cmp.Compare(a.totalLeaders(), b.totalLeaders()))
}

func (h *host) totalLeaders() int { return h.leaders[clusterScope] }

// share is the acceptable range of preferred leaders for a server, which is within 5% of an even share. The range
// is rounded so that a small number of buckets is also spread evenly.
type share struct{ low, even, high int }

func (p *planner) leaderShare() share {
	n := len(p.eligible)
	total := 0
	for _, h := range p.eligible {
		total += h.totalLeaders()
	}
	return share{
		low:  min(total/n, (total*95+100*n-1)/(100*n)),
		even: total / n,
		high: max((total+n-1)/n, total*105/(100*n)),
	}
}

func (b share) excludes(h *host) bool { return h.totalLeaders() < b.low || h.totalLeaders() > b.high }

// improves reports whether moving one leader between two servers would improve the balance. The
// arguments are the loads of the source and the target. A move is an improvement if it brings one
// server closer to the acceptable range and pushes neither server out of that range.
func (b share) improves(from, to int) bool {
	relievesSource := from > b.high && to < b.high
	fillsTarget := to < b.low && from > b.even
	return from-to >= 2 && (relievesSource || fillsTarget)
}

// evenLeaders balances preferred leaders by reordering replica lists. Each object comes first, because any one of them
// may take all writes. The newest ones of a table are the most likely to, so they get the room in the plan.
func (p *planner) evenLeaders() {
	if len(p.eligible) < 2 {
		return
	}

	for _, t := range p.tables {
		for _, o := range slices.Backward(t.objects) {
			p.evenObjectLeaders(o)
		}
	}
	p.evenTotalLeaders()
}

// countLeaders sets the leaders in objectScope of the servers that have a replica of the object.
func (o planObject) countLeaders() {
	for i := range o.buckets {
		for _, h := range o.buckets[i].hosts {
			h.leaders[objectScope] = 0
		}
	}
	for i := range o.buckets {
		o.buckets[i].hosts[0].leaders[objectScope]++
	}
}

// evenObjectLeaders makes the preferred leaders of one object as even as its replicas and the room in the plan allow.
func (p *planner) evenObjectLeaders(o planObject) {
	o.countLeaders()

	// Direct handovers do nearly all of the work, in linear time. Those of buckets that move anyway are free.
	for _, isMoving := range []bool{true, false} {
		for i := range o.buckets {
			b := &o.buckets[i]
			from := b.hosts[0]
			isLessLoaded := func(to *host) bool { return from.leaders[objectScope]-to.leaders[objectScope] >= 2 }
			if b.edited == isMoving && b.canHandOver() {
				p.handOver(b, objectScope, isLessLoaded)
			}
		}
	}

	for !p.full {
		chain := o.findChain()
		if chain == nil {
			return
		}
		for _, link := range chain {
			if !p.tryEdit(link.bucket, len(link.bucket.hosts)) {
				return
			}
			prefer(link.bucket.hosts, link.slot)
		}
	}
}

func (b *planBucket) canHandOver() bool { return !b.lost && b.hosts[0].eligible }

// handover makes the replica at an index the preferred leader of a bucket.
type handover struct {
	bucket *planBucket
	slot   int
}

// findChain returns handovers that together take a leader from one server to another that has at least two fewer, and
// leave the servers in between as they are. The last handover comes first. If there is no such chain, the leaders cannot
// be more even (Harvey and others, "Semi-matchings for bipartite graphs and load balancing", 2006).
func (o planObject) findChain() []handover {
	least := len(o.buckets)
	most := 0
	for i := range o.buckets {
		for _, h := range o.buckets[i].hosts {
			if h.eligible {
				least = min(least, h.leaders[objectScope])
				most = max(most, h.leaders[objectScope])
			}
		}
	}

	for level := most; level-least >= 2; level-- {
		if chain := o.findChainFrom(level); chain != nil {
			return chain
		}
	}
	return nil
}

// findChainFrom searches breadth first from the servers that have the given number of leaders.
func (o planObject) findChainFrom(level int) []handover {
	led := map[*host][]*planBucket{}
	reachedBy := map[*host]handover{} // the zero value marks a start
	var queue []*host
	for i := range o.buckets {
		b := &o.buckets[i]
		if !b.canHandOver() {
			continue
		}

		from := b.hosts[0]
		if led[from] == nil && from.leaders[objectScope] == level {
			reachedBy[from] = handover{}
			queue = append(queue, from)
		}
		led[from] = append(led[from], b)
	}

	for ; len(queue) > 0; queue = queue[1:] {
		if queue[0].leaders[objectScope] <= level-2 {
			return chainTo(queue[0], reachedBy)
		}

		for _, b := range led[queue[0]] {
			for slot, to := range b.hosts {
				if _, isReached := reachedBy[to]; to.eligible && !isReached {
					reachedBy[to] = handover{bucket: b, slot: slot}
					queue = append(queue, to)
				}
			}
		}
	}
	return nil
}

func chainTo(end *host, reachedBy map[*host]handover) (chain []handover) {
	for link := reachedBy[end]; link.bucket != nil; link = reachedBy[link.bucket.hosts[0]] {
		chain = append(chain, link)
	}
	return chain
}

// evenTotalLeaders balances the totals without making any object less even. It makes several passes, because one change
// can make another possible. The first pass adds no move to the plan.
func (p *planner) evenTotalLeaders() {
	band := p.leaderShare()
	for pass := range 4 {
		if !slices.ContainsFunc(p.eligible, band.excludes) {
			return
		}

		visitScattered(p.objects, func(o planObject) bool {
			o.countLeaders()
			for i := range o.buckets {
				b := &o.buckets[i]
				from := b.hosts[0]
				improves := func(to *host) bool {
					preservesObject := from.leaders[objectScope] > to.leaders[objectScope]
					return preservesObject && band.improves(from.totalLeaders(), to.totalLeaders())
				}

				mayMove := pass > 0 || b.edited
				isCandidate := mayMove && b.canHandOver() && from.totalLeaders() > band.even
				if isCandidate && !p.handOver(b, clusterScope, improves) {
					return false
				}
			}
			return true
		})
	}
}
