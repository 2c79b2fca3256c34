package balance

import (
	"slices"

	"github.com/stavedb/stave/catalog"
)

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
		if !f(p.buckets[at]) {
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
	p.visitScattered(func(b *planBucket) bool {
		v := b.hosts[0].server
		if b.lost || v == nil || v.Tag == catalog.NoTag {
			return true
		}
		return p.handOver(b, func(*host) bool { return true })
	})
}

// handOver gives a bucket another preferred leader, if it has an eligible follower that is accepted. It
// chooses the follower that is the preferred leader of the fewest buckets. It returns false if the plan
// has no room for the move.
func (p *planner) handOver(b *planBucket, accept func(*host) bool) bool {
	best := 0
	for slot, h := range b.hosts {
		if slot == 0 || !h.eligible || !accept(h) {
			continue
		}
		if best == 0 || h.totalLeaders() < b.hosts[best].totalLeaders() {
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

// evenLeaders balances preferred leaders by reordering replica lists. It makes several passes,
// because one change can make another possible. The first pass adds no move to the plan.
func (p *planner) evenLeaders() {
	if len(p.eligible) < 2 {
		return
	}

	band := p.leaderShare()
	for pass := range 4 {
		if !slices.ContainsFunc(p.eligible, band.excludes) {
			return
		}

		p.visitScattered(func(b *planBucket) bool {
			if pass == 0 && !b.edited {
				return true
			}

			from := b.hosts[0]
			if b.lost || !from.eligible || from.totalLeaders() <= band.even {
				return true
			}
			return p.handOver(b, func(to *host) bool { return band.improves(from.totalLeaders(), to.totalLeaders()) })
		})
	}
}
