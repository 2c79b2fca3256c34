package connection

import (
	"cmp"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/backoff"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// If the only node of a cluster restarts with an empty data directory, it bootstraps a new cluster.
// A new client therefore cannot trust the first endpoint that responds. It dials one endpoint after
// another until a majority of them is known to be in one cluster, which usually takes one dial.

// discover is a round of a client that has not selected a cluster yet.
func (p *Pool) discover() {
	var found []*Link
	dialed := map[string]bool{}
	for {
		addr := p.nextEndpoint(dialed, found)
		if addr == "" {
			break
		}

		dialed[addr] = true
		if l, err := p.dialPatiently(addr); err == nil {
			found = append(found, l)
		}
	}

	kept := p.finishDiscovery(found)
	for _, l := range found {
		if l == kept {
			continue
		}
		if kept != nil {
			_ = p.checkCluster(l) // reports the endpoints of other clusters
		}
		l.close()
	}
}

// nextEndpoint returns the address that discovery dials next, or "" if it is complete.
func (p *Pool) nextEndpoint(dialed map[string]bool, found []*Link) string {
	p.mu.Lock()
	defer p.mu.Unlock()

	for p.ctx.Err() == nil && clusterWithMajority(found, p.mu.book.peers) == "" {
		if q := p.mu.book.best(func(q *peer) bool { return !dialed[q.addr] }); q != nil {
			return q.addr
		}
		if !p.mu.resolving || slices.ContainsFunc(found, isReplicated) {
			return ""
		}
		p.awaitChange()
	}
	return ""
}

// isReplicated reports whether a link's node is not the only member of its cluster.
func isReplicated(l *Link) bool { return len(l.hello.GetMembers()) != 1 }

// clusterWithMajority returns the ID of a replicated cluster that has a majority of the endpoints, or "". A node that
// has a leader speaks for the members that it lists, unless they have responded themselves.
func clusterWithMajority(found []*Link, endpoints []*peer) string {
	clusterAt := map[string]string{}
	for _, l := range found {
		if hasLeader(l.hello) {
			for _, m := range membersOf(l.hello) {
				clusterAt[m.addr] = l.id.group
			}
		}
	}
	for _, l := range found {
		clusterAt[l.Addr] = l.id.group
	}

	votes := map[string]int{}
	for _, q := range endpoints {
		votes[clusterAt[q.addr]]++
	}
	for _, l := range found {
		if isReplicated(l) && 2*votes[l.id.group] > len(endpoints) {
			return l.id.group
		}
	}
	return ""
}

// selectCluster returns the ID of the cluster to use once all endpoints have had their turn. Without a majority,
// that is the only cluster that has responded, or "" if there are several. One-node clusters are considered only
// if there is no larger one.
func selectCluster(found []*Link, endpoints []*peer) string {
	if id := clusterWithMajority(found, endpoints); id != "" {
		return id
	}

	hasReplicated := slices.ContainsFunc(found, isReplicated)
	votes := map[string]int{}
	for _, l := range found {
		if isReplicated(l) || !hasReplicated {
			votes[l.id.group]++
		}
	}

	for id, n := range votes {
		if len(votes) == 1 || 2*n > len(endpoints) {
			return id
		}
	}
	return ""
}

// finishDiscovery selects a cluster, and adopts and returns one of its links. It returns nil if no endpoint has
// responded, or if the choice is ambiguous.
func (p *Pool) finishDiscovery(found []*Link) *Link {
	p.mu.Lock()
	defer p.mu.Unlock()

	book := &p.mu.book
	group := selectCluster(found, book.peers)
	if group == "" {
		book.rejectAmbiguous()
		return nil
	}

	l := found[slices.IndexFunc(found, func(l *Link) bool { return l.id.group == group })]
	p.mu.group = group
	p.observeStatus(l.hello)
	p.adopt(l)
	if !isReplicated(l) {
		p.goLocked(p.queryUnreached)
	}
	return l
}

// rejectAmbiguous records an error for each endpoint that has responded.
func (b *addressBook) rejectAmbiguous() {
	var responded []*peer
	var list []string
	for _, q := range b.peers {
		if q.id.group != "" {
			responded = append(responded, q)
			list = append(list, q.addr+" is in cluster "+q.id.group)
		}
	}

	for _, q := range responded {
		q.err = fmt.Errorf("endpoints belong to different clusters: %s; specify the endpoints of one cluster",
			strings.Join(list, ", "))
	}
}

// isProvisional reports whether the selected cluster has only one known node. The caller must hold mu.
func (p *Pool) isProvisional() bool { return len(p.mu.book.members) == 1 }

// queryUnreached keeps dialing the endpoints that are not known to be in the selected cluster, for as long as
// that is a one-node cluster.
func (p *Pool) queryUnreached() {
	for {
		p.mu.Lock()
		q := p.mu.book.best(func(q *peer) bool { return p.isProvisional() && q.isGiven && q.id.group != p.mu.group })
		p.mu.Unlock()
		if q == nil {
			return
		}
		if err := platform.Sleep(p.ctx, backoff.Jitter(MaxSilence)); err != nil {
			return
		}

		if l := p.dialOptionally(p.ctx, q.addr, p.isProvisional); l != nil {
			l.close()
			<-p.dialing
		}
	}
}

// checkProvisional closes the client if l, which leads to a different cluster, shows that the client has selected
// the wrong one-node cluster. A node without a leader shows nothing, because it may be left over from before the
// selected cluster was recovered.
func (p *Pool) checkProvisional(l *Link) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.cfg.FollowRestore && p.mu.current == nil {
		return // checkReplaced handles the case where the cluster was lost and recovered
	}
	if !p.isProvisional() || !isReplicated(l) || !hasLeader(l.hello) {
		return
	}

	p.stop(&catalog.RestoredError{
		Incarnation: otherClusterOf(l.hello).incarnation,
		Message: fmt.Sprintf(
			"this client used the one-node cluster %s, but endpoint %s is in cluster %s with %d members: "+
				"check the endpoints and reconnect",
			p.mu.group, l.Addr, l.id.group, len(l.hello.GetMembers())),
	})
	p.signal()
}

// otherCluster identifies a cluster other than the one that the client selected.
type otherCluster struct {
	id          string // of its Raft group
	permanentID string
	incarnation catalog.Incarnation
}

func otherClusterOf(st *pb.StatusResponse) *otherCluster {
	return &otherCluster{
		id:          groupOf(st),
		permanentID: permanentIDOf(st),
		incarnation: wire.IncarnationFromProto(st.GetHeader().GetIncarnation()),
	}
}

// groupOf returns the ID of the Raft group of the node that sent st.
func groupOf(st *pb.StatusResponse) string {
	return cmp.Or(st.GetCluster().GetGroupId(), st.GetCluster().GetClusterId())
}

// permanentIDOf returns the cluster ID in st, or "" if it is unknown or a restore may still change it.
func permanentIDOf(st *pb.StatusResponse) string {
	if st.GetCluster().GetAwaitsRestore() {
		return ""
	}
	return st.GetCluster().GetClusterId()
}

// checkReplaced checks whether another cluster has taken over the client's endpoints. If so, it
// closes the client, because retries would never succeed. If WithFollowRestore is set, it switches
// to the other cluster instead, provided that it was restored from the client's cluster.
func (p *Pool) checkReplaced() {
	p.mu.Lock()
	for p.mu.resolving && p.replacement() != nil { // the cluster may have moved, and left its addresses to another
		p.awaitChange()
	}
	other := p.replacement()
	own := p.mu.group
	permanentID := p.mu.cluster
	p.mu.Unlock()
	if other == nil {
		return
	}

	if p.cfg.FollowRestore && other.permanentID == "" {
		return // the restore will show whether it is the same cluster
	}

	attrs := []any{
		slog.String("own", own), slog.String("other", other.id), slog.String("incarnation", other.incarnation.String()),
	}
	isForeign := permanentID != "" && other.permanentID != permanentID
	if isForeign || !p.cfg.FollowRestore {
		p.cfg.Logger.Warn("cluster was replaced by another cluster, closing the client", attrs...)
		p.End(&catalog.RestoredError{Incarnation: other.incarnation, Message: fmt.Sprintf(
			"Raft group %s (incarnation %s) has replaced the cluster's group %s; reconnect if this is expected", other.id,
			other.incarnation, own)})
		return
	}

	p.cfg.Logger.Warn("cluster was replaced by another cluster, switching to it", attrs...)
	p.hooks.OnNewCluster()
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.mu.group != own {
		return
	}

	p.mu.group = other.id
	book := &p.mu.book
	book.members = nil
	book.membersAt = position{}
	book.leader = member{}
	book.peers = nil
	book.rebuild()
}

// replacement returns the cluster that has replaced the selected one, or nil. A cluster counts as
// replaced if the latest dial to each of its known addresses has failed, and a majority of the endpoints
// belong to one other cluster. The caller must hold mu.
func (p *Pool) replacement() *otherCluster {
	book := &p.mu.book
	mayBeReachable := slices.ContainsFunc(book.peers, func(q *peer) bool { return q.err == nil })
	if p.ctx.Err() != nil || p.mu.current != nil || mayBeReachable {
		return nil
	}

	given := book.given()
	votes := map[string]int{}
	for _, q := range given {
		if q.otherCluster == nil {
			continue
		}
		votes[q.otherCluster.id]++
		if 2*votes[q.otherCluster.id] > len(given) {
			return q.otherCluster
		}
	}
	return nil
}
