package consensus

import (
	"runtime"
	"slices"
	"time"

	"github.com/stavedb/stave/internal/base/latency"
)

// A leader responds to a write only after it has synced and applied the entry itself. If it is slow at
// either, the whole cluster is, although every heartbeat succeeds. A limit on the time of one entry would
// miss a leader that is merely too slow for the load, and would depose one leader after another in a
// cluster that is slow as a whole. The leader therefore resigns if it is the bottleneck: it is
// saturated, while a quorum of other voters keeps up and is mostly idle.
//
// The stages are timed by the clock, so they also look slow if they wait for the process's other goroutines. Such a
// leader has more work than its followers. It stays, because that work would move to its successor.

// probationTimeouts is how long a replica must keep up before it may lead again, as a multiple of Config.Timeout.
const probationTimeouts = 20

// maxTimeSlice is longer than the Go scheduler lets one goroutine run while others wait. A slow stage therefore
// cannot cause a longer wait by itself.
const maxTimeSlice = 25 * time.Millisecond

// measureRunQueue returns how long a runnable goroutine waits for the others.
func measureRunQueue() time.Duration {
	start := time.Now()
	runtime.Gosched()
	return time.Since(start)
}

// hasOtherWork reports whether this replica's process had a long run queue in most samples of a period.
func (t PeerTable) hasOtherWork(period time.Duration) bool {
	samples := t.recentSamples(t.Self, period)
	queued := 0
	for _, s := range samples {
		if s.hadLongRunQueue() {
			queued++
		}
	}
	return queued > len(samples)/2
}

// SharesOverload reports whether this replica has recently had a long run queue, while a member has been slow too.
// Load then delays one node after the other, and says nothing about which of them is better.
func (t PeerTable) SharesOverload(p Peer) bool {
	period := 2 * t.period()
	isLoaded := slices.ContainsFunc(t.recentSamples(t.Self, period), (*Sample).hadLongRunQueue)
	return isLoaded && t.wasSlow(p, period)
}

func (t PeerTable) wasSlow(p Peer, period time.Duration) bool {
	return slices.ContainsFunc(t.recentSamples(p, period), func(s *Sample) bool { return s.Slow })
}

func (s *Sample) hadLongRunQueue() bool { return s.runQueueWait > maxTimeSlice }

// isSaturated reports whether a member's stage was busy for most of a period. Because of batching, a healthy disk is
// busy all the time under load too, so only slow syncs count. More than half is enough, because a stage that limits
// the cluster still pauses while the entries that it has released are replicated.
func (t PeerTable) isSaturated(p Peer, s stage, period time.Duration) bool {
	usage, covered := p.usage(s, period)
	slowSync := t.timeout / 8
	if s == stageSync && usage.Busy < time.Duration(usage.Operations)*slowSync {
		return false
	}
	return usage.Busy > covered/2
}

// hasSaturatedStage reports whether this replica is saturated in any stage.
func (t PeerTable) hasSaturatedStage() bool {
	return t.isSaturated(t.Self, stageSync, t.period()) || t.isSaturated(t.Self, stageApply, t.period())
}

// isBottleneck reports whether this replica is the leader, and holds the cluster up in a stage.
func (t PeerTable) isBottleneck(s stage) bool {
	leader := t.Self.underCurrentLeader()
	own := leader.Latest()
	if own.Leader != leader.Directory {
		return false
	}

	// A long entry, such as a restore, is compared as a whole.
	period := min(max(t.period(), own.Work[s].Latest), t.retention())
	if !t.isSaturated(leader, s, period) || t.hasOtherWork(period) {
		return false
	}

	ownUsage, _ := leader.usage(s, period)
	idleLimit := min(ownUsage.Busy/4, period/6)
	better := 0
	for _, p := range t.OtherVoters() {
		if !t.IsResponsive(p) || len(p.Samples) < 2 {
			continue
		}

		latest := p.Latest()
		usage, _ := p.usage(s, period)
		keepsUp := latest.Work[s].Last >= leader.sampleAt(latest.Sent).Work[s].Last
		isMostlyIdle := usage.Busy < idleLimit
		isFaster := usage.Latest < ownUsage.Latest/2 // it may be idle only because it started on a backlog earlier
		if keepsUp && isMostlyIdle && isFaster {
			better++
		}
	}
	return better >= t.quorum()
}

// probation keeps a replica from leading after it was the bottleneck. The zero value is not on probation.
type probation struct {
	isActive    bool
	saturatedAt time.Time
	hadLeaderAt time.Time
}

// update starts or ends the probation. It ends once the replica has kept up for a while. It also ends if the
// others cannot elect a leader, because a slow leader is better than none.
func (p *probation) update(r *Replica, t PeerTable) {
	if !p.isActive {
		p.startIfBottleneck(r, t)
		return
	}

	if t.hasSaturatedStage() {
		p.saturatedAt = t.Now
	}
	if t.Self.Latest().Leader != "" {
		p.hadLeaderAt = t.Now
	}

	hasKeptUp := t.Now.Sub(p.saturatedAt) >= probationTimeouts*t.timeout
	isNeeded := t.Now.Sub(p.hadLeaderAt) >= r.isolationTimeout()
	if hasKeptUp || isNeeded {
		p.isActive = false
		r.terms.allow(blockerSlow)
	}
}

func (p *probation) startIfBottleneck(r *Replica, t PeerTable) {
	for s := range stages {
		if !t.isBottleneck(s) {
			continue
		}

		*p = probation{isActive: true, saturatedAt: t.Now, hadLeaderAt: t.Now}
		r.terms.forbid(blockerSlow)
		r.log.Warn("leader is much slower than its followers; stepping down", "stage", stageNames[s])
		return
	}
}

// MinServingTimeout replaces a shorter Config.Timeout in the rules that keep a node from serving. Raft extends a short
// timeout for slow disks and links, but these rules cannot, and would exclude a healthy node in another region.
const MinServingTimeout = 500 * time.Millisecond

// IsSlowFollower reports whether this replica delays its own clients, while a quorum of other voters would not. Each
// of their calls waits for several of its syncs, applies or stalls, although its state may never get very old. The
// period is twice that of a leader, so that a single slow operation counts only once it has made the state too old
// anyway.
func (t PeerTable) IsSlowFollower() bool {
	t.timeout = max(t.timeout, MinServingTimeout)
	if t.Self.Latest() == nil || t.hasOtherWork(t.period()) {
		return false
	}

	for s := range stages {
		if t.delaysEntries(s) && t.isSaturated(t.Self, s, 2*t.period()) && t.isQuorumFaster(s, 2*t.period()) {
			return true
		}
	}
	return t.stallsAlone(2 * t.period())
}

// delaysEntries reports whether an entry spends half a timeout in a stage of this replica, be it in its own operation
// or in the queue behind others.
func (t PeerTable) delaysEntries(s stage) bool {
	limit := t.timeout / 2
	recent, _ := t.Self.usage(s, t.period())
	hasLongOperations := meanTime(recent) >= limit

	own := t.Self.Latest()
	ahead := 0
	for _, p := range t.OtherVoters() {
		if p.Latest() != nil && p.sampleAt(own.Sent.Add(-limit)).Work[s].Last > own.Work[s].Last {
			ahead++
		}
	}
	return hasLongOperations || ahead >= t.quorum()
}

// stallsAlone reports whether repeated stalls have separated this replica from a quorum of other voters for half of
// a period. One stall counts for a quarter at most, because a replica that has recovered from it should keep its
// clients. So should one whose gaps may be due to load at any time in the period, be it its own or that of the others.
func (t PeerTable) stallsAlone(period time.Duration) bool {
	if slices.ContainsFunc(t.recentSamples(t.Self, period), (*Sample).hadLongRunQueue) {
		return false
	}

	better := 0
	for _, p := range t.OtherVoters() {
		if p.Latest() == nil || t.wasSlow(p, period) {
			continue
		}

		var stalled time.Duration
		for _, stall := range t.stalls(p, period) {
			stalled += min(stall, period/4)
		}
		if stalled >= period/2 {
			better++
		}
	}
	return better >= t.quorum()
}

// isQuorumFaster reports whether a quorum of other voters has needed less than a quarter of this replica's time in
// a stage. For syncs, the time of each one counts too, because a healthy disk is always busy under load.
func (t PeerTable) isQuorumFaster(s stage, period time.Duration) bool {
	own, _ := t.Self.usage(s, period)
	faster := 0
	for _, p := range t.OtherVoters() {
		if !t.IsResponsive(p) || len(p.Samples) < 2 {
			continue
		}

		usage, _ := p.usage(s, period)
		isMostlyIdle := usage.Busy < own.Busy/4
		hasShortSyncs := s == stageSync && meanTime(usage) < meanTime(own)/4
		if isMostlyIdle || hasShortSyncs {
			faster++
		}
	}
	return faster >= t.quorum()
}

// meanTime returns the time of one operation. One that is still in flight may be the only one.
func meanTime(u latency.Usage) time.Duration { return u.Busy / time.Duration(max(u.Operations, 1)) }
