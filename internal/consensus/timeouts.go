package consensus

import (
	"math/rand/v2"
	"time"

	"github.com/hashicorp/raft"
)

// Config.Timeout suits fast disks and a local network. This file extends it where they are slower.
// Safety does not depend on any timeout.
const (
	// electionSyncs is the number of serial fsyncs in an election: the candidate and then a voter
	// each store the term and the vote, with two fsyncs per write.
	electionSyncs = 8
	// maxSync limits the measured fsync latency, which is outdated if the disk has recovered while
	// idle. The backoff covers slower disks.
	maxSync = 500 * time.Millisecond
	// maxBackoff is how many times the election timeout may double.
	maxBackoff = 7
)

// Slack returns the time to add to the timeout of a request to all members. It is a few round trips
// to the most distant member that responds, and negligible on a local network.
func (r *Replica) Slack() (slack time.Duration) {
	for _, m := range r.Members() {
		slack = max(slack, r.mux.Slack(m.Directory))
	}
	return slack
}

// ElectionTimeout returns how long an election may take if the disks of the other voters are as fast
// as this one.
func (r *Replica) ElectionTimeout() time.Duration {
	if r.current.Load() == nil {
		return r.cfg.Timeout
	}
	return r.cfg.Timeout + r.Slack() + electionSyncs*min(r.stores.SyncLatency().Get(), maxSync)
}

// voteLatency is the candidate's half of what disks and links add to an election, with a margin.
func (r *Replica) voteLatency() time.Duration { return (r.ElectionTimeout() - r.cfg.Timeout) * 5 / 8 }

// timers sets raft's timeouts. Only the goroutine in run uses it.
type timers struct {
	i *instance
	// commit is the last commit index seen, and commitTerm the term at that time. Every later term
	// is an election that has not produced a working leader yet. Thanks to pre-votes, terms do not
	// advance during a partition.
	commit, commitTerm uint64
}

// run adjusts the timeouts, and makes raft notice a silent leader in time. A follower in raft checks
// at random moments, 1 to 2 heartbeat timeouts apart, whether it had contact within the last timeout,
// so it may need three timeouts to notice. run makes it check after 1.5 to 1.75. The time is random,
// so that the followers do not become candidates together.
func (t *timers) run() {
	r, interval := t.i.r, t.i.r.cfg.Timeout/4
	t.commitTerm = t.i.raft.CurrentTerm()
	changed := t.i.observeLeader()
	if voters := Voters(t.i.members()); len(voters) == 1 && voters[0].Directory == r.DirectoryID() {
		t.recheckLeader() // there is no other leader to wait for
	}
	for factor := 1.5 + rand.Float64()/4; ; {
		limit := time.Duration(factor * float64(t.adjust()))
		wait := time.Until(t.i.raft.LastContact().Add(limit))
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
		// If this goroutine wakes late, the process had no CPU time, and messages from the leader may
		// still be unread.
		follower, _, leader := t.i.view()
		if time.Since(due) < interval && follower && leader != "" && time.Since(t.i.raft.LastContact()) >= limit {
			t.recheckLeader()
			factor = 1.5 + rand.Float64()/4
		}
	}
}

// adjust sets both timeouts and returns the heartbeat timeout. The election timeout doubles with each
// failed election, because this replica cannot measure the disks of the others.
func (t *timers) adjust() time.Duration {
	r, base := t.i.r, t.i.r.cfg.Timeout
	commit := t.i.raft.CommitIndex()
	follower, term, leader := t.i.view()
	if commit != t.commit {
		t.commit, t.commitTerm = commit, term
	}
	heartbeat, election := base, max(r.ElectionTimeout(), base<<min(term-t.commitTerm, maxBackoff))
	if term > t.commitTerm { // storing the term may have been the first write to a disk that became slow
		election = max(election, base+min(electionSyncs*r.stores.SyncLatency().Last(), 4*base))
	}
	switch {
	case !follower: // a leader derives its heartbeat interval from the timeout
	case leader != "":
		heartbeat += r.mux.Slack(leader).Truncate(base / 4) // in steps, because each decrease wakes raft
	case term > t.commitTerm: // an election is in progress, which another candidate would disrupt
		heartbeat = election
	}
	t.set(heartbeat, max(heartbeat, election))
	return heartbeat
}

// recheckLeader makes raft check its last contact immediately, as it does whenever its heartbeat
// timeout decreases.
func (t *timers) recheckLeader() {
	c := t.i.raft.ReloadableConfig()
	t.set(c.HeartbeatTimeout+1, c.ElectionTimeout+1)
	t.set(c.HeartbeatTimeout, c.ElectionTimeout)
}

func (t *timers) set(heartbeat, election time.Duration) {
	c := t.i.raft.ReloadableConfig()
	c.HeartbeatTimeout, c.ElectionTimeout = heartbeat, election
	if err := t.i.raft.ReloadConfig(c); err != nil {
		t.i.r.log.Warn("raft rejected its timeouts", "error", err)
	}
}

// observeLeader returns a channel that is ready after raft's leader has changed. Changes that follow
// each other quickly may be reported once.
func (i *instance) observeLeader() <-chan raft.Observation {
	changed := make(chan raft.Observation, 1)
	i.raft.RegisterObserver(raft.NewObserver(changed, false, func(o *raft.Observation) bool {
		_, ok := o.Data.(raft.LeaderObservation)
		return ok
	}))
	return changed
}
