package raftnet

import (
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

var errNoAnswer = errors.New("raftnet: node does not answer")

// reachInterval is how often a message that waits for a node checks whether the node
// answers again.
const reachInterval = 50 * time.Millisecond

// reach has the directories that did not answer the last message, with the term of that
// message. Raft doubles its pause after each failed append, up to 10 s, and does not
// notice during the pause that the node is back. For that time the node acknowledges
// nothing, and if another node fails, the cluster may be unable to write. Heartbeats
// are repeated after half a heartbeat timeout at most. Therefore appends and snapshots
// for a node that did not answer wait until a heartbeat has reached it, and so they
// rarely fail.
type reach struct{ lost sync.Map } // of terms, by raft.ServerID

func (r *reach) set(id raft.ServerID, term uint64, lost bool) {
	if lost {
		r.lost.Store(id, term)
	} else {
		r.lost.Delete(id)
	}
}

func (r *reach) isLost(id raft.ServerID, term uint64) bool {
	at, _ := r.lost.Load(id)
	return at == term
}

// awaitReach waits until a node answers heartbeats again. It returns an error if the
// message is no longer needed: this node no longer leads in the term or may not send
// messages, or the other node is not a member.
func (t *Transport) awaitReach(id raft.ServerID, term uint64) error {
	ticker := time.NewTicker(reachInterval)
	defer ticker.Stop()
	for {
		s := t.status()
		switch {
		case t.blocked.Load():
			return errBlocked
		case !t.reach.isLost(id, term):
			return nil
		case s.term != term || s.leader != t.cfg.Mux.cfg.Self.Directory || !t.isMember(id):
			return errNoAnswer
		}
		select {
		case <-ticker.C:
		case <-t.ctx.Done():
			return errNoAnswer
		}
	}
}

func (t *Transport) isMember(id raft.ServerID) bool {
	return slices.ContainsFunc(t.members(), func(s raft.Server) bool { return s.ID == id })
}
