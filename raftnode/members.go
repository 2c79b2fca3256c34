package raftnode

import (
	"context"
	"time"

	"github.com/stavedb/stave/catalog"
)

const (
	announceTimeout  = 5 * time.Second
	announceInterval = 500 * time.Millisecond
)

// announcement returns the command that records this node's addresses and build in
// the state.
func (n *Node) announcement() catalog.AnnounceMember {
	return catalog.AnnounceMember{
		NodeID: n.cfg.ID, DirectoryID: n.replica.DirectoryID(), RaftAddr: n.cfg.AdvertiseRaft, APIAddr: n.cfg.APIAddr, HTTPAddr: n.cfg.HTTPAddr,
		Level: n.cfg.level, Build: ReadBuild().Version,
	}
}

// announced reports whether the state has the node's announcement.
func (n *Node) announced(a catalog.AnnounceMember) bool {
	m, ok := n.fsm.State().Member(a.NodeID)
	return ok && m.DirectoryID == a.DirectoryID && m.RaftAddr == a.RaftAddr && m.APIAddr == a.APIAddr && m.HTTPAddr == a.HTTPAddr &&
		m.Level == a.Level && m.Build == a.Build
}

// keepAnnounced announces the node whenever its record in the state differs, for
// example after its addresses changed or after a restore. It also records the feature
// level of the cluster in the data directory, so that an older build does not open
// the directory.
func (n *Node) keepAnnounced() {
	a := n.announcement()
	for {
		if err := n.replica.RequireBuild(uint32(n.fsm.State().Cluster().Level)); err != nil {
			n.log.Warn("feature level not noted, trying again", "error", err)
		}
		if _, member := n.replica.Member(n.cfg.ID); member && !n.announced(a) {
			ctx, cancel := context.WithTimeout(n.replica.Context(), announceTimeout)
			_, err := n.submitInternal(ctx, a)
			cancel()
			if err != nil {
				n.log.Debug("announcement not taken yet", "error", err)
			}
		}
		if !n.replica.Sleep(announceInterval) {
			return
		}
	}
}
