package rowcheck

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"strconv"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
)

// reshardCounts lists the bucket counts that the hot rows get in turn. They go up and down, and are mostly not
// multiples of each other. A source with one bucket comes early, because only there can a copy misplace rows unnoticed.
var reshardCounts = []int32{1, 5, 3, 6, 2, 4}

const (
	// firstQuietPhase lets the load write and delete rows, and the server trim them.
	firstQuietPhase = 2 * time.Second
	// minQuietPhase lets a bucket see the failure of each of three hosts, so that a leader loses and regains it. The
	// phases grow in a long run, for slower bugs.
	minQuietPhase = 30 * time.Second
)

// never is the end of a reshard that is not known to be committed.
const never = time.Duration(math.MaxInt64)

// Reshard is a reshard that the cluster has or may have accepted.
type Reshard struct {
	// Interval contains the commit, if there is one.
	Interval
	// Partition is empty if the table has no partitions.
	Partition string `json:",omitzero"`
	From, To  int32
	// Setback is the last reason for which it was delayed.
	Setback string `json:",omitzero"`
	// LacksRoom is set if that was a limit or a lack of servers, for which the tested server is not to blame.
	LacksRoom bool `json:",omitzero"`
}

func (r Reshard) isCommitted() bool { return r.End != never }

// resharder reshards the partition of the hot rows, or the table if it has no partitions. It is used by one goroutine
// at a time. Only the last element of history can be in progress.
type resharder struct {
	load *Load
	// source identifies what is resharded, and has its current bucket count.
	source    catalog.ReshardTable
	partition string
	history   []Reshard
	rejection string
}

func newResharder(l *Load, table *catalog.Table) *resharder {
	r := &resharder{load: l, source: catalog.ReshardTable{Table: l.cfg.Table, Buckets: table.Buckets, KeysConfirmed: true}}
	if table.Partitioned() {
		r.partition = strconv.Itoa(l.hotPartition)
		r.source.Partition = table.Spec(&catalog.Partition{Name: r.partition})
	}
	return r
}

// run alternates between phases with and without reshards, until ctx is done. A reshard replaces the buckets, and with
// them whatever a server has kept about them, so constant reshards would hide every bug that takes time to show.
func (r *resharder) run(ctx context.Context) {
	start := time.Now()
	for quiet := firstQuietPhase; platform.Sleep(ctx, quiet) == nil; quiet = max(minQuietPhase, time.Since(start)/4) {
		r.runPhase(ctx)
	}
}

// runPhase returns when one reshard for each of reshardCounts has been committed, or ctx is done. They follow each other
// closely, so that the phase fits between two faults if it cannot continue during one.
func (r *resharder) runPhase(ctx context.Context) {
	for range reshardCounts {
		if platform.Sleep(ctx, retryPause) != nil {
			return
		}
		r.load.deleteOldest()
		r.commitNext(ctx)
	}
}

// commitNext returns when one more reshard has been committed, or ctx is done.
func (r *resharder) commitNext(ctx context.Context) {
	earlier := len(r.history)
	for {
		r.start(ctx)
		r.await(ctx)
		if len(r.history) > earlier || platform.Sleep(ctx, retryPause) != nil {
			return
		}
	}
}

func (r *resharder) command(buckets int32) catalog.ReshardTable {
	cmd := r.source
	cmd.Buckets = buckets
	return cmd
}

// start makes one attempt to start the next reshard.
func (r *resharder) start(ctx context.Context) {
	next := Reshard{Partition: r.partition, From: r.source.Buckets}
	for i := len(r.history); next.To == 0 || next.To == next.From; i++ {
		next.To = reshardCounts[i%len(reshardCounts)]
	}
	next.Interval = Interval{Start: r.load.now(), End: never}

	attempt, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	_, err := r.load.cfg.Client.Do(attempt, r.command(next.To))

	switch {
	case err == nil, errors.Is(err, catalog.ErrOutcomeUnknown):
		r.history = append(r.history, next)
	case ctx.Err() == nil:
		r.rejection = err.Error()
	}
}

// inProgress returns the reshard that is not known to be committed, or nil.
func (r *resharder) inProgress() *Reshard {
	last := len(r.history) - 1
	if last < 0 || r.history[last].isCommitted() {
		return nil
	}
	return &r.history[last]
}

// await waits until no reshard is in progress, or ctx is done.
func (r *resharder) await(ctx context.Context) {
	current := r.inProgress()
	if current == nil {
		return
	}

	// Each state was read after the previous one had been delivered, so the commit is later than that.
	delivered := current.Start
	observe := func(state *catalog.Reshard) {
		current.Start = delivered
		delivered = r.load.now()
		current.Setback = state.Setback()
		current.LacksRoom = state.Obstacle != "" && state.ObstacleBucket == catalog.NoSuccessor
	}

	for {
		err := r.load.cfg.Client.Reshard(ctx, r.command(current.To), observe)
		switch {
		case err == nil:
			current.End = r.load.now()
			r.source.Buckets = current.To
			return
		case ctx.Err() != nil:
			return
		case errors.Is(err, catalog.ErrInvalidAlterTable): // it never started, or a restore has canceled it
			r.history = r.history[:len(r.history)-1]
			r.rejection = err.Error()
			return
		}

		current.Setback = err.Error()
		current.LacksRoom = errors.Is(err, catalog.ErrInvalidReplicationFactor)
		if platform.Sleep(ctx, retryPause) != nil {
			return
		}
	}
}

// reshards fails if a reshard could not be completed without faults.
func (c *checker) reshards() Verdict {
	const name = "reshards"
	reason := c.history.ReshardError
	var up, down int
	var problems []string
	for _, r := range c.history.Reshards {
		switch {
		case r.isCommitted() && r.To > r.From:
			up++
		case r.isCommitted():
			down++
		case c.history.IsFinished && !r.LacksRoom:
			problems = append(problems, fmt.Sprintf(
				"the reshard from %d to %d buckets was not committed %s after all faults were healed; %s",
				r.From, r.To, RecoveryLimit, cmp.Or(r.Setback, "it reported no setback")))
		default:
			reason = cmp.Or(r.Setback, reason)
		}
	}

	if up+down+len(problems) == 0 {
		return skipped(name, "no reshard was committed: "+cmp.Or(reason, "the run was too short"))
	}
	summary := fmt.Sprintf("rows were resharded %d times to more buckets, and %d times to fewer", up, down)
	return Verdict{Checker: name, Summary: summary, Problems: problems}
}

// generations returns the least and the greatest number of reshards that its row can have had when a call took effect.
func (c *checker) generations(call *Call) (first, last int) {
	for _, r := range c.history.Reshards {
		if r.Partition != "" && r.Partition != call.Row.Partition {
			continue
		}
		if r.End < call.Start {
			first++
		}
		if r.Start <= call.End {
			last++
		}
	}
	return first, last
}
