package client

import (
	"cmp"
	"fmt"
	"log/slog"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// otherCluster identifies a cluster other than the one that the client selected.
type otherCluster struct {
	id          string // of its Raft group
	permanentID string
	incarnation catalog.Incarnation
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
func (p *pool) checkReplaced() {
	p.mu.Lock()
	other := p.replacement()
	own := p.mu.group
	permanentID := p.mu.cluster
	p.mu.Unlock()
	if other == nil {
		return
	}

	if p.cfg.followRestore && other.permanentID == "" {
		return // the restore will show whether it is the same cluster
	}

	attrs := []any{
		slog.String("own", own), slog.String("other", other.id), slog.String("incarnation", other.incarnation.String()),
	}
	isForeign := permanentID != "" && other.permanentID != permanentID
	if isForeign || !p.cfg.followRestore {
		p.cfg.logger.Warn("cluster was replaced by another cluster, closing the client", attrs...)
		p.end(&catalog.RestoredError{Incarnation: other.incarnation, Message: fmt.Sprintf(
			"Raft group %s (incarnation %s) has replaced the cluster's group %s; reconnect if this is expected", other.id,
			other.incarnation, own)})
		return
	}

	p.cfg.logger.Warn("cluster was replaced by another cluster, switching to it", attrs...)
	p.onNewCluster()
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.mu.group != own {
		return
	}

	p.mu.group = other.id
	p.mu.members = nil
	p.mu.membersAt = position{}
	p.mu.leader = hint{}
	for _, q := range p.mu.peers {
		q.failures = 0
		q.notBefore = time.Time{}
		q.err = nil
		q.otherCluster = nil
	}

	p.rebuild()
	p.signal()
}

// forgetFailures discards the recorded connection failures, so that each unreachable address is
// tried again before the cluster is considered replaced. A node that failed before the other
// cluster appeared may be reachable again. The caller must hold mu.
func (p *pool) forgetFailures() {
	for _, q := range p.mu.peers {
		if q.otherCluster == nil {
			q.failures = 0
			q.notBefore = time.Time{}
		}
	}
}

// replacement returns the cluster that has replaced the selected one, or nil. A cluster counts as
// replaced if none of its known addresses is reachable, and a majority of the endpoints belong to
// one other cluster. The caller must hold mu.
func (p *pool) replacement() *otherCluster {
	if p.ctx.Err() != nil || p.mu.group == "" {
		return nil
	}

	given := map[string]bool{}
	for _, e := range p.endpoints {
		if !e.dns {
			given[e.String()] = true
		}
	}

	for a := range p.mu.resolved {
		given[a] = true
	}

	votes := map[string]int{}
	for _, q := range p.mu.peers {
		if q.link != nil || q.failures == 0 {
			return nil
		}
		if q.otherCluster != nil && given[q.addr] {
			votes[q.otherCluster.id]++
		}
	}

	for _, q := range p.mu.peers {
		if q.otherCluster != nil && 2*votes[q.otherCluster.id] > len(given) {
			return q.otherCluster
		}
	}
	return nil
}
