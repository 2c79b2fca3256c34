package consensus

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/stavedb/stave/internal/base/healthcode"
)

// outage tracks how long a node or the leader has been unavailable.
type outage struct {
	since    time.Time // zero while the node or leader is available
	reported bool
	seen     bool // whether the node or leader has ever been available
}

// startFactor multiplies the threshold for reporting an outage. It applies if the node or leader
// has not been seen since this replica was opened, because the nodes of a cluster do not all start
// at the same time.
const startFactor = 5

// update records whether the node or leader is available. The "began" result is true once per
// outage, when the outage has lasted for the threshold duration. The "ended" result is true once
// when a reported outage ends.
func (o *outage) update(available bool, threshold time.Duration) (began, ended bool) {
	if available {
		ended = o.reported
		*o = outage{seen: true}
		return false, ended
	}
	if o.since.IsZero() {
		o.since = time.Now()
	}
	if !o.seen {
		threshold *= startFactor
	}
	if o.reported || time.Since(o.since) < threshold {
		return false, false
	}

	o.reported = true
	return true, false
}

// isolationTimeout returns how long a replica can be without contact with a leader before it is
// considered isolated. It allows for two elections, each of which may take a heartbeat timeout to
// start.
func (r *Replica) isolationTimeout() time.Duration {
	return 3*r.cfg.Timeout + r.ElectionTimeout()
}

// watchLeader logs each leader change once, and records when this replica lost contact with the
// leader. It logs at level Info if the leader is replaced promptly, and at level Error otherwise.
func (r *Replica) watchLeader() {
	var known string
	var missing outage
	for r.Sleep(r.cfg.Timeout / 4) {
		s := r.Status()
		if r.hasLeaderContact(s) {
			r.silentSince.Store(nil)
		} else if r.silentSince.Load() == nil {
			r.silentSince.Store(new(time.Now()))
		}

		began, _ := missing.update(s.Leader != "", r.isolationTimeout())
		switch {
		case began && r.removed.Load() == nil:
			r.log.Error("leader lost", "leader", known, "term", s.Term, "missing_ms", time.Since(missing.since).Milliseconds(),
				"unreachable", r.unreachableNames())
			known = ""
		case s.Leader != "" && s.Leader != known:
			if known != "" {
				r.log.Info("leader lost", "leader", known)
			}
			r.log.Info("leader found", "leader", s.Leader, "term", s.Term)
			known = s.Leader
		}
	}
}

// hasLeaderContact reports whether this replica is the leader or is in contact with the leader. A
// replica with a hung disk is not in contact, even if it knows the leader.
func (r *Replica) hasLeaderContact(s Status) bool {
	if s.Role == "leader" {
		return true
	}
	return s.Leader != "" && time.Since(s.LastContact) < r.isolationTimeout()
}

// Isolated reports why this replica is running but not receiving new entries. There are three
// possible reasons: the replica is no longer a member, it was the leader and lost its quorum, or it
// has had no contact with a leader for several election timeouts. Isolated returns the zero
// Condition if the replica is not isolated.
func (r *Replica) Isolated() Condition {
	if why := r.Removed(); why != "" {
		return Condition{Code: healthcode.Removed, Message: why}
	}

	since := r.silentSince.Load()
	if since == nil || time.Since(*since) < r.isolationTimeout() || r.hasLeaderContact(r.Status()) {
		if r.isDeposed() {
			return Condition{
				Code:    healthcode.NoLeader,
				Message: fmt.Sprintf("node %s stepped down as leader because it cannot reach a quorum", r.cfg.ID),
			}
		}
		return Condition{}
	}

	message := fmt.Sprintf("node %s has had no contact with a leader for %d s", r.cfg.ID,
		int(time.Since(*since).Seconds()))
	if names := r.unreachableNames(); len(names) > 0 {
		message += fmt.Sprintf(" and cannot reach %s (the cluster has %d members)",
			strings.Join(names, ", "), len(r.Members()))
	}
	if from, to := r.Unapplied(); to > 0 {
		message += fmt.Sprintf("; log entries %d to %d are not applied because no leader has confirmed them as committed "+
			"since the node started", from, to)
	}
	message += "; " + healthcode.NoLeaderAction
	return Condition{Code: healthcode.NoLeader, Message: message}
}

// isDeposed reports whether this replica stepped down as leader and still cannot reach a
// quorum. This case is detected without waiting for isolationTimeout. Most clients are connected to
// the old leader, and they should move to another node by the time a new leader is elected.
func (r *Replica) isDeposed() bool {
	i := r.current.Load()
	if i == nil {
		return false
	}
	if _, term, leader := i.view(); leader != "" || term == 0 || term != r.terms.lastTerm() {
		return false
	}

	voters := Voters(i.members())
	reachable := 0
	for _, m := range voters {
		if m.ID == r.cfg.ID || time.Since(r.mux.LastContact(m.Directory)) < r.cfg.Timeout {
			reachable++
		}
	}
	return reachable <= len(voters)/2
}

// Unapplied returns the range of entries that were already in the log at startup but have not been
// applied yet. They remain unapplied until a leader confirms that they are committed. Any of these
// entries may be an acknowledged write. Unapplied returns 0, 0 if there are none.
func (r *Replica) Unapplied() (from, to uint64) {
	s := r.Status()
	if s.Commit > 0 || s.Last <= s.Applied {
		return 0, 0
	}
	return s.Applied + 1, s.Last
}

// Removed returns a message that explains why this replica is no longer a member, or an empty
// string if it is a member.
func (r *Replica) Removed() string {
	if message := r.removed.Load(); message != nil {
		return *message
	}
	return ""
}

// LacksMajority reports whether the only reason this replica has no leader is that it cannot reach
// a quorum.
func (r *Replica) LacksMajority() bool {
	if r.Err() != nil || r.Removed() != "" || r.Leader() != "" || r.terms.has(anyBlocker) {
		return false
	}
	return !r.Peers().HasQuorumWithout(r.unreachableNames())
}

func (r *Replica) unreachableNames() []string { return r.Peers().unresponsive() }

// reachability tracks the outage of each node, by node ID. It is not safe for concurrent use.
type reachability map[string]*outage

// update records whether a node responded. It logs once when the node has been unreachable for
// isolationTimeout, and once when the node responds again.
func (p reachability) update(r *Replica, node, addr string, err error) {
	o := p[node]
	if o == nil {
		o = &outage{}
		p[node] = o
	}
	began, ended := o.update(err == nil, r.isolationTimeout())
	switch {
	case began:
		r.log.Warn("peer unreachable", "peer", node, "address", addr, "error", err)
	case ended:
		r.log.Info("peer reachable again", "peer", node, "address", addr)
	}
}

var errNoStatus = errors.New("no response")

// updateAll calls update for the members in a table. A follower leaves it to its leader to report an outage.
func (p reachability) updateAll(r *Replica, t PeerTable) {
	maps.DeleteFunc(p, func(node string, _ *outage) bool {
		return !slices.ContainsFunc(t.Others, func(peer Peer) bool { return peer.ID == node })
	})

	_, isFollower := r.RemoteLeader()
	for _, peer := range t.Others {
		switch {
		case t.IsResponsive(peer) && peer.Latest() != nil:
			p.update(r, peer.ID, r.Address(peer.Member), nil)
		case !isFollower:
			p.update(r, peer.ID, r.Address(peer.Member), cmp.Or(peer.err, errNoStatus))
		}
	}
}
