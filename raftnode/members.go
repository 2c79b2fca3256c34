package raftnode

import (
	"cmp"
	"context"
	"time"

	"github.com/stavedb/stave/catalog/state"
)

const (
	announceTimeout  = 5 * time.Second
	announceInterval = 500 * time.Millisecond
)

// HasMember reports whether the given node ID is in the latest Raft configuration known to this
// node.
func (n *Node) HasMember(id string) bool {
	_, ok := n.replica.Member(id)
	return ok
}

// announcement returns the command that records this node's addresses and build in
// the state.
func (n *Node) announcement() state.AnnounceMember {
	a := state.AnnounceMember{
		NodeID: n.cfg.ID, DirectoryID: n.replica.DirectoryID(), RaftAddr: n.cfg.AdvertiseRaft, APIAddr: n.cfg.APIAddr,
		HTTPAddr: n.cfg.HTTPAddr, ZooKeeperAddr: n.cfg.ZooKeeperAddr,
		Level: n.cfg.featureLevel, Build: ReadBuild().Version,
	}
	if m, _ := n.replica.Member(n.cfg.ID); m.Voter {
		a.Quota = uint64(n.cfg.QuotaBytes)
	}
	return a
}

// The announced method reports whether the state already reflects the given announcement.
func (n *Node) announced(a state.AnnounceMember) bool {
	m, ok := n.fsm.State().Member(a.NodeID)
	return ok && m.DirectoryID == a.DirectoryID && m.RaftAddr == a.RaftAddr && m.APIAddr == a.APIAddr &&
		m.HTTPAddr == a.HTTPAddr && m.ZooKeeperAddr == a.ZooKeeperAddr &&
		m.Level == a.Level && m.Build == a.Build && m.Quota == a.Quota
}

// keepAnnounced announces the node whenever its member record is out of date, for example after an
// address change or a restore. It also records the cluster's feature level in the data directory,
// so that an older build cannot open the directory. In addition, it logs a warning if the node has
// too little memory for the quota.
func (n *Node) keepAnnounced() {
	for warned := int64(0); ; {
		a := n.announcement()
		if quota := cmp.Or(n.fsm.State().Quota(), n.cfg.QuotaBytes); quota != warned && n.tooSmallFor(quota) {
			warned = quota
			n.log.Warn("not enough memory for the quota", "memory_bytes", n.cfg.MemoryBytes, "quota_bytes", quota,
				"supported_quota_bytes", QuotaFor(n.cfg.MemoryBytes))
		}
		if err := n.replica.RequireBuild(uint32(n.fsm.State().Cluster().Level)); err != nil {
			n.log.Warn("failed to record feature level; retrying", "error", err)
		}

		if _, member := n.replica.Member(n.cfg.ID); member && !n.announced(a) {
			ctx, cancel := context.WithTimeout(n.replica.Context(), announceTimeout)
			_, err := n.submitInternal(ctx, a)
			cancel()
			if err != nil {
				n.log.Debug("failed to announce member; retrying", "error", err)
			}
		}
		if !n.replica.Sleep(announceInterval) {
			return
		}
	}
}
