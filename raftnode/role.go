package raftnode

import (
	"sync/atomic"

	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/protocol/sizing"
)

// role records what this node may do: act as the leader, and serve its state.
type role struct {
	*core

	current  atomic.Pointer[leadership] // may have ended; see currentLeadership
	diverged atomic.Pointer[divergence] // non-nil if this node is quarantined
}

// startLeading makes this node serve as leader.
func (r *role) startLeading(l *leadership) { r.current.Store(l) }

// stopLeading releases the leadership of a term that has ended.
func (r *role) stopLeading() { r.current.Store(nil) }

// isLeading implements Node.Leads.
func (r *role) isLeading() bool { return r.currentLeadership() != nil }

// currentLeadership returns this node's current leadership, or nil if it is not serving as leader.
func (r *role) currentLeadership() *leadership {
	l := r.current.Load()
	if l == nil {
		return nil
	}
	select {
	case <-l.ended:
		return nil
	default:
		return l
	}
}

// requireLeader returns this node's current leadership, or an error if it is not serving as leader.
func (r *role) requireLeader() (*leadership, error) {
	if err := r.replica.Err(); err != nil {
		return nil, err
	}
	l := r.currentLeadership()
	if l == nil {
		return nil, r.notLeader()
	}
	return l, nil
}

// continueAfterRestore switches the leadership to the new incarnation after a restore, so that this
// node remains the leader.
func (r *role) continueAfterRestore(l *leadership, fence state.Fence) {
	next := *l
	next.fence = fence
	next.sizes = &sizing.Sizes{} // the restored state can use the same IDs for other tables and servers
	next.next = make(chan *leadership, 1)
	r.current.CompareAndSwap(l, &next) // no effect if the term has ended
	l.next <- &next
}

// quarantine stops the node from serving reads and from campaigning. If the node is the leader, it first
// transfers leadership. The node still votes and acknowledges entries, because its log is intact.
// It remains quarantined until it is reopened, which rebuilds its state from a snapshot and the log.
func (r *role) quarantine(d *divergence) {
	if r.diverged.CompareAndSwap(nil, d) {
		r.log.Error("state diverged from the majority; node is quarantined", "revision", d.revision, "hash", d.own,
			"majority_hash", d.agreed)
		r.replica.ForbidLeading()
	}
}

// checkReadable returns an error if this node must not serve its state, because it is quarantined
// or no longer a member of the cluster.
func (r *role) checkReadable() error {
	if d := r.diverged.Load(); d != nil {
		return d.err()
	}
	if why := r.replica.Removed(); why != "" {
		return notServing("%s", why)
	}
	return nil
}
