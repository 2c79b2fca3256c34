package raftnet

import (
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

var errNoResponse = errors.New("raftnet: node is not responding")

// reachInterval is how often a message that is waiting for an unreachable node checks whether the
// node is responding again.
const reachInterval = 50 * time.Millisecond

// reachability records each directory that did not respond to the last message, along with the term
// of that message.
//
// hashicorp/raft doubles its backoff after each failed append, up to 10 seconds. During the
// backoff, it does not notice that the node is back, so the node acknowledges nothing. A second
// node failure in that period could leave the cluster unable to write. Heartbeats, however, are
// retried after at most half a heartbeat timeout. To avoid the backoff, appends and snapshots for
// an unreachable node are held until a heartbeat reaches the node.
type reachability struct{ lost sync.Map } // maps a raft.ServerID to the term of the failed message

func (r *reachability) set(id raft.ServerID, term uint64, lost bool) {
	if lost {
		r.lost.Store(id, term)
	} else {
		r.lost.Delete(id)
	}
}

func (r *reachability) isLost(id raft.ServerID, term uint64) bool {
	at, _ := r.lost.Load(id)
	return at == term
}

// awaitReachable waits until a node responds to heartbeats again. It returns an error if the
// message is no longer needed. That is the case if this node is no longer the leader of the given
// term, if outbound messages are blocked, or if the recipient is no longer a member.
func (t *Transport) awaitReachable(id raft.ServerID, term uint64) error {
	ticker := time.NewTicker(reachInterval)
	defer ticker.Stop()

	for {
		s := t.status()
		switch {
		case t.blocked.Load():
			return errBlocked
		case !t.reachability.isLost(id, term):
			return nil
		case s.term != term || s.leader != t.cfg.Mux.cfg.Self.Directory || !t.isMember(id):
			return errNoResponse
		}

		select {
		case <-ticker.C:
		case <-t.ctx.Done():
			return errNoResponse
		}
	}
}

func (t *Transport) isMember(id raft.ServerID) bool {
	return slices.ContainsFunc(t.members(), func(s raft.Server) bool { return s.ID == id })
}
