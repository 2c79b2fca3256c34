package consensus

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// Config.Timeout assumes fast disks and a local network. The code in this file extends the timeout
// if the disks or the network are slower. Safety does not depend on any timeout.
const (
	// electionSyncs is the number of sequential fsyncs in an election. The candidate stores the
	// term and the vote, and then a voter does the same. Each of these four writes takes two
	// fsyncs.
	electionSyncs = 8
	// maxSync caps the measured fsync latency, because the measurement is outdated if the disk
	// recovered while it was idle. The election backoff handles disks that are slower than the cap.
	maxSync = 500 * time.Millisecond
	// maxBackoff is how many times the election timeout may double.
	maxBackoff = 7
)

// maxDistanceSlack is the slack of a round trip that is a little over the longest on Earth.
const maxDistanceSlack = 4 * 320 * time.Millisecond

// Slack returns the time to add to the timeout of a broadcast. It is a few round trips to the most
// distant reachable member, which is negligible on a local network. Beyond what distance can explain, only the
// members that a quorum needs count, so that one congested node cannot slow down the others.
func (r *Replica) Slack() time.Duration {
	var slowest, mostDistant time.Duration
	members := r.Members()
	for _, m := range members {
		slack := r.mux.Slack(m.Directory)
		slowest = max(slowest, slack)
		if slack <= maxDistanceSlack {
			mostDistant = max(mostDistant, slack)
		}
	}
	if slowest <= maxDistanceSlack {
		return slowest
	}

	voters := Voters(members)
	var reachable []time.Duration
	for _, m := range voters {
		if slack := r.mux.Slack(m.Directory); slack > 0 || m.ID == r.cfg.ID {
			reachable = append(reachable, slack)
		}
	}
	if len(reachable) <= len(voters)/2 {
		return slowest
	}
	slices.Sort(reachable)
	return max(reachable[len(voters)/2], mostDistant)
}

// SyncLatency returns the recent duration of a log sync, or 0 if Raft is not running.
func (r *Replica) SyncLatency() time.Duration {
	if r.current.Load() == nil {
		return 0
	}
	return r.stores.SyncLatency().Get()
}

// ApplyTime returns the total time for which the state machine has been applying entries since Raft was started, or 0
// if Raft is not running.
func (r *Replica) ApplyTime() time.Duration {
	i := r.current.Load()
	if i == nil {
		return 0
	}
	return i.machine.meter.Read().Busy
}

// ElectionTimeout returns how long an election may take, assuming that the other voters' disks are
// as fast as this replica's.
func (r *Replica) ElectionTimeout() time.Duration {
	if r.current.Load() == nil {
		return r.cfg.Timeout
	}
	return r.cfg.Timeout + r.Slack() + electionSyncs*min(r.stores.SyncLatency().Get(), maxSync)
}

// voteLatency estimates the disk and network delay on the candidate's side of an election. The
// estimate is half of the total delay, plus a margin.
func (r *Replica) voteLatency() time.Duration { return (r.ElectionTimeout() - r.cfg.Timeout) * 5 / 8 }

// timers manages the hashicorp/raft timeouts. It is used only by the goroutine that calls
// timers.run.
type timers struct {
	instance *instance
	// overdue is true if loading the snapshot took longer than a timeout. The replica
	// then requests votes without waiting again. If there is a leader, the pre-vote fails.
	overdue bool
	// commit is the last observed commit index, and commitTerm is the term in which it was
	// observed. Each later term represents an election that has not yet produced a working leader.
	// Because of pre-vote (Raft dissertation, section 9.6), terms do not advance during a
	// partition.
	commit, commitTerm uint64
}

// run adjusts the timeouts and makes hashicorp/raft detect a silent leader sooner. A follower
// normally checks for leader contact at random intervals of 1 to 2 heartbeat timeouts, so detection
// can take three timeouts. This method forces a check after 1.5 to 1.75 timeouts. The jitter keeps
// followers from becoming candidates at the same time.
func (t *timers) run() {
	r := t.instance.replica
	interval := r.cfg.Timeout / 4
	t.commitTerm = t.instance.raft.CurrentTerm()
	changed := t.instance.observeLeader()
	voters := Voters(t.instance.members())
	soleVoter := len(voters) == 1 && voters[0].Directory == r.DirectoryID()
	if t.overdue || soleVoter {
		t.recheckLeader() // a sole voter has no other leader to wait for
	}

	for factor := 1.5 + rand.Float64()/4; ; {
		heartbeat := t.adjust()
		limit := time.Duration(factor * float64(heartbeat))
		wait := time.Until(t.instance.raft.LastContact().Add(limit))
		if wait <= 0 || wait > interval {
			wait = interval
		}

		due := time.Now().Add(wait)
		select {
		case <-r.Done():
			return
		case <-changed:
			continue
		case <-time.After(wait):
		}

		// If this goroutine wakes late, the process was starved of CPU, and messages from the
		// leader may still be unread.
		follower, _, leader := t.instance.view()
		wokeOnTime := time.Since(due) < interval
		leaderSilent := follower && leader != "" && time.Since(t.instance.raft.LastContact()) >= limit
		if wokeOnTime && leaderSilent {
			t.recheckLeader()
			factor = 1.5 + rand.Float64()/4
		}
	}
}

// adjust sets the heartbeat and election timeouts, and returns the heartbeat timeout. The election
// timeout doubles with each failed election, because the other voters' disks may be slow and this
// replica cannot measure them.
func (t *timers) adjust() time.Duration {
	r := t.instance.replica
	base := r.cfg.Timeout
	commit := t.instance.raft.CommitIndex()
	follower, term, leader := t.instance.view()
	if commit != t.commit {
		t.commit = commit
		t.commitTerm = term
	}

	failedElections := term - t.commitTerm
	election := max(r.ElectionTimeout(), base<<min(failedElections, maxBackoff))
	// The disk may have only just become slow. In that case, the write of the new term is the only
	// slow sample so far, so use the latest sample.
	if term > t.commitTerm {
		election = max(election, base+min(electionSyncs*r.stores.SyncLatency().Last(), 4*base))
	}

	// A leader derives its heartbeat interval from this timeout, so only a follower extends it.
	heartbeat := base
	switch {
	case follower && leader != "":
		heartbeat += r.mux.Slack(leader).Truncate(base / 4) // rounded, because each decrease wakes hashicorp/raft
	case follower && term > t.commitTerm: // an election is in progress, which another candidate would disrupt
		heartbeat = election
	}

	t.set(heartbeat, max(heartbeat, election))
	return heartbeat
}

// recheckLeader makes hashicorp/raft check its last leader contact immediately. It relies on the
// library running that check whenever the heartbeat timeout decreases.
func (t *timers) recheckLeader() {
	c := t.instance.raft.ReloadableConfig()
	t.set(c.HeartbeatTimeout+1, c.ElectionTimeout+1)
	t.set(c.HeartbeatTimeout, c.ElectionTimeout)
}

func (t *timers) set(heartbeat, election time.Duration) {
	c := t.instance.raft.ReloadableConfig()
	c.HeartbeatTimeout = heartbeat
	c.ElectionTimeout = election
	if err := t.instance.raft.ReloadConfig(c); err != nil {
		t.instance.replica.log.Warn("failed to update the Raft timeouts", "error", err)
	}
}

// observeLeader returns a channel that receives a value when the Raft leader changes. Changes in
// quick succession may be coalesced.
func (i *instance) observeLeader() <-chan raft.Observation {
	changed := make(chan raft.Observation, 1)
	i.raft.RegisterObserver(raft.NewObserver(changed, false, func(o *raft.Observation) bool {
		_, ok := o.Data.(raft.LeaderObservation)
		return ok
	}))
	return changed
}
