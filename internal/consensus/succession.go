package consensus

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/stavedb/stave/internal/base/platform"
)

// Apart from Raft's own timeouts, two procedures change the leader, and both choose with bestSuccessor. A leader
// that works hands over (transfer.go). One that has failed is replaced by its followers (this file). Safety does not
// depend on either, because a candidate still needs the votes of a quorum. A false verdict only costs an election.

// bestSuccessor returns the best of the candidates, or nil if there are none. It prefers one that is not slow, then
// the newest log, and then the lowest ID, so that all replicas choose the same one.
func bestSuccessor(candidates []*Sample) *Sample {
	if len(candidates) == 0 {
		return nil
	}
	return slices.MinFunc(candidates, func(a, b *Sample) int {
		switch {
		case !a.Slow && b.Slow:
			return -1
		case a.Slow && !b.Slow:
			return 1
		case a.hasNewerLog(&b.PeerStatus):
			return -1
		case b.hasNewerLog(&a.PeerStatus):
			return 1
		default:
			return cmp.Compare(a.Member.ID, b.Member.ID)
		}
	})
}

// isSlow reports whether this replica would be a poor leader: it is saturated, or it lacks a quorum that has
// responded promptly throughout the last period.
func (t PeerTable) isSlow() bool {
	prompt := 1
	for _, p := range t.OtherVoters() {
		if t.isPrompt(p) {
			prompt++
		}
	}
	return t.hasSaturatedStage() || prompt < t.quorum()
}

func (t PeerTable) isPrompt(p Peer) bool {
	if p.Latest() == nil || len(t.stalls(p, t.period())) > 0 {
		return false
	}

	slowest := t.awaited(p)
	for _, s := range t.recentSamples(p, t.period()) {
		slowest = max(slowest, s.roundTrip())
	}
	return slowest-p.fastestRoundTrip() < t.tolerance()
}

// leaderFault is the reason why a follower wants another leader.
type leaderFault string

const (
	faultNone         leaderFault = ""
	faultResigned     leaderFault = "it has resigned"
	faultExited       leaderFault = "its process has exited"
	faultSilent       leaderFault = "it is silent most of the time"
	faultUnresponsive leaderFault = "it does not respond to requests"
)

// leaderFault judges the leader that this replica follows. A leader behind a slow link is neither silent nor
// unresponsive while its messages to this replica keep making progress.
func (t PeerTable) leaderFault() leaderFault {
	self := t.Self.underCurrentLeader()
	own := self.Latest()
	index := slices.IndexFunc(t.Others, func(p Peer) bool { return p.Directory == own.Leader })
	if index < 0 {
		return faultNone
	}

	leader := t.Others[index]
	latest := leader.Latest()
	earlier := t.Self.sinceOtherLeader().sampleAt(t.Now.Add(-t.period())) // a stalling leader can win new terms
	silence := own.leaderSilence - earlier.leaderSilence
	following := t.Now.Sub(self.Samples[0].Arrived)
	awaited := min(t.awaited(leader), t.Now.Sub(leader.transferredAt), following)

	switch {
	case latest != nil && latest.Term == own.Term && latest.Resigned:
		return faultResigned
	case leader.hasExited:
		return faultExited
	case silence > t.period()/2:
		return faultSilent
	case awaited > t.period()+t.slack:
		return faultUnresponsive
	default:
		return faultNone
	}
}

// chooseReplacement returns the follower that should replace a leader, or nil if a quorum would not vote for any.
// The samples are those of the voters that have responded, including own, but not the leader's.
func chooseReplacement(own *Sample, samples []*Sample, fault leaderFault, quorum int) *Sample {
	followsLeader := func(s *Sample) bool { return s.Term == own.Term && s.Leader == own.Leader }
	var supporters []*Sample
	for _, s := range samples {
		if s.Term > own.Term || s.Campaigning {
			return nil // an election has started
		}

		agrees := followsLeader(s) && (s.LeaderFailed || fault == faultResigned)
		if agrees || s.Leader == "" {
			supporters = append(supporters, s)
		}
	}

	// A follower that does not agree yet is a candidate too. Otherwise, it could campaign a moment after another one.
	var candidates []*Sample
	for _, candidate := range samples {
		votes := 1
		for _, s := range supporters {
			if s != candidate && !s.hasNewerLog(&candidate.PeerStatus) {
				votes++
			}
		}
		if candidate.Eligible && followsLeader(candidate) && votes >= quorum {
			candidates = append(candidates, candidate)
		}
	}
	return bestSuccessor(candidates)
}

// campaign starts an election without a pre-vote (Raft dissertation, section 9.6) if this replica should replace
// its leader. It queries the voters, because the logs in the table may be out of date.
func (i *instance) campaign() {
	r := i.replica
	table := i.assess()
	before := table.Self.Latest()
	if !before.LeaderFailed || !before.Eligible || !table.Self.Voter {
		return
	}

	ctx, cancel := context.WithTimeout(r.ctx, r.cfg.Timeout/4+2*table.distanceToQuorumWithout(before.Leader))
	defer cancel()
	followers := slices.DeleteFunc(Voters(i.otherMembers()), func(m Member) bool { return m.Directory == before.Leader })
	samples := slices.Collect(r.QueryStatus(ctx, followers))

	table = i.assess()
	own := table.Self.Latest()
	fault := table.leaderFault()
	if fault == faultNone || chooseReplacement(own, append(samples, own), fault, table.quorum()) != own {
		return
	}

	r.log.Info("replacing the leader", "leader", r.Leader(), "term", own.Term, "reason", string(fault))
	i.campaignTerm.Store(own.Term)
	i.trans.Campaign(own.Leader, own.Term)
}

// replaceFailedLeaders campaigns whenever the leader is suspected.
func (i *instance) replaceFailedLeaders() {
	r := i.replica
	for {
		select {
		case <-i.leaderSuspected:
			i.campaign()
		case <-i.leaderDisconnected:
			i.replaceExitedLeader()
		case <-r.Done():
			return
		}
	}
}

// handleLostConnection is called whenever a connection to another directory closes.
func (r *Replica) handleLostConnection(directory string) {
	i := r.current.Load()
	if i == nil {
		return
	}
	if _, _, leader := i.view(); leader == directory {
		platform.Notify(i.leaderDisconnected)
	}
}

// replaceExitedLeader does not wait for the next exchange if the leader's process has exited. The other followers
// notice that at slightly different times, so it campaigns repeatedly until then.
func (i *instance) replaceExitedLeader() {
	r := i.replica
	_, term, leader := i.view()
	isReplaced := func() bool {
		_, currentTerm, currentLeader := i.view()
		return currentTerm != term || currentLeader != leader
	}
	if !r.awaitExit(leader, isReplaced) {
		return
	}

	i.peers.recordExit(leader)
	for start := time.Now(); !isReplaced() && time.Since(start) < r.cfg.Timeout/2; {
		i.campaign()
		if !r.Sleep(r.cfg.Timeout / 100) {
			return
		}
	}
}

// refusedWithin is how long to wait, after a connection closes, for the peer's host to start
// refusing new connections. An exiting process closes its connections and its listener at slightly
// different times.
const refusedWithin = 100 * time.Millisecond

// awaitExit reports whether a leader's process has exited. It gives up once isReplaced returns true.
func (r *Replica) awaitExit(leader string, isReplaced func() bool) bool {
	ctx, cancel := context.WithTimeout(r.ctx, refusedWithin)
	defer cancel()

	for !r.mux.Exited(ctx, leader) {
		if isReplaced() {
			return false
		}
		if err := platform.Sleep(ctx, refusedWithin/5); err != nil {
			return false
		}
	}
	return true
}

// measureLeaderSilence adds to i.leaderSilence each gap in which nothing has arrived from the leader, unless two
// heartbeat intervals and a round trip explain it. It counts its own steps, and so omits the time in which this
// process did not run.
func (i *instance) measureLeaderSilence() {
	r := i.replica
	step := r.cfg.Timeout / 10
	shortestGap := 4 * step

	var lastReceived time.Time
	var gap, counted time.Duration
	for wait := step; r.Sleep(wait); {
		leader, isFollower := r.RemoteLeader()
		if !isFollower {
			wait = r.cfg.Timeout / 2
			lastReceived = time.Time{}
			continue
		}
		wait = step

		received := r.mux.LastReceived(leader.Directory)
		if received.After(lastReceived) {
			lastReceived = received
			gap = 0
			counted = 0
			continue
		}

		gap += step
		if gap < shortestGap {
			continue
		}

		distance := i.table().distanceToQuorumWithout(leader.Directory)
		if gap >= shortestGap+distance.Truncate(step) {
			i.leaderSilence.Add(int64(gap - counted))
			counted = gap
		}
	}
}
