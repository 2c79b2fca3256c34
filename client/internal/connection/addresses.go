package connection

import (
	"cmp"
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// membersInterval is the longest time between two queries of the member list. A connection may outlast every other
// member that the client knows, and replacing several machines takes longer than this.
const membersInterval = 5 * time.Minute

// addressBook holds the addresses at which the cluster may be reached, and what is known about each.
// Pool.mu protects it.
type addressBook struct {
	endpoints []Endpoint
	// resolved maps each resolved address to its DNS endpoint, for use in certificate verification.
	resolved map[string]string
	// members is the cluster's member list, and membersAt the state that it was read from.
	members   []member
	membersAt position
	leader    member // the last known leader
	peers     []*peer
	// left is the address of the node that has failed last.
	left string
}

// member is a node and the address that it advertises, which may be empty.
type member struct{ node, addr string }

// peer is one address.
type peer struct {
	addr string
	// isGiven is set if the address comes from the client's endpoints, and not only from the cluster.
	isGiven bool
	// id is the node that the latest dial has reached, and is zero if it has reached none.
	id identity
	// err is why the latest dial has produced no link. It is cleared when the client connects.
	err error
	// otherCluster is set if the latest dial has reached a cluster other than the selected one.
	otherCluster *otherCluster
	// failedAt is when the address last failed, or led to a node that did.
	failedAt time.Time
}

// recentFailure returns failedAt, or the zero time once that is forgotten.
func (q *peer) recentFailure() time.Time {
	if time.Since(q.failedAt) > Memory {
		return time.Time{}
	}
	return q.failedAt
}

// position identifies a version of the catalog state. A newer state has a greater position.
type position struct {
	inc catalog.Incarnation
	rev catalog.Revision
}

func (p position) compare(o position) int {
	return cmp.Or(p.inc.Compare(o.inc), cmp.Compare(p.rev, o.rev))
}

func newAddressBook(endpoints []Endpoint) addressBook {
	b := addressBook{endpoints: endpoints}
	b.rebuild()
	return b
}

// rebuild recomputes the list of peers from all address sources. Existing peers keep their state.
func (b *addressBook) rebuild() {
	previous := *b
	b.peers = nil
	add := func(addr string, isGiven bool) {
		if addr == "" || b.find(addr) != nil {
			return
		}
		q := cmp.Or(previous.find(addr), &peer{addr: addr})
		q.isGiven = isGiven
		b.peers = append(b.peers, q)
	}

	for _, e := range b.endpoints {
		if !e.dns {
			add(e.String(), true)
		}
	}
	for _, addr := range slices.Sorted(maps.Keys(b.resolved)) {
		add(addr, true)
	}
	for _, m := range b.members {
		add(m.addr, false)
	}
	add(b.leader.addr, false)
}

// find returns the peer that has an address, or nil.
func (b *addressBook) find(addr string) *peer {
	for _, q := range b.peers {
		if q.addr == addr {
			return q
		}
	}
	return nil
}

// given returns the peers that come from the client's endpoints.
func (b *addressBook) given() []*peer {
	return slices.DeleteFunc(slices.Clone(b.peers), func(q *peer) bool { return !q.isGiven })
}

func (b *addressBook) hasResolved() bool { return len(b.resolved) > 0 }

// hasResponse reports whether a dial has reached a node that has not been ruled out.
func (b *addressBook) hasResponse() bool {
	return slices.ContainsFunc(b.peers, func(q *peer) bool { return q.id != identity{} && q.err == nil })
}

// advertiser returns the ID of the only member that advertises an address. It returns "" if the address may
// be that of a load balancer.
func (b *addressBook) advertiser(addr string) (node string) {
	for _, m := range b.members {
		if m.addr != addr {
			continue
		}
		if node != "" {
			return ""
		}
		node = m.node
	}
	return node
}

// mayBeBalancer reports whether a peer may be a load balancer, and the client's only way into the cluster.
func (b *addressBook) mayBeBalancer(q *peer) bool {
	isOnlyEndpoint := q.isGiven && len(b.given()) == 1
	return isOnlyEndpoint && q.err == nil && b.advertiser(q.addr) == ""
}

// lacksQuorum reports whether too many members are in a set of unavailable nodes for the others to serve.
func (b *addressBook) lacksQuorum(unavailable map[string]bool) bool {
	count := 0
	for _, m := range b.members {
		if unavailable[m.node] {
			count++
		}
	}
	return count > b.minority()
}

// minority returns the largest number of nodes that can fail while the cluster serves, and at least 1.
func (b *addressBook) minority() int {
	nodes := cmp.Or(len(b.members), len(b.peers))
	return max(1, (nodes-1)/2)
}

// recordLeft records that the node at an address has failed.
func (b *addressBook) recordLeft(addr string) {
	b.left = addr
	if q := b.find(addr); q != nil {
		q.failedAt = time.Now()
	}
}

// recordConnected forgets the errors of earlier dials, which say nothing about a later outage.
func (b *addressBook) recordConnected() {
	for _, q := range b.peers {
		q.err = nil
	}
}

// best returns the peer to dial next among the eligible ones, or nil. It prefers addresses that have not
// failed recently, and then the client's own endpoints, because a firewall may hide the others. An endpoint that no
// member advertises may be the only route to its node, so only the latest failure counts against it. Among
// equals, best chooses at random, which spreads a fleet over the nodes.
func (b *addressBook) best(isEligible func(*peer) bool) *peer {
	list := slices.DeleteFunc(slices.Clone(b.peers), func(q *peer) bool { return !isEligible(q) })
	if len(list) == 0 {
		return nil
	}

	rank := func(q *peer) int {
		hasFailed := !q.recentFailure().IsZero()
		mayBeOnlyRoute := q.err == nil && b.advertiser(q.addr) == "" && q.addr != b.left
		switch {
		case hasFailed && !mayBeOnlyRoute && !b.mayBeBalancer(q):
			return 2
		case !q.isGiven:
			return 1
		default:
			return 0
		}
	}

	rand.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
	return slices.MinFunc(list, func(x, y *peer) int {
		return cmp.Or(cmp.Compare(rank(x), rank(y)), x.recentFailure().Compare(y.recentFailure()))
	})
}

// membersOf returns the member list in a node's status.
func membersOf(st *pb.StatusResponse) (list []member) {
	for _, m := range st.GetMembers() {
		list = append(list, member{node: m.GetMember().GetNodeId(), addr: m.GetMember().GetApiAddress()})
	}
	return list
}

// refreshMembers queries the member list on a link. It is not a probe, so a failure has no effect.
func (p *Pool) refreshMembers(l *Link) {
	ctx, cancel := context.WithTimeout(l.Retired, Memory)
	defer cancel()
	st, err := l.queryStatus(ctx)
	if err != nil {
		return
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.current == l {
		p.observeStatus(st)
	}
}

// observeStatus updates the known members and the known leader from the status of a node of the selected
// cluster. The caller must hold mu.
func (p *Pool) observeStatus(st *pb.StatusResponse) {
	book := &p.mu.book
	h := st.GetHeader()
	at := position{wire.IncarnationFromProto(h.GetIncarnation()), catalog.Revision(h.GetRevision())}
	if at.compare(book.membersAt) >= 0 {
		p.mu.cluster = cmp.Or(p.mu.cluster, permanentIDOf(st))
		book.membersAt = at
		book.members = membersOf(st)
		book.rebuild()

		var advertised []string
		for _, m := range book.members {
			if m.addr != "" {
				advertised = append(advertised, m.addr)
			}
		}
		p.names.Track(advertised) // a failover cannot wait for a lookup
	}
	p.observeLeader(h.GetLeader())
}

// observeLeader records the leader. The caller must hold mu.
func (p *Pool) observeLeader(hint *pb.LeaderHint) {
	book := &p.mu.book
	leader := member{node: hint.GetNodeId(), addr: hint.GetAddress()}
	if leader == (member{}) || leader == book.leader {
		return
	}

	if book.leader.node != "" && book.leader.node != leader.node {
		p.mu.mover.postpone()
	}
	book.leader = leader
	book.rebuild()
}

// LearnLeader records the leader that a response names. The hint may be nil.
func (p *Pool) LearnLeader(hint *pb.LeaderHint) {
	if hint == nil {
		return
	}
	p.mu.Lock()
	p.observeLeader(hint)
	p.mu.Unlock()
}
