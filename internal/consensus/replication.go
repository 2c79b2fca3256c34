package consensus

import (
	"cmp"
	"fmt"
	"math"
	"time"

	"github.com/stavedb/stave/internal/base/healthcode"
)

// stallTimeouts is the number of election timeouts without progress after which replication is
// reported as stalled. At the default timeout, this is about five seconds.
const stallTimeouts = 10

// replication tracks a leader's replication progress. Only watchTerms uses it.
type replication struct {
	commit      uint64
	committedAt time.Time // when the commit index last advanced or equaled the last index
	// advancedAt is the later of two times: committedAt, and the last
	// time that a voter needed for the next commit made progress.
	advancedAt time.Time
	behind     map[string]time.Time // when each follower fell behind, by directory ID
}

// stalls describes, for the operator, where a leader's replication makes no progress.
type stalls struct {
	commit    string // empty while entries are committed
	followers []Condition
}

// update measures replication progress in the given term, which is 0 if this replica is not the
// leader. It returns the health conditions, and the time since the uncommitted entries last made
// progress toward a quorum.
func (p *replication) update(i *instance, term uint64) (found stalls, stuck time.Duration) {
	now := time.Now()
	commit := i.raft.CommitIndex()
	last := i.raft.LastIndex()
	if term == 0 || p.committedAt.IsZero() || commit != p.commit || commit >= last {
		p.commit = commit
		p.committedAt = now
		p.advancedAt = now
	}
	if term == 0 {
		p.behind = nil
		return stalls{}, 0
	}

	limit := stallTimeouts*i.replica.cfg.Timeout + i.replica.ElectionTimeout()
	if idle := now.Sub(p.committedAt); idle >= limit {
		found.commit = fmt.Sprintf(
			"leader %s has not committed anything for %s: entries %d to %d have not reached a quorum; "+
				"check the followers' disks and network",
			i.replica.cfg.ID, idle.Truncate(time.Second), commit+1, last)
	}

	behind := map[string]time.Time{}
	for _, m := range i.members() {
		f := i.trans.Follower(m.Directory, term)
		if m.ID == i.replica.cfg.ID || f.Match >= last {
			continue
		}

		behind[m.Directory] = cmp.Or(p.behind[m.Directory], now)
		if m.Voter && f.Match <= commit && f.Progress.After(p.advancedAt) {
			p.advancedAt = f.Progress
		}
		if idle := min(now.Sub(behind[m.Directory]), now.Sub(f.Progress)); idle >= limit {
			message := fmt.Sprintf("follower %s is behind and has made no progress for %s; check its process, disk and network",
				m.ID, idle.Truncate(time.Second))
			found.followers = append(found.followers, Condition{Code: healthcode.SlowNode, Message: message, Subject: m.ID})
		}
	}

	p.behind = behind
	return found, now.Sub(p.advancedAt)
}

// These constants limit how long compactionLimit retains entries, so that a follower that never
// catches up cannot fill the leader's disk.
const (
	// retainIdle is how long entries are retained for a follower that makes no progress, for
	// example while it loads a snapshot.
	retainIdle = time.Minute
	// retainFactor limits the log to this multiple of the size that triggers a snapshot.
	retainFactor = 4
)

// compactionLimit returns the highest index that a compaction may delete. A follower that is
// receiving a snapshot needs the entries after that snapshot. If those entries were deleted during
// a slow transfer, the follower would need another snapshot and might never catch up.
func (r *Replica) compactionLimit() uint64 {
	limit := uint64(math.MaxUint64)
	i := r.current.Load()
	if i == nil || i.leaderTerm() == 0 {
		return limit
	}

	snapshotTrigger := max(cmp.Or(r.cfg.Snapshots.Bytes, logBytes.Get()), r.snaps.Size())
	if r.stores.Size() > retainFactor*snapshotTrigger {
		return limit
	}
	for _, m := range i.members() {
		if f := i.trans.Follower(m.Directory, i.leaderTerm()); f.Snapshot > 0 && time.Since(f.Progress) < retainIdle {
			limit = min(limit, max(f.Snapshot, f.Match)-1) // keep one more entry, which the next append reads
		}
	}
	return limit
}
