package consensus

import (
	"context"
	"encoding/json"
	"slices"
	"sync"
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

// applyMeter tracks what the state machine is doing.
type applyMeter struct {
	mu    sync.Mutex
	first uint64        // first index of the batch that is being applied, or 0
	since time.Time     // when that batch started
	total time.Duration // of the earlier batches
}

func (m *applyMeter) start(first uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.first = first
	m.since = time.Now()
}

func (m *applyMeter) stop() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.first = 0
	m.total += time.Since(m.since)
}

// workDone is a replica's progress. The field names are JSON keys in the peer protocol.
type workDone struct {
	Last [stages]uint64 // the last index that has finished each stage
	Busy time.Duration  // the total time spent applying
}

func (i *instance) finished() workDone {
	var done workDone
	done.Last[stageSync] = i.Synced(i.raft.LastIndex())
	done.Last[stageApply] = i.raft.AppliedIndex() // includes the entries that are only queued

	m := &i.machine.meter
	m.mu.Lock()
	defer m.mu.Unlock()
	done.Busy = m.total
	if m.first != 0 {
		done.Last[stageApply] = m.first - 1
		done.Busy += time.Since(m.since)
	}
	return done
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
// both maxLeaderLag more than a quorum of other voters, and twice as long, while that quorum was mostly
// idle. Under overload, the whole backlog collects at the slowest node, however small the difference is.
func (i *instance) isOutpaced(s stage) bool {
	r := i.replica
	term := r.terms.term()
	index := i.raft.LastIndex()
	isPending := func() bool { return term != 0 && r.terms.term() == term && i.finished().Last[s] < index }
	staysPending := func() bool { return isPending() && r.Sleep(r.cfg.Timeout/4) && isPending() }

	var before map[string]workDone
	for before == nil {
		if !staysPending() {
			return false
		}
		before = i.findQuorum(func(_ Member, done workDone) bool { return done.Last[s] >= index })
	}

	entry, err := r.stores.Get(index)
	if err != nil {
		return false
	}
	overtaken := time.Now()
	patience := max(maxLeaderLag*r.cfg.Timeout, overtaken.Sub(entry.AppendedAt))
	for time.Since(overtaken) < patience {
		if !staysPending() {
			return false
		}
	}

	idle := i.findQuorum(func(m Member, done workDone) bool {
		earlier, ok := before[m.ID]
		return ok && done.Busy-earlier.Busy < time.Since(overtaken)/2
	})
	return idle != nil
}

// findQuorum returns the progress of a quorum of other voters that match, by ID, or nil.
func (i *instance) findQuorum(match func(Member, workDone) bool) map[string]workDone {
	r := i.replica
	ctx, cancel := context.WithTimeout(r.ctx, r.cfg.Timeout/2+r.Slack())
	defer cancel()

	voters := Voters(i.members())
	found := map[string]workDone{}
	for response := range r.Broadcast(ctx, voters, methodFinished, nil) {
		var done workDone
		if err := json.Unmarshal(response.Data, &done); err != nil || !match(response.Member, done) {
			continue
		}
		found[response.Member.ID] = done
		if len(found) > len(voters)/2 {
			return found
		}
	}
	return nil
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
		if done := i.finished(); slices.Min(done.Last[:]) < index {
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
