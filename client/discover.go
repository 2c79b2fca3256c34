package client

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// If the only node of a cluster restarts with an empty data directory, it bootstraps a new cluster.
// A new client therefore cannot trust the first endpoint that responds. The client queries all
// endpoints in parallel and selects a cluster before it sends any call.

const (
	// discoveryGrace is how long discovery waits for other endpoints after a multi-node cluster has
	// responded.
	discoveryGrace = 100 * time.Millisecond
	// readGrace is how long reads wait for other endpoints if only a one-node cluster has
	// responded. Writes wait until every connection attempt has finished.
	readGrace = 350 * time.Millisecond
)

// errSurplus is the reason for closing a healthy connection that was only needed for discovery.
var errSurplus = errors.New("connection is not needed")

// candidate records an endpoint's response during cluster discovery.
type candidate struct {
	cluster     string
	respondedAt time.Time
	alone       bool  // true if the node is the only member of its cluster
	err         error // why the connection is not used; protected by pool.mu
}

// discover starts connecting to all endpoints. It returns how long the caller should wait before
// calling discover again. The caller must hold mu.
func (p *pool) discover(now time.Time, readOnly bool) time.Duration {
	p.resolve(now)
	next := stagger
	for _, q := range p.mu.peers {
		switch {
		case readOnly && q.isCandidate() && !p.mu.resolving:
			graceLeft := readGrace - now.Sub(q.candidate.respondedAt)
			if graceLeft <= 0 {
				p.finishDiscovery(q.connectingSince)
				return 0
			}
			next = min(next, graceLeft)
		case now.Before(q.notBefore):
			next = min(next, q.notBefore.Sub(now))
		case !q.connecting:
			p.connect(q)
		}
	}
	return next
}

// awaitCluster delays a new connection until a cluster is selected. It returns an error if the
// connection must be closed.
func (p *pool) awaitCluster(q *peer, st *pb.StatusResponse) error {
	c := &candidate{cluster: groupOf(st), respondedAt: time.Now(), alone: len(st.GetMembers()) == 1}
	var grace <-chan time.Time
	if !c.alone {
		grace = time.After(discoveryGrace)
	}

	p.mu.Lock()
	defer p.mu.Unlock()

	q.candidate = c
	expired := false
	for p.mu.group == "" && c.err == nil && p.ctx.Err() == nil {
		if expired || p.hasQueriedAll(q.connectingSince) {
			p.finishDiscovery(q.connectingSince)
			break
		}
		p.connectPending(q.connectingSince)

		changed := p.mu.changed
		p.mu.Unlock()
		select {
		case <-changed:
		case <-grace:
			expired = true
		}
		p.mu.Lock()
	}
	return c.err
}

// isPending reports whether an endpoint has neither responded nor failed since the given time.
func (q *peer) isPending(since time.Time) bool { return q.candidate == nil && q.failedAt.Before(since) }

// hasQueriedAll reports whether every endpoint has either responded or failed since the given time. The
// caller must hold mu.
func (p *pool) hasQueriedAll(since time.Time) bool {
	anyPending := slices.ContainsFunc(p.mu.peers, func(q *peer) bool { return q.isPending(since) })
	return !anyPending && !p.mu.resolving
}

// connectPending connects to the endpoints that have neither responded nor failed since the given time.
// The caller must hold mu.
func (p *pool) connectPending(since time.Time) {
	for _, q := range p.mu.peers {
		if q.isPending(since) && !q.connecting {
			p.connect(q)
		}
	}
}

// finishDiscovery selects a cluster, or rejects all candidates if the choice is ambiguous. The
// caller must hold mu.
func (p *pool) finishDiscovery(since time.Time) {
	defer p.signal()
	var list []*candidate
	var found []string
	for _, q := range p.mu.peers {
		if c := q.candidate; c != nil {
			list = append(list, c)
			found = append(found, q.addr+" is in cluster "+c.cluster)
		}
	}

	p.mu.group = selectCluster(list, len(p.mu.peers))
	if p.mu.group == "" {
		err := fmt.Errorf("endpoints belong to different clusters: %s; specify the endpoints of one cluster",
			strings.Join(found, ", "))
		for _, c := range list {
			c.err = err
		}
		return
	}

	list = slices.DeleteFunc(list, func(c *candidate) bool { return c.cluster != p.mu.group })
	keep := list[rand.IntN(len(list))] // spreads clients over the nodes
	p.mu.provisional = keep.alone
	for _, q := range p.mu.peers {
		q.blocksWrites = keep.alone && q.connecting && q.isPending(since)
	}

	for _, c := range list {
		if c != keep {
			c.err = errSurplus
		}
	}
}

// selectCluster returns the ID of the cluster to use. If the endpoints belong to several clusters,
// it selects the cluster that has a majority of the endpoints, or returns "" if there is none.
// One-node clusters are considered only if there is no larger cluster.
func selectCluster(list []*candidate, endpoints int) string {
	larger := slices.ContainsFunc(list, func(c *candidate) bool { return !c.alone })
	votes := map[string]int{}
	for _, c := range list {
		if !c.alone || !larger {
			votes[c.cluster]++
		}
	}

	for id, n := range votes {
		if len(votes) == 1 || 2*n > endpoints {
			return id
		}
	}
	return ""
}

// retryUnreached keeps querying the endpoints that had not responded when the client selected a
// one-node cluster.
func (p *pool) retryUnreached() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, q := range p.mu.peers {
		if p.mu.provisional && q.err != nil && q.mayConnect(time.Now()) {
			p.connect(q)
		}
	}
}

// checkProvisional closes the client if it turns out to have selected the wrong one-node cluster.
// It is called when the status st shows that peer q belongs to a different cluster. After
// discovery, checkProvisional ignores a status that reports no leader. In that case, q may be a
// leftover node from before the selected cluster was recovered. The caller must hold mu.
func (p *pool) checkProvisional(q *peer, st *pb.StatusResponse) {
	if p.cfg.followRestore && !q.blocksWrites && !slices.ContainsFunc(p.mu.peers, (*peer).isConnected) {
		return // checkReplaced handles the case where the cluster was lost and recovered
	}

	hasLeader := st.GetHeader().GetLeader().GetNodeId() != ""
	foundLargerCluster := p.mu.provisional && len(st.GetMembers()) > 1 && hasLeader
	if q.blocksWrites || foundLargerCluster {
		p.stop(&catalog.RestoredError{
			Incarnation: wire.IncarnationFromProto(st.GetHeader().GetIncarnation()),
			Message: fmt.Sprintf(
				"this client used the one-node cluster %s, but endpoint %s is in cluster %s with %d members: "+
					"check the endpoints and reconnect",
				p.mu.group, q.addr, groupOf(st), len(st.GetMembers())),
		})
	}
}
