package balance

import (
	"cmp"
	"math"
	"slices"

	"github.com/stavedb/stave/catalog"
)

// scope is a set of buckets over which loads are counted.
type scope uint8

const (
	objectScope scope = iota // one partition, or one table without partitions
	tableScope
	clusterScope
	scopeCount
)

// load counts the replicas or the preferred leaders of one server in each scope.
type load [scopeCount]int

func (l *load) add(n int) {
	for s := range l {
		l[s] += n
	}
}

// compare orders loads by the given scope, and then by all scopes from the narrowest.
func (l *load) compare(o *load, first scope) int {
	if l[first] != o[first] {
		return cmp.Compare(l[first], o[first])
	}
	return slices.Compare(l[:], o[:])
}

// lower reduces each count to that of o.
func (l *load) lower(o *load) {
	for s := range l {
		l[s] = min(l[s], o[s])
	}
}

// host is a tablet server as the goals see it.
type host struct {
	id       catalog.ServerID
	server   *catalog.Server // nil if the server is not registered
	rack     *rackGroup      // nil if the server is not registered
	eligible bool
	replicas load
	leaders  load
}

func (h *host) isRetired() bool { return h.server == nil || h.server.Tag == catalog.PermanentOffline }

// isAway reports whether a server cannot follow a leader.
func (h *host) isAway() bool { return h.server == nil || !h.server.Live || h.server.ShuttingDown }

// isMovable reports whether the goals apply to a bucket.
func isMovable(b *catalog.BucketState) bool { return b.Leader != catalog.NoServer }

// rackGroup holds the assignable servers of a rack.
type rackGroup struct {
	hosts []*host
	least load // see Topology.least
}

func countInRack(bucket []*host, rack *rackGroup) (n int) {
	for _, h := range bucket {
		if h.rack == rack {
			n++
		}
	}
	return n
}

// Topology holds the servers, racks and loads on which the goals are evaluated.
type Topology struct {
	hosts    map[catalog.ServerID]*host
	eligible []*host
	racks    []*rackGroup // that have an assignable server
	// least is a lower bound of the replicas of the assignable servers. It lets a search skip an even cluster,
	// and the same bound of a rack lets it skip the rack.
	least load
	// examined measures the work of all searches, in comparisons.
	examined int
}

// eligibleRacks returns the rack, known or assumed, of each assignable server. It returns false if none has a rack.
func eligibleRacks(servers []*catalog.Server) (map[catalog.ServerID]string, bool) {
	var eligible []Candidate
	for _, v := range servers {
		if IsAssignable(v) {
			eligible = append(eligible, NewCandidate(v.ID, v.Rack))
		}
	}
	if !slices.ContainsFunc(eligible, Candidate.HasRack) {
		return nil, false
	}

	slices.SortFunc(eligible, func(a, b Candidate) int { return cmp.Compare(a.ID, b.ID) })
	racks := make(map[catalog.ServerID]string, len(eligible))
	for _, c := range WithAssumedRacks(eligible) {
		racks[c.ID] = c.Rack.Value()
	}
	return racks, true
}

// NewTopology returns a topology without any load. The order of the servers breaks ties.
func NewTopology(servers []*catalog.Server) *Topology {
	assumed, usesRacks := eligibleRacks(servers)
	t := &Topology{hosts: make(map[catalog.ServerID]*host, len(servers)), eligible: make([]*host, 0, len(servers))}
	hosts := make([]host, len(servers))
	racks := make(map[string]*rackGroup, len(servers))
	for i, v := range servers {
		name := ""
		if usesRacks {
			name = cmp.Or(v.Rack, assumed[v.ID])
		}
		rack, ok := racks[name]
		if !ok {
			rack = &rackGroup{}
			racks[name] = rack
		}

		h := &hosts[i]
		*h = host{id: v.ID, server: v, rack: rack, eligible: IsAssignable(v)}
		t.hosts[v.ID] = h
		if !h.eligible {
			continue
		}
		if len(rack.hosts) == 0 {
			t.racks = append(t.racks, rack)
		}
		rack.hosts = append(rack.hosts, h)
		t.eligible = append(t.eligible, h)
	}
	return t
}

// clusterTopology returns a topology of all registered servers.
func clusterTopology(c Cluster) *Topology { return NewTopology(slices.Collect(c.Servers())) }

// host returns the host of a server, which need not be registered.
func (t *Topology) host(id catalog.ServerID) *host {
	h, ok := t.hosts[id]
	if !ok {
		h = &host{id: id}
		t.hosts[id] = h
	}
	return h
}

func (t *Topology) appendHosts(bucket []*host, ids []catalog.ServerID) []*host {
	for _, id := range ids {
		bucket = append(bucket, t.host(id))
	}
	return bucket
}

// updateLeast recomputes the lower bounds. It must be called after the loads have changed.
func (t *Topology) updateLeast() {
	t.examined += len(t.eligible)
	t.least = load{math.MaxInt32, math.MaxInt32, math.MaxInt32}
	for _, rack := range t.racks {
		rack.least = rack.hosts[0].replicas
		for _, h := range rack.hosts[1:] {
			rack.least.lower(&h.replicas)
		}
		t.least.lower(&rack.least)
	}
}

// clearScope sets the replicas of all servers in one scope to 0.
func (t *Topology) clearScope(s scope) {
	for _, h := range t.hosts {
		h.replicas[s] = 0
	}
}

func (t *Topology) hasTarget(bucket []*host) bool {
	return slices.ContainsFunc(t.eligible, func(h *host) bool { return !slices.Contains(bucket, h) })
}

// chooseTarget returns the best target for a new replica, or nil. It prefers the racks that have the
// fewest replicas of the bucket, and then the least loaded server. The new replica replaces the one on
// the leaving server, which may be nil.
func (t *Topology) chooseTarget(bucket []*host, leaving *host) *host {
	t.examined += len(t.eligible) * len(bucket)
	var best *host
	fewest := math.MaxInt
	for _, rack := range t.racks {
		n := countInRack(bucket, rack)
		if leaving != nil && leaving.rack == rack {
			n--
		}
		if n > fewest {
			continue
		}

		for _, h := range rack.hosts {
			isBetter := n < fewest || h.replicas.compare(&best.replicas, objectScope) < 0
			if isBetter && !slices.Contains(bucket, h) {
				best = h
				fewest = n
			}
		}
	}
	return best
}

// countBucket adds a bucket to the loads in all scopes if sign is 1, and removes it if sign is -1.
func countBucket(bucket []*host, sign int) {
	bucket[0].leaders.add(sign)
	for _, h := range bucket {
		h.replicas.add(sign)
	}
}

// move changes a bucket's replica list and the loads.
func (t *Topology) move(bucket []*host, m replicaMove) {
	countBucket(bucket, -1)
	bucket[m.slot] = m.to
	countBucket(bucket, 1)
	t.updateLeast()
}

// prefer makes the replica at the given index the preferred leader.
func prefer(bucket []*host, slot int) {
	bucket[0].leaders.add(-1)
	bucket[slot].leaders.add(1)
	bucket[0], bucket[slot] = bucket[slot], bucket[0]
}
