package consensus

import (
	"context"
	"encoding/json"
	"slices"
	"time"
)

// A leader responds to a write only after it has synced and applied the entry itself. If it is slow at
// either, the whole cluster is, although every heartbeat succeeds. A fixed limit would depose one leader
// after another in a cluster that is slow or overloaded as a whole. The leader therefore steps down only
// on evidence that a quorum of other voters did the same work much sooner.

// These limits are multiples of Config.Timeout.
const (
	// maxLeaderLag is how long a leader may take for an entry after a quorum has finished it.
	maxLeaderLag = 2
	// probation is how long a replica must keep up before it may lead again.
	probation = 20
)

// stage is a step that every replica performs for every entry.
type stage uint8

// The numbers are part of peer protocol v1.
const (
	stageSync stage = iota
	stageApply
	stages
)

var stageNames = [stages]string{stageSync: "sync", stageApply: "apply"}

// finished returns the last index for which this replica has finished each stage.
func (i *instance) finished() [stages]uint64 {
	out := [stages]uint64{stageSync: i.Synced(i.raft.LastIndex()), stageApply: i.raft.AppliedIndex()}
	// hashicorp/raft counts an entry as applied once it has queued it for the state machine.
	if first := i.machine.applying.Load(); first != 0 {
		out[stageApply] = first - 1
	}
	return out
}

func (r *Replica) serveFinished(context.Context, Member, []byte) ([]byte, error) {
	i := r.current.Load()
	if i == nil {
		return nil, ErrUnavailable
	}
	return json.Marshal(i.finished())
}

// watchOwnSpeed makes this replica step down if it is a slow leader.
func (i *instance) watchOwnSpeed(s stage) {
	r := i.replica
	for r.Sleep(r.cfg.Timeout / 4) {
		if !i.isOutpaced(s) {
			continue
		}
		r.terms.forbid(blockerSlow)
		r.log.Warn("leader is much slower than its followers; stepping down", "stage", stageNames[s])
		i.awaitProbation()
		r.terms.allow(blockerSlow)
	}
}

// isOutpaced follows the leader's latest entry through a stage. It reports whether the leader needed
// both maxLeaderLag more than a quorum of other voters, and twice as long.
func (i *instance) isOutpaced(s stage) bool {
	r := i.replica
	term := r.terms.term()
	index := i.raft.LastIndex()
	isPending := func() bool { return term != 0 && r.terms.term() == term && i.finished()[s] < index }
	start := time.Now()

	var deadline time.Time // zero until a quorum has finished
	for isPending() && r.Sleep(r.cfg.Timeout/4) {
		switch {
		case !isPending():
			return false
		case deadline.IsZero():
			if i.hasQuorumFinished(s, index) {
				deadline = time.Now().Add(max(maxLeaderLag*r.cfg.Timeout, time.Since(start)))
			}
		case !time.Now().Before(deadline):
			return true
		}
	}
	return false
}

// hasQuorumFinished reports whether a quorum without this replica has finished a stage for an entry.
func (i *instance) hasQuorumFinished(s stage, index uint64) bool {
	r := i.replica
	ctx, cancel := context.WithTimeout(r.ctx, r.cfg.Timeout/2+r.Slack())
	defer cancel()

	voters := Voters(i.members())
	count := 0
	for response := range r.Broadcast(ctx, voters, methodFinished, nil) {
		var finished [stages]uint64
		if err := json.Unmarshal(response.Data, &finished); err != nil || finished[s] < index {
			continue
		}
		count++
		if count > len(voters)/2 {
			return true
		}
	}
	return false
}

// awaitProbation returns once this replica has kept up with another leader for a while. It also returns
// if the others cannot elect a leader, because a slow leader is better than none.
func (i *instance) awaitProbation() {
	r := i.replica
	healthySince := time.Now()
	leaderSeen := time.Now()
	for time.Since(healthySince) < probation*r.cfg.Timeout {
		index := i.raft.LastIndex()
		if !r.Sleep(r.cfg.Timeout) {
			return
		}
		if finished := i.finished(); slices.Min(finished[:]) < index {
			healthySince = time.Now()
		}

		if r.Leader() != "" {
			leaderSeen = time.Now()
		}
		if time.Since(leaderSeen) >= r.isolationTimeout() {
			return
		}
	}
}
