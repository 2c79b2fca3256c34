package tablet

import (
	"time"

	"github.com/stavedb/stave/catalog"
)

// verdict is this server's judgment of another one as a follower. It applies to all buckets at once, so that each one
// need not find out for itself. The functions in this file are pure.
type verdict uint8

const (
	// reliable followers join an ISR as soon as they have caught up.
	reliable verdict = iota
	// onProbation followers have held up commits repeatedly, and only join an ISR that is below its minimum. One with
	// a slow disk catches up in every pause, and would hold up the next append again.
	onProbation
	// stalled followers store nothing of any bucket, although one waits for them. They leave all ISRs.
	stalled
	// departed followers have expired, are shutting down or have restarted, so the cluster would reject them.
	departed
)

// maxProbationLags limits conduct.probation, as a multiple of Config.MaxLag.
const maxProbationLags = 16

// conduct is what this server has observed of another one as a follower.
type conduct struct {
	// progressTime is when it last restarted, or stored more of any log that this server leads.
	progressTime time.Time
	// isStalled is the result of the last periodic round, unless there has been progress since.
	isStalled bool

	// These fields describe the last time that it held up commits until a bucket gave up on it.
	evicted      catalog.ServerIncarnation
	evictionTime time.Time
	probation    time.Duration
}

// verdictOn judges one incarnation of a follower. The record is the latest one that is known, or nil.
func (c conduct) verdictOn(incarnation catalog.ServerIncarnation, record *catalog.Server, now time.Time) verdict {
	isReplaced := record != nil && record.Incarnation > incarnation
	isDown := record != nil && record.Incarnation == incarnation && !isAlive(record)

	switch {
	case c.isStalled:
		return stalled
	case isReplaced || isDown:
		return departed
	case c.evicted == incarnation && now.Sub(c.evictionTime) < c.probation:
		return onProbation
	}
	return reliable
}

func (c conduct) afterProgress(now time.Time) conduct {
	c.progressTime = now
	c.isStalled = false
	return c
}

// afterRound returns the conduct after a periodic round, in which some bucket may have found the follower overdue.
func (c conduct) afterRound(isOverdue bool, maxLag time.Duration, now time.Time) conduct {
	c.isStalled = isOverdue && now.Sub(c.progressTime) > maxLag
	return c
}

// afterEviction returns the conduct after a bucket has given up on a follower that held up its commits, and whose last
// position was pos. Each repetition makes the probation four times as long.
func (c conduct) afterEviction(pos *Position, maxLag time.Duration, now time.Time) conduct {
	limit := maxProbationLags * maxLag
	age := now.Sub(c.evictionTime)
	isFirst := c.evicted != pos.Follower.Incarnation || age > 2*limit

	switch {
	case isFirst && pos.Offline: // unlike a network fault, a slow disk is likely to last
		c.probation = 4 * maxLag
	case isFirst:
		c.probation = 0
	case age < maxLag: // another bucket in the same incident
		return c
	default:
		c.probation = min(4*max(c.probation, maxLag), limit)
	}

	c.evicted = pos.Follower.Incarnation
	c.evictionTime = now
	return c
}
