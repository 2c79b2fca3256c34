package consensus

import (
	"cmp"
	"fmt"
	"math"
	"time"
)

// stallTimeouts is the number of election timeouts without progress after which replication is
// reported as stalled: five seconds by default.
const stallTimeouts = 10

// replication tracks the progress of a leader. Only watchTerms uses it.
type replication struct {
	commit    uint64
	committed time.Time            // when the commit index last moved or was at the end of the log
	advanced  time.Time            // committed, or the last progress of a voter that holds the commit index back
	behind    map[string]time.Time // by directory: since when a follower has lacked entries
}

// update measures the progress in a term that raft leads, 0 for none. It returns the health
// conditions, and how long uncommitted entries have made no progress toward a majority.
func (p *replication) update(i *instance, term uint64) (conditions []Condition, stuck time.Duration) {
	now, commit, last := time.Now(), i.raft.CommitIndex(), i.raft.LastIndex()
	if term == 0 || p.committed.IsZero() || commit != p.commit || commit >= last {
		p.commit, p.committed, p.advanced = commit, now, now
	}
	if term == 0 {
		p.behind = nil
		return nil, 0
	}
	limit := stallTimeouts*i.r.cfg.Timeout + i.r.ElectionTimeout()
	if idle := now.Sub(p.committed); idle >= limit {
		conditions = append(conditions, Condition{CommitStalled, fmt.Sprintf(
			"leader %s has committed nothing for %s: entries %d to %d have not reached a majority; check the disks and network of the followers",
			i.r.cfg.ID, idle.Truncate(time.Second), commit+1, last)})
	}
	behind := map[string]time.Time{}
	for _, m := range i.members() {
		f := i.trans.Follower(m.Directory, term)
		if m.ID == i.r.cfg.ID || f.Match >= last {
			continue
		}
		behind[m.Directory] = cmp.Or(p.behind[m.Directory], now)
		if m.Voter && f.Match <= commit && f.Progress.After(p.advanced) {
			p.advanced = f.Progress
		}
		if idle := min(now.Sub(behind[m.Directory]), now.Sub(f.Progress)); idle >= limit {
			conditions = append(conditions, Condition{FollowerStalled, fmt.Sprintf(
				"follower %s lacks entries and has made no progress for %s; check its process, disk and network", m.ID, idle.Truncate(time.Second))})
		}
	}
	p.behind = behind
	return conditions, now.Sub(p.advanced)
}

// Limits of compactionLimit, so that a follower that never catches up cannot fill the leader's disk.
const (
	// retainIdle is how long the follower may make no progress, for example to load the snapshot.
	retainIdle = time.Minute
	// retainFactor limits the log to a multiple of the size at which a snapshot is due.
	retainFactor = 4
)

// compactionLimit returns the last index that a compaction may delete. A follower that is sent a
// snapshot needs the entries after it. If they were deleted during a slow transfer, it would need
// another snapshot, and so on forever.
func (r *Replica) compactionLimit() uint64 {
	limit, i := uint64(math.MaxUint64), r.current.Load()
	if i == nil || i.ledTerm() == 0 || r.stores.Size() > retainFactor*max(cmp.Or(r.cfg.Snapshots.Bytes, logBytes), r.snaps.size()) {
		return limit
	}
	for _, m := range i.members() {
		if f := i.trans.Follower(m.Directory, i.ledTerm()); f.Snapshot > 0 && time.Since(f.Progress) < retainIdle {
			limit = min(limit, max(f.Snapshot, f.Match)-1) // raft reads the entry before an append
		}
	}
	return limit
}
