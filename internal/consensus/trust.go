package consensus

import (
	"fmt"
	"slices"
	"time"

	"github.com/stavedb/stave/internal/consensus/raftnet"
)

// A certificate proves a node ID, but it remains valid after the node is removed. The checks in
// this file limit what a removed node can do with its certificate. They are skipped if TLS is off,
// because a peer can then claim any ID.

// checkDirectory rejects a peer that claims the directory of another member. A directory never
// changes its node ID, so this check is correct even if the configuration is outdated.
func (r *Replica) checkDirectory(p raftnet.Peer) error {
	m, ok := find(r.Members(), func(m Member) bool { return m.Directory == p.Directory })
	if ok && m.ID != p.Node && r.cfg.TLS != nil {
		return fmt.Errorf("directory %s belongs to node %s, not %s", p.Directory, m.ID, p.Node)
	}
	return nil
}

// trusts reports whether a peer is allowed to send Raft messages to this replica, or to report that
// this replica's directory was rolled back.
//
// Trusting only known members would be too strict, because a lagging replica must be able to vote
// for and follow a member that it does not know about yet (Raft dissertation, section 4.1).
// However, this exception is needed only while the replica is not following a known member. Unknown
// peers are therefore trusted only after isolationTimeout without leader contact, which keeps
// non-members out during ordinary elections and restarts.
func (r *Replica) trusts(p raftnet.Peer) bool {
	if r.cfg.TLS == nil {
		return true
	}

	i := r.current.Load()
	if i == nil {
		return false // the peer will retry
	}

	members := i.members()
	if m, ok := find(members, func(m Member) bool { return m.Directory == p.Directory }); ok {
		return m.ID == p.Node
	}
	if _, _, leader := i.view(); len(members) == 0 || leader == p.Directory {
		return true // the log may not yet contain the entry that adds the leader
	}

	since := r.silentSince.Load()
	return since != nil && time.Since(*since) >= r.isolationTimeout()
}

// mayBeFormerMember reports whether a node may have belonged to this cluster in the past. Only an
// initial member knows enough of the cluster's history to rule that out. If TLS is off,
// mayBeFormerMember always returns false.
func (r *Replica) mayBeFormerMember(node string) bool {
	if r.cfg.TLS == nil {
		return false
	}
	id := r.dir.identity()
	if id.Initial[r.cfg.ID] != id.Directory {
		return true
	}
	return slices.ContainsFunc(r.addrs.contacts(), func(m Member) bool { return m.ID == node })
}
