package consensus

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// outage is the time for which a node or a leader has been missing.
type outage struct {
	since    time.Time // zero: it is not missing
	reported bool
	seen     bool // it was there before
}

// startFactor is how much longer a node or leader may be missing if it has not been seen
// since this replica was opened: the nodes of a cluster do not all start at the same
// moment.
const startFactor = 5

// update records whether the node or leader is there. began is true once per outage, when
// it has lasted for patience. ended is true once, at the end of a reported outage.
func (o *outage) update(there bool, patience time.Duration) (began, ended bool) {
	if there {
		ended = o.reported
		*o = outage{seen: true}
		return false, ended
	}
	if o.since.IsZero() {
		o.since = time.Now()
	}
	if !o.seen {
		patience *= startFactor
	}
	if o.reported || time.Since(o.since) < patience {
		return false, false
	}
	o.reported = true
	return true, false
}

// isolationTimeout is how long a replica may have no contact with a leader before it counts
// as isolated: two elections, each of which may take a heartbeat timeout to begin.
func (r *Replica) isolationTimeout() time.Duration {
	return 3*r.cfg.Timeout + r.ElectionTimeout()
}

// watchLeader logs each change of the leader once, and records since when this replica has
// had no contact with a leader. The log level is Info if the leader is replaced at once,
// otherwise Error.
func (r *Replica) watchLeader() {
	var known string
	var missing outage
	for r.Sleep(r.cfg.Timeout / 4) {
		s := r.Status()
		if r.hasLeaderContact(s) {
			r.silentSince.Store(nil)
		} else if now := time.Now(); r.silentSince.Load() == nil {
			r.silentSince.Store(&now)
		}
		began, _ := missing.update(s.Leader != "", r.isolationTimeout())
		switch {
		case began && r.removed.Load() == nil:
			r.log.Error("leader lost", "leader", known, "term", s.Term, "missing_ms", time.Since(missing.since).Milliseconds(), "unreachable", r.unreachableNames())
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

// hasLeaderContact reports whether this replica leads or has contact with its leader. A replica
// whose disk hangs has no contact, although it may know the leader.
func (r *Replica) hasLeaderContact(s Status) bool {
	return s.Role == "leader" || s.Leader != "" && time.Since(s.LastContact) < r.isolationTimeout()
}

// Isolated returns why this replica receives no new entries although it runs: it is no
// longer a member, has lost its majority as leader, or has had no contact with a leader for
// several election timeouts. The condition is zero if it receives them.
func (r *Replica) Isolated() Condition {
	if why := r.Removed(); why != "" {
		return Condition{"REMOVED", why}
	}
	since := r.silentSince.Load()
	if since == nil || time.Since(*since) < r.isolationTimeout() || r.hasLeaderContact(r.Status()) {
		if r.deposed() {
			return Condition{"NO_LEADER", fmt.Sprintf("node %s stepped down as leader because it cannot reach a majority", r.cfg.ID)}
		}
		return Condition{}
	}
	text := fmt.Sprintf("node %s has heard of no leader for %d s", r.cfg.ID, int(time.Since(*since).Seconds()))
	if names := r.unreachableNames(); len(names) > 0 {
		text += fmt.Sprintf(", and %s of %d members do not answer it", strings.Join(names, ", "), len(r.Members()))
	}
	if from, to := r.Unapplied(); to > 0 {
		text += fmt.Sprintf("; entries %d to %d of its log are not in its state, as no leader has said since its start that they are committed", from, to)
	}
	return Condition{"NO_LEADER", text}
}

// deposed reports whether this replica stepped down as leader and still cannot reach a majority.
// Most clients are connected to it, and must move before the majority has a new leader.
func (r *Replica) deposed() bool {
	i := r.current.Load()
	if i == nil {
		return false
	}
	if _, term, leader := i.view(); leader != "" || term == 0 || term != r.terms.lastTerm() {
		return false
	}
	voters, reachable := Voters(i.members()), 0
	for _, m := range voters {
		if m.ID == r.cfg.ID || time.Since(r.mux.LastContact(m.Directory)) < r.cfg.Timeout {
			reachable++
		}
	}
	return reachable <= len(voters)/2
}

// Unapplied returns the first and last entry that this replica found in its log when it
// started and has not applied, because no leader has reported since then that they are
// committed. Each may have been acknowledged. It returns 0, 0 if there are none.
func (r *Replica) Unapplied() (from, to uint64) {
	s := r.Status()
	if s.Commit > 0 || s.Last <= s.Applied {
		return 0, 0
	}
	return s.Applied + 1, s.Last
}

// Removed returns why this replica is no longer a member; empty if it is one.
func (r *Replica) Removed() string {
	if text := r.removed.Load(); text != nil {
		return *text
	}
	return ""
}

// LacksMajority reports whether this replica has no leader only because too few voters
// answer it.
func (r *Replica) LacksMajority() bool {
	if r.Err() != nil || r.Removed() != "" || r.Leader() != "" || r.terms.has(^fault(0)) {
		return false
	}
	voters, missing := Voters(r.Members()), r.unreachableNames()
	answer := slices.DeleteFunc(slices.Clone(voters), func(m Member) bool { return slices.Contains(missing, m.ID) })
	return len(answer) <= len(voters)/2
}

func (r *Replica) unreachableNames() []string {
	if names := r.unreachable.Load(); names != nil {
		return *names
	}
	return nil
}

// reachability has the outage of each node, by node id. It must be used by one goroutine
// only.
type reachability map[string]*outage

// update records whether a node has answered. It logs once when the node has been silent
// for isolationTimeout, and once when it answers again.
func (p reachability) update(r *Replica, node, addr string, err error) {
	o := p[node]
	if o == nil {
		o = &outage{}
		p[node] = o
	}
	switch began, ended := o.update(err == nil, r.isolationTimeout()); {
	case began:
		r.log.Warn("peer unreachable", "peer", node, "address", addr, "error", err)
	case ended:
		r.log.Info("peer reachable again", "peer", node, "address", addr)
	}
}

func (p reachability) missing(node string) bool { return p[node] != nil && !p[node].since.IsZero() }

// toGreet returns the members to greet now: all members while this replica leads, knows no
// leader, or lacks the address of a member; otherwise the members that did not respond last
// time or were never greeted. Followers have no other reason to connect to each other, and only a
// handshake reveals a directory that was rolled back.
func (p reachability) toGreet(r *Replica, members []Member) []Member {
	leader := r.Leader()
	if leader == "" || leader == r.cfg.ID || slices.ContainsFunc(members, func(m Member) bool { return r.Address(m) == "" }) {
		return members
	}
	return slices.DeleteFunc(slices.Clone(members), func(m Member) bool { return p[m.ID] != nil && !p.missing(m.ID) })
}
