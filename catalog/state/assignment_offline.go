package state

import (
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/balance"
	"github.com/stavedb/stave/catalog/internal/election"
	"github.com/stavedb/stave/catalog/internal/tree"
	"github.com/stavedb/stave/internal/base/plural"
)

// serverPool holds the tablet servers that may get replicas of new buckets. It excludes servers
// that are tagged PermanentOffline.
type serverPool struct {
	// live lists the assignable servers, in the order that balance.Assigner expects.
	live []balance.Candidate
	// full lists the servers that would be assignable if their disks were not full. They are assigned replicas only if
	// there are not enough live servers. An empty replica needs next to no space, and works as soon as there is some.
	full []balance.Candidate
	// isFull is set if no server is assignable. The full servers are then listed as live instead.
	isFull bool
	// racks is the number of racks that the live servers span, or 0 if none of them has a rack.
	racks int
	// offline lists the expired, draining and TemporaryOffline servers, in ID order. They are
	// assigned replicas only if there are not enough live and full servers.
	offline []balance.Candidate
	shared  bool
	// recent lists the offline servers that are expected back.
	recent []balance.Candidate
	// gone lists the other offline servers.
	gone []balance.Candidate
	// dividedAt is the revision of the command that computed recent and gone.
	dividedAt catalog.Revision
	// topology describes the live servers. It is nil until an assignment is repaired.
	topology *balance.Topology
}

func (s *State) serverPool() serverPool {
	p := serverPool{shared: s.sharedStorage()}
	for _, v := range tree.All(&s.servers) {
		switch {
		case balance.IsAssignable(v):
			p.live = append(p.live, balance.NewCandidate(v.ID, v.Rack))
		case balance.IsInService(v):
			p.full = append(p.full, balance.NewCandidate(v.ID, v.Rack))
		case v.Tag != catalog.PermanentOffline:
			p.offline = append(p.offline, balance.NewCandidate(v.ID, v.Rack))
		}
	}

	p.isFull = len(p.live) == 0
	if p.isFull {
		p.live = p.full
		p.full = nil
	}
	p.full, _ = balance.AlternateRacks(p.full)

	if slices.ContainsFunc(p.live, balance.Candidate.HasRack) {
		p.live, p.racks = balance.AlternateRacks(balance.WithAssumedRacks(p.live))
	}
	return p
}

// inService returns the number of servers that can be in the ISR of a new bucket.
func (p *serverPool) inService() int { return len(p.live) + len(p.full) }

// covers reports whether the pool has enough servers for the buckets of a table.
func (p *serverPool) covers(t *catalog.Table) bool {
	n := int(t.Replication)
	return n <= p.inService()+len(p.offline) && p.inService() >= election.MinISR(t, n, p.shared)
}

// shortage returns the error to report when the pool has too few servers for a table.
func (p *serverPool) shortage(t *catalog.Table, registered int) *catalog.Error {
	replication := t.Replication
	live := p.inService()
	available := live + len(p.offline)
	if int(replication) > available {
		return rejectLimit(catalog.ErrInvalidReplicationFactor, uint64(available), uint64(replication),
			"replication factor %d exceeds the %d available tablet servers (%d registered, %d tagged permanent-offline); "+
				"register %d more, or use a lower replication factor", replication, available, registered, registered-available,
			int(replication)-available)
	}

	offline := make([]catalog.ServerID, len(p.offline))
	for i, c := range p.offline {
		offline[i] = c.ID
	}

	need := election.MinISR(t, int(replication), p.shared)
	return rejectLimit(catalog.ErrInvalidReplicationFactor, uint64(live), uint64(need),
		"replication factor %d requires a minimum ISR of %s, but there are %d live of %d registered; "+
			"start %d more (servers %s are expired, draining or tagged temporary-offline), or unregister those that are gone",
		replication, plural.Count(need, "tablet server"), live, registered, need-live, idList(offline))
}

// addOffline appends full and then offline servers to each replica list until the list's length equals the
// replication factor. Each list must already contain all live servers. addOffline returns the
// extended lists and each bucket's ISR, which omits the offline servers. The id argument is the
// table or partition ID.
func (tx *Txn) addOffline(lists [][]catalog.ServerID, replication int, id uint64) (replicas, isr [][]catalog.ServerID) {
	pool := tx.serverPool()
	if pool.dividedAt != tx.rev {
		var recent, gone []balance.Candidate
		for _, c := range pool.offline {
			if tx.state.isGone(c.ID, tx.state.cluster.Lease) {
				gone = append(gone, c)
			} else {
				recent = append(recent, c)
			}
		}
		pool.recent, _ = balance.AlternateRacks(recent)
		pool.gone, _ = balance.AlternateRacks(gone)
		pool.dividedAt = tx.rev
		tx.addWork(readRowWork * int64(len(pool.offline)))
	}

	live := len(pool.live)
	chosen := append(make([]balance.Candidate, 0, replication), pool.live...)
	flat := make([]catalog.ServerID, 0, len(lists)*replication)
	replicas = make([][]catalog.ServerID, len(lists))
	isr = make([][]catalog.ServerID, len(lists))
	for b, list := range lists {
		chosen = balance.ChooseOffline(chosen[:live], pool.full, replication, id+uint64(b))
		inSync := len(chosen)
		chosen = balance.ChooseOffline(chosen, pool.recent, replication, id+uint64(b))
		// A server that has been down for a long time is the last resort, regardless of its rack.
		chosen = balance.ChooseOffline(chosen, pool.gone, replication, id+uint64(b))
		from := len(flat)
		flat = append(flat, list...)
		for _, c := range chosen[live:] {
			flat = append(flat, c.ID)
		}
		replicas[b] = slices.Clip(flat[from:])
		isr[b] = slices.Clip(flat[from : from+inSync])
	}
	return replicas, isr
}
