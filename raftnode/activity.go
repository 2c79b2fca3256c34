package raftnode

import (
	"context"
	"math"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/consensus"
)

const (
	// ActivityInterval is the length of each element of Activity.Intervals.
	ActivityInterval = 10 * time.Second
	// activityKept is the number of intervals that a node retains. Together they cover one hour.
	activityKept = 360
	// maxIssues limits the number of health issues in an encoded Activity.
	maxIssues = 100
)

// Interval counts a node's operations during one ActivityInterval.
type Interval struct {
	// Writes counts applied commands. Reads counts the reads reported to CountReads. Elections
	// counts the terms in which a leader started serving.
	Writes, Reads, Elections uint32
}

// Activity describes a node's operations during the last hour, along with its current disk space
// and health.
type Activity struct {
	// End is the end time of the last interval, or 0 if no interval has completed yet.
	End catalog.Millis
	// Intervals are in chronological order. They cover only the time since the node started.
	Intervals []Interval `limit:"360"` // the limit must equal activityKept
	// DiskFree and DiskSize describe the file system that contains the data directory, in bytes.
	// They are 0 if unknown.
	DiskFree, DiskSize uint64
	Health             []HealthIssue `limit:"100"` // the limit must equal maxIssues
}

// activity stores this node's Activity, except for the Health field.
type activity struct {
	mu  sync.Mutex
	now Activity
}

// totals are the cumulative counters from which intervals are computed.
type totals struct {
	incarnation catalog.Incarnation
	revision    catalog.Revision
	epoch       int64
	reads       uint64
}

// The since method returns the difference between t and earlier totals. An interval that includes a
// restore reports no writes or elections.
func (t totals) since(was totals) Interval {
	out := Interval{Reads: bounded(t.reads - was.reads)}
	if t.incarnation == was.incarnation && t.revision >= was.revision && t.epoch >= was.epoch {
		out.Writes = bounded(uint64(t.revision - was.revision))
		out.Elections = bounded(uint64(t.epoch - was.epoch))
	}
	return out
}

func bounded(n uint64) uint32 { return uint32(min(n, math.MaxUint32)) }

func (n *Node) totals() totals {
	st := n.fsm.State()
	return totals{st.Incarnation(), st.Revision(), int64(st.Cluster().Coordinator), n.reads.Load()}
}

// CountReads adds reads to the node's Activity. Package server calls CountReads for client reads.
// Node.Read does not count reads itself, because an application may call Read millions of times per
// second.
func (n *Node) CountReads(reads int) { n.reads.Add(uint64(reads)) }

// countActivity closes an interval whenever the wall clock reaches a multiple of ActivityInterval,
// so that intervals are aligned across nodes.
func (n *Node) countActivity() {
	was := n.totals()
	n.measureDisk()
	for n.replica.Sleep(untilNext(n.cfg.Clock.Wall())) {
		now := n.totals()
		n.activity.add(catalog.Millis(n.cfg.Clock.Wall().Round(ActivityInterval).UnixMilli()), now.since(was))
		was = now
		n.measureDisk()
	}
}

// untilNext returns the time until the next interval boundary. It skips a boundary that is less
// than half of ActivityInterval away.
func untilNext(now time.Time) time.Duration {
	d := now.Truncate(ActivityInterval).Add(ActivityInterval).Sub(now)
	if d < ActivityInterval/2 {
		d += ActivityInterval
	}
	return d
}

func (a *activity) add(end catalog.Millis, i Interval) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.now.End = end
	kept := a.now.Intervals
	if len(kept) == activityKept {
		kept = kept[1:]
	}
	// Append to a copy, because callers of Activity may still be using the old slice.
	a.now.Intervals = append(kept[:len(kept):len(kept)], i)
}

func (n *Node) measureDisk() {
	free, size := platform.DiskSpace(n.cfg.Dir)
	n.activity.mu.Lock()
	defer n.activity.mu.Unlock()
	n.activity.now.DiskFree = free
	n.activity.now.DiskSize = size
}

// Activity returns the activity of this node.
func (n *Node) Activity() Activity {
	n.activity.mu.Lock()
	out := n.activity.now
	n.activity.mu.Unlock()
	out.Health = n.health()
	return out
}

// QueryActivity returns the Activity of every member that responds within one second, including
// this node.
func (n *Node) QueryActivity(ctx context.Context) map[string]Activity {
	ctx, cancel := context.WithTimeout(ctx, membersTimeout+n.replica.Slack())
	defer cancel()

	out := map[string]Activity{n.cfg.ID: n.Activity()}
	for a := range n.replica.Broadcast(ctx, n.replica.Members(), methodActivity, nil) {
		if a.Err != nil {
			continue
		}
		var theirs Activity
		if codec.Unmarshal(a.Data, &theirs) == nil {
			out[a.Member.ID] = theirs
		}
	}
	return out
}

func (n *Node) serveActivity(context.Context, consensus.Member, []byte) ([]byte, error) {
	a := n.Activity()
	a.Health = a.Health[:min(len(a.Health), maxIssues)]
	return codec.Marshal(&a)
}
