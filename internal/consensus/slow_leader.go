package consensus

import (
	"cmp"
	"context"
	"encoding/json"
	"iter"
	"maps"
	"slices"
	"time"

	"github.com/stavedb/stave/internal/base/latency"
)

// A leader responds to a write only after it has synced and applied the entry itself. If it is slow at
// either, the whole cluster is, although every heartbeat succeeds. A limit on the time of one entry would
// miss a leader that is merely too slow for the load, and would depose one leader after another in a
// cluster that is slow as a whole. The leader therefore steps down if it is the bottleneck: it is
// saturated, while a quorum of other voters keeps up and is mostly idle.

// These limits are multiples of Config.Timeout.
const (
	// saturationPeriod is how long a leader must be the bottleneck.
	saturationPeriod = 2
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

// stageWork is a replica's work in one stage. The field names are JSON keys in the peer protocol.
type stageWork struct {
	latency.Usage
	Last uint64 // the last index that has finished the stage
}

type workDone [stages]stageWork

// applied returns the last index that the state machine has finished.
func (i *instance) applied() uint64 {
	queued := i.raft.AppliedIndex()
	if first := i.machine.applying.Load(); first != 0 {
		return first - 1
	}
	return queued
}

func (i *instance) finished() workDone {
	return workDone{
		stageSync:  {Usage: i.replica.stores.AppendUsage(), Last: i.Synced(i.raft.LastIndex())},
		stageApply: {Usage: i.machine.meter.Read(), Last: i.applied()},
	}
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
	for r.ctx.Err() == nil {
		term := r.terms.term()
		appliedEarlier := i.applied()
		if !i.isBottleneck(s, term) {
			continue
		}

		r.terms.forbid(blockerSlow)
		r.log.Warn("leader is much slower than its followers; stepping down", "stage", stageNames[s])
		i.appointSuccessor(term, appliedEarlier)
		i.awaitProbation()
		r.terms.allow(blockerSlow)
	}
}

// isBottleneck observes a stage for a while, and reports whether this replica leads the term and holds the
// cluster up. It sends no message unless the stage is saturated.
func (i *instance) isBottleneck(s stage, term uint64) bool {
	r := i.replica
	start := time.Now()
	own := i.finished()[s]
	staysSaturated := func() bool {
		if !r.Sleep(r.cfg.Timeout/4) || term == 0 || r.terms.term() != term {
			return false
		}
		return r.isSaturated(s, i.finished()[s].Sub(own.Usage), time.Since(start))
	}

	var before map[Member]workDone
	for before == nil {
		if !staysSaturated() {
			return false
		}
		before = i.findQuorum(func(_ Member, done workDone) bool { return done[s].Last > own.Last })
	}

	// A leader may always take twice as long as the others, which matters for a long entry such as a restore.
	overtaken := time.Now()
	patience := max(saturationPeriod*r.cfg.Timeout, overtaken.Sub(start))

	// The first voters to respond may include one that is as slow as this replica, so the others are measured too.
	for m, done := range i.queryProgress(r.cfg.Timeout / 2) {
		if _, ok := before[m]; !ok {
			before[m] = done
		}
	}
	for time.Since(overtaken) < patience {
		if !staysSaturated() {
			return false
		}
	}

	reached := i.finished()[s]
	busyShare := float64(reached.Sub(own.Usage).Busy) / float64(time.Since(start))
	idleLimit := time.Duration(min(busyShare/4, 1.0/6) * float64(time.Since(overtaken)))
	better := i.findQuorum(func(m Member, done workDone) bool {
		earlier, ok := before[m]
		keepsUp := ok && done[s].Last >= reached.Last
		mostlyIdle := done[s].Sub(earlier[s].Usage).Busy < idleLimit
		faster := done[s].Latest < reached.Latest/2 // it may be idle only because it started on a backlog earlier
		return keepsUp && mostlyIdle && faster
	})
	return better != nil
}

// isSaturated reports whether a stage was busy for most of a period. Because of batching, a healthy disk is
// busy all the time under load too, so only slow syncs count. More than half is enough, because a stage that limits
// the cluster still pauses while the entries that it has released are replicated.
func (r *Replica) isSaturated(s stage, usage latency.Usage, period time.Duration) bool {
	slowSync := r.cfg.Timeout / 8
	if s == stageSync && usage.Busy < time.Duration(usage.Operations)*slowSync {
		return false
	}
	return usage.Busy > period/2
}

// queryProgress yields the progress of each other voter that responds within the timeout.
func (i *instance) queryProgress(timeout time.Duration) iter.Seq2[Member, workDone] {
	return func(yield func(Member, workDone) bool) {
		r := i.replica
		ctx, cancel := context.WithTimeout(r.ctx, timeout)
		defer cancel()

		for response := range r.Broadcast(ctx, Voters(i.members()), methodFinished, nil) {
			var done workDone
			if err := json.Unmarshal(response.Data, &done); err != nil {
				continue
			}
			if !yield(response.Member, done) {
				return
			}
		}
	}
}

// findQuorum returns the progress of a quorum of other voters that match, or nil.
func (i *instance) findQuorum(match func(Member, workDone) bool) map[Member]workDone {
	r := i.replica
	quorum := len(Voters(i.members()))/2 + 1
	found := map[Member]workDone{}
	for m, done := range i.queryProgress(r.cfg.Timeout/2 + r.Slack()) {
		if !match(m, done) {
			continue
		}
		found[m] = done
		if len(found) == quorum {
			return found
		}
	}
	return nil
}

// appointSuccessor saves the followers their heartbeat timeout. An ordinary transfer would wait for this
// replica's pending entries. If the attempt fails, the followers time out as usual.
//
// The successor must have applied minApplied. That index must not be recent, because the followers may
// never learn the last commit index of this term.
func (i *instance) appointSuccessor(term, minApplied uint64) {
	r := i.replica
	if !r.Sleep(r.cfg.Timeout / 10) { // for the last appends
		return
	}

	quorum := i.findQuorum(func(_ Member, done workDone) bool { return done[stageApply].Last >= minApplied })
	if quorum == nil {
		return
	}
	successor := slices.MaxFunc(slices.Collect(maps.Keys(quorum)), func(a, b Member) int {
		return cmp.Or(
			cmp.Compare(quorum[a][stageSync].Last, quorum[b][stageSync].Last),
			cmp.Compare(quorum[a][stageApply].Last, quorum[b][stageApply].Last))
	})

	ctx, cancel := context.WithTimeout(r.ctx, r.cfg.Timeout)
	defer cancel()
	req, _ := json.Marshal(term) // a number always encodes
	_, _ = r.Call(ctx, successor, methodTakeOver, req)
}

// serveTakeOver starts an election if the sender is the leader of the given term.
func (r *Replica) serveTakeOver(_ context.Context, from Member, req []byte) ([]byte, error) {
	var term uint64
	if err := json.Unmarshal(req, &term); err != nil {
		return nil, err
	}
	if i := r.current.Load(); i != nil && i.position().Follows {
		i.trans.Campaign(from.Directory, term)
	}
	return nil, nil
}

// awaitProbation returns once this replica has kept up with another leader for a while. It also returns
// if the others cannot elect a leader, because a slow leader is better than none.
func (i *instance) awaitProbation() {
	r := i.replica
	healthySince := time.Now()
	leaderSeen := time.Now()
	for time.Since(healthySince) < probation*r.cfg.Timeout {
		before := i.finished()
		if !r.Sleep(r.cfg.Timeout) {
			return
		}
		for s, work := range i.finished() {
			if r.isSaturated(stage(s), work.Sub(before[s].Usage), r.cfg.Timeout) {
				healthySince = time.Now()
			}
		}

		if r.Leader() != "" {
			leaderSeen = time.Now()
		}
		if time.Since(leaderSeen) >= r.isolationTimeout() {
			return
		}
	}
}
