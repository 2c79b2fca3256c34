package raftnode

import (
	"context"
	"math"
	"sync"
	"syscall"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/consensus"
	"github.com/stavedb/stave/internal/msgpack"
)

const (
	// ActivityInterval is the length of each Interval of an Activity.
	ActivityInterval = 10 * time.Second
	// activityKept is the number of intervals that a node keeps: one hour.
	activityKept = 360
	// maxIssues bounds the issues of one Activity.
	maxIssues = 100
)

// Interval counts what a node did in ActivityInterval.
type Interval struct {
	// Writes counts applied commands, Reads the reads of CountReads, and Elections the terms in
	// which a leader began to serve.
	Writes, Reads, Elections uint32
}

// Activity is the activity of a node in the last hour, with its current disk space and health.
type Activity struct {
	// End is the end of the last interval; 0 if there is none yet.
	End catalog.Millis
	// Intervals are in order of time. They begin with the start of the node.
	Intervals []Interval
	// DiskFree and DiskSize are in bytes, of the file system with the data directory; 0 if unknown.
	DiskFree, DiskSize uint64
	Health             []HealthIssue
}

// activity holds the Activity of this node, without Health.
type activity struct {
	mu  sync.Mutex
	now Activity
}

// totals are counters from which intervals are computed.
type totals struct {
	incarnation catalog.Incarnation
	revision    catalog.Revision
	epoch       int64
	reads       uint64
}

// since returns the difference to earlier totals. After a restore it has no writes and elections.
func (t totals) since(was totals) Interval {
	out := Interval{Reads: bounded(t.reads - was.reads)}
	if t.incarnation == was.incarnation && t.revision >= was.revision && t.epoch >= was.epoch {
		out.Writes, out.Elections = bounded(uint64(t.revision-was.revision)), bounded(uint64(t.epoch-was.epoch))
	}
	return out
}

func bounded(n uint64) uint32 { return uint32(min(n, math.MaxUint32)) }

func (n *Node) totals() totals {
	st := n.fsm.State()
	return totals{st.Incarnation(), st.Revision(), int64(st.Cluster().Coordinator), n.reads.Load()}
}

// CountReads adds reads to the Activity. Package server calls it for the reads of clients. Read does
// not, because a program may call Read millions of times a second.
func (n *Node) CountReads(reads int) { n.reads.Add(uint64(reads)) }

// countActivity ends an interval at each multiple of ActivityInterval of the wall clock, so that the
// intervals of all nodes have the same bounds.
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

// untilNext returns the length of an interval that begins now, at least half of ActivityInterval.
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
	a.now.Intervals = append(kept[:len(kept):len(kept)], i) // a copy: callers of Activity keep the old slice
}

func (n *Node) measureDisk() {
	var fs syscall.Statfs_t
	if err := syscall.Statfs(n.cfg.Dir, &fs); err != nil {
		fs = syscall.Statfs_t{}
	}
	n.activity.mu.Lock()
	defer n.activity.mu.Unlock()
	n.activity.now.DiskFree, n.activity.now.DiskSize = fs.Bavail*uint64(fs.Bsize), fs.Blocks*uint64(fs.Bsize)
}

// Activity returns the activity of this node.
func (n *Node) Activity() Activity {
	n.activity.mu.Lock()
	out := n.activity.now
	n.activity.mu.Unlock()
	out.Health = n.health()
	return out
}

// AskActivity returns the Activity of each member that answers within a second, this node included.
func (n *Node) AskActivity(ctx context.Context) map[string]Activity {
	ctx, cancel := context.WithTimeout(ctx, membersTimeout+n.replica.Slack())
	defer cancel()
	out := map[string]Activity{n.cfg.ID: n.Activity()}
	for a := range n.replica.Ask(ctx, n.replica.Members(), methodActivity, nil) {
		if a.Err != nil {
			continue
		}
		var theirs Activity
		in := msgpack.NewDecoder(a.Data)
		if activityV1(in, &theirs); in.Finish() == nil {
			out[a.Member.ID] = theirs
		}
	}
	return out
}

func (n *Node) serveActivity(context.Context, consensus.Member, []byte) ([]byte, error) {
	a := n.Activity()
	a.Health = a.Health[:min(len(a.Health), maxIssues)]
	out := msgpack.NewEncoder(nil)
	activityV1(out, &a)
	return out.Bytes(), out.Finish()
}

// activityV1 encodes and decodes an Activity. Frozen: peer protocol v1.
func activityV1(c *msgpack.Codec, a *Activity) {
	c.Record(5)
	msgpack.Int(c, &a.End)
	msgpack.Slice(c, &a.Intervals, activityKept, func(c *msgpack.Codec, i *Interval) {
		c.Record(3)
		c.Uint32(&i.Writes)
		c.Uint32(&i.Reads)
		c.Uint32(&i.Elections)
	})
	c.Uint64(&a.DiskFree)
	c.Uint64(&a.DiskSize)
	msgpack.Slice(c, &a.Health, maxIssues, func(c *msgpack.Codec, h *HealthIssue) {
		c.Record(2)
		c.String(&h.Code)
		c.String(&h.Message)
	})
}
