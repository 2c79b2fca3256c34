package consensus

import (
	"context"
	"fmt"
	"slices"

	"github.com/stavedb/stave/internal/raftnet"
)

// A cluster can outgrow its initial members. If those lose their directories and restart with
// unchanged settings, none of them knows about the cluster, and they bootstrap a duplicate at the same
// addresses. The only evidence is that the original cluster keeps dialing them.

// bootstrapTimeouts is how many heartbeat timeouts a sole initial member waits to be dialed. A leader
// dials a missing member at least once per timeout, and TCP repeats a lost SYN after a second.
const bootstrapTimeouts = 4

// awaitExistingCluster gives an existing cluster the time to contact this node before it bootstraps
// alone. It returns ErrForgotten if one does.
func (r *Replica) awaitExistingCluster(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(r.ctx, func() { cancel(r.Err()) })()
	if err := Sleep(ctx, bootstrapTimeouts*r.cfg.Timeout); err != nil {
		return err
	}
	r.checkingCaller <- struct{}{} // waits for a check in flight
	<-r.checkingCaller
	return r.Err()
}

// misdirected is called when a node dials this address for another directory. It stops this replica if
// it is, or is about to start, a duplicate of the caller's cluster.
func (r *Replica) misdirected(h raftnet.Hello) {
	if h.Cluster == r.ClusterID() {
		return
	}
	select {
	case r.checkingCaller <- struct{}{}:
	default:
		return // the caller dials again
	}
	if !r.Go(func() {
		defer func() { <-r.checkingCaller }()
		if other, err := r.askIdentity(r.ctx, h.From.Addr); err == nil && r.duplicates(other, h.To) {
			r.retire(r.duplicateReason(other))
		}
	}) {
		<-r.checkingCaller
	}
}

// duplicates reports whether another cluster, which dialed this address for a directory, counts this
// node and all of its fellow voters among its own members.
func (r *Replica) duplicates(other introduction, dialed string) bool {
	if !slices.ContainsFunc(other.Members, func(p raftnet.Peer) bool { return p.Node == r.cfg.ID && p.Directory == dialed }) {
		return false
	}
	if !r.dir.identity().bound() {
		return len(r.cfg.InitialCluster) == 1 && r.cfg.InitialCluster[r.cfg.ID] != "" // otherwise decide queries the other initial members
	}
	// Without a leader the caller may be what is left of a cluster that this one has replaced.
	voters := Voters(r.Members())
	return other.Led && other.Cluster != r.ClusterID() && len(voters) > 0 && !slices.ContainsFunc(voters, func(m Member) bool {
		return m.ID != r.cfg.ID && !slices.ContainsFunc(other.Members, func(p raftnet.Peer) bool { return p.Node == m.ID && p.Addr == r.Address(m) })
	})
}

func (r *Replica) duplicateReason(other introduction) string {
	reason := fmt.Sprintf("node %s is a member of cluster %s (reported by %s at %s) and must not form a second cluster. "+
		"Run 'stave cluster remove %s' on that cluster, delete %s, and start the node with --join instead of --initial-cluster. "+
		"To replace that cluster instead, stop all of its nodes and delete the directory",
		r.cfg.ID, other.Cluster, other.Node, other.Addr, r.cfg.ID, r.cfg.Dir)
	if r.dir.identity().bound() {
		reason += fmt.Sprintf(". Writes accepted here exist only in this directory; save them first with 'stave snapshot save FILE --data-dir %s'", r.cfg.Dir)
	}
	return reason
}
