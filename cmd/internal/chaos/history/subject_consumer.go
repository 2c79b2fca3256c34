package history

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/internal/testing/tabletserver"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/routing/sink"
)

// consumer reads a Subject with a client.Reader, whether or not it is dropped, and starts that from its checkpoint in
// every round. When it arrives in a bucket, after an undrop, and at the end, the rows before its position must be exactly
// those that it has received for the bucket's keys. It is not safe for concurrent use.
type consumer struct {
	subject *Subject
	// era, losses and events are as of the first round. The logs may have gone back if one of the first two changes.
	era, losses, events int
	checkpoint          []byte
	rows                []string
	isChecked           map[arrival]bool
	jobs                jobs
}

// arrival is a bucket after a number of undrops.
type arrival struct {
	bucket  routing.TableBucket
	undrops int64
}

// restart forgets all rows, so that the next round is a first one.
func (c *consumer) restart() {
	s := c.subject
	*c = consumer{
		subject: s, era: s.history.currentEra(), losses: len(s.listLosses()), events: s.cluster.EventCount(),
		isChecked: map[arrival]bool{},
	}
}

func (c *consumer) mayHaveLostRows() bool {
	s := c.subject
	return c.era%2 == 1 || c.era != s.history.currentEra() || c.losses != len(s.listLosses())
}

// mayMissRows reports whether rows may have been deleted or destroyed before the reader got them.
func (c *consumer) mayMissRows() bool {
	s := c.subject
	counts := s.cluster.Counts()
	mayLackKeptRows := damagedDisks(s.cluster, 0) > 1 || counts["revert"]+counts["new-group"] > 0
	if s.mayLackSources() || (s.mayBeResharded.Load() && mayLackKeptRows) {
		return true
	}
	isRestoring := s.history.pendingRestores.Load() > 0
	mayBeGone := s.mayBeReleased() || s.mayBeDestroyed() || isRestoring || hasGoneBack(s.cluster, s.start.events)
	return s.isDropped && mayBeGone
}

// run pauses between its rounds, so that it is behind at most commits, and at times by several reshards.
func (c *consumer) run(ctx context.Context, owner *caller, random *rand.Rand) {
	for ; ctx.Err() == nil; cluster.Sleep(ctx, time.Duration(random.Int64N(int64(c.subject.gap/2)))) {
		_ = c.catchUp(ctx, owner.client) // faults make it fail, and it has reported any violation
	}
}

// catchUp reads until it has reached the end of the current table or partition, or an error.
func (c *consumer) catchUp(ctx context.Context, cl *client.Client) error {
	s := c.subject
	if c.mayHaveLostRows() {
		c.restart()
	}
	if c.checkpoint == nil { // a new reader would follow a rival
		if _, err := s.find(ctx, cl); err != nil {
			return err
		}
	}

	positions, err := c.read(ctx, cl)
	_, hasMissed := errors.AsType[*routing.MissedError](err)
	if hasMissed && !c.mayMissRows() {
		c.reportViolation("%v", err)
	}
	if hasMissed || errors.Is(err, catalog.ErrRestored) {
		s.history.countEffect("reader-missed")
		c.restart()
	}
	if err != nil {
		return err
	}

	l, err := cl.CompleteLayout(ctx, s.table)
	if err != nil {
		return err
	}
	if err := c.jobs.restart(s.cluster, l); err != nil {
		c.reportViolation("%v", err)
	}
	return c.checkArrivals(ctx, l, positions)
}

// read reads to the end, and returns the positions there.
func (c *consumer) read(
	ctx context.Context, cl *client.Client,
) (iter.Seq2[routing.TableBucket, catalog.LogPosition], error) {
	servers := tabletserver.NewClient(c.subject.cluster.Dial)
	defer servers.Close()

	const attempts = 4 // the caller repeats the round
	reader, err := cl.NewReader(c.subject.table, client.ReaderOptions{Checkpoint: c.checkpoint, Attempts: attempts})
	if err != nil {
		return nil, err
	}

	serve := func(ctx context.Context, addr string, reads []routing.Read) ([]routing.ReadResult, error) {
		ctx, cancel := context.WithTimeout(ctx, steerPoll)
		defer cancel()
		batch, err := servers.ServeReads(ctx, addr, reads)
		c.rows = append(c.rows, batch.Rows...)
		return batch.Results, err
	}

	err = reader.Read(ctx, serve)
	for err == nil && reader.Lag().Records > 0 { // a server that pushes reads one batch at a time
		err = reader.Read(ctx, serve)
	}
	c.checkpoint = reader.Checkpoint()
	return reader.Positions(), err
}

// checkArrivals checks the buckets of the live object that are new to the consumer, and gives the jobs its positions.
func (c *consumer) checkArrivals(
	ctx context.Context, l *routing.Layout, positions iter.Seq2[routing.TableBucket, catalog.LogPosition],
) error {
	s := c.subject
	var reached []sink.BucketOffset
	for b, position := range positions {
		p, isLive := l.PartitionByID(b.Partition)
		if !isLive || b.Table != l.Table().ID || !s.owns(objectOf(b.Table, b.Partition), p.Origin) {
			continue
		}
		reached = append(reached, sink.BucketOffset{Bucket: b, Offset: position.Offset})

		here := arrival{bucket: b, undrops: s.undrops.Load()}
		if c.isChecked[here] {
			continue
		}
		if err := c.checkArrival(ctx, l, p, b, position); err != nil {
			return err
		}
		c.isChecked[here] = true
	}

	if len(reached) > 0 && s.partition != "" { // only a partition's table outlasts the drop
		c.jobs = newJobs(s.cluster, l, reached)
	}
	return nil
}

// checkArrival compares the received rows with a scan of the whole bucket.
func (c *consumer) checkArrival(
	ctx context.Context, l *routing.Layout, p *routing.LayoutPartition, b routing.TableBucket, at catalog.LogPosition,
) error {
	s := c.subject
	leader, ok := p.Leader(b.Bucket)
	if !ok {
		return catalog.ErrLeaderNotAvailable
	}

	servers := tabletserver.NewClient(s.cluster.Dial)
	defer servers.Close()
	ctx, cancel := context.WithTimeout(ctx, steerPoll)
	defer cancel()
	to := tabletserver.Destination{Addr: leader.Addr(), Request: routing.Request{Bucket: b, Count: p.Count}}
	scan, err := servers.Read(ctx, to, 0)
	if err != nil {
		return err
	}

	var passed []string
	for _, row := range scan.Rows {
		if row.Offset < at.Offset {
			passed = append(passed, row.Value)
		}
	}

	for _, w := range s.writers {
		route, err := l.Route(columnsOf(w.key), new(routing.Scratch))
		isInBucket := err == nil && route.Bucket == b.Bucket
		if got, want := w.ownRows(c.rows), w.ownRows(passed); isInBucket && !slices.Equal(got, want) {
			c.reportViolation("it has received %v, but continues at %s of %s, after the rows %v", got, at, b, want)
		}
	}

	s.history.countEffect("reader-checked")
	if p.Origin != nil {
		s.history.countEffect("reshard-crossed")
	}
	return nil
}

// ownRows omits the rows of other keys, and those of a rival.
func (w *keyWriter) ownRows(rows []string) []string {
	prefix := tabletserver.KeyedRow(w.key, w.subject.id+".")
	return slices.DeleteFunc(slices.Clone(rows), func(row string) bool { return !strings.HasPrefix(row, prefix) })
}

func (c *consumer) reportViolation(format string, args ...any) {
	if c.mayHaveLostRows() {
		return
	}

	h := c.subject.history
	h.Violation("at %s, the consumer of %s failed: %s", seconds(h.now()), c.subject, fmt.Sprintf(format, args...))
}

// finish reads a healed cluster to its end, and checks every bucket again.
func (c *consumer) finish(ctx context.Context, cl *client.Client) error {
	clear(c.isChecked)
	return c.catchUp(ctx, cl)
}

// jobs are a reader and a writer of package sink that have reached some offsets of a partition, and keep restarting.
// The rounds must resume there, and a recovery must undo no checkpointed row. The zero value has no checkpoint.
type jobs struct {
	reached  []sink.BucketOffset
	events   int
	round    sink.Round
	fragment *sink.Fragment
}

func newJobs(c *cluster.Cluster, l *routing.Layout, reached []sink.BucketOffset) jobs {
	return jobs{
		reached: reached, events: c.EventCount(), round: sink.Round{Incarnation: l.Incarnation(), Offsets: reached},
		fragment: &sink.Fragment{TableID: l.Table().ID, Offsets: reached},
	}
}

// restart plans a round, and recovers the writer from its checkpoint. Its error is a violation.
func (j *jobs) restart(c *cluster.Cluster, l *routing.Layout) error {
	if j.fragment == nil || l.Incarnation() != j.round.Incarnation || hasGoneBack(c, j.events) {
		*j = jobs{} // they need not survive a restore
		return nil
	}

	_, isLive := l.PartitionByID(j.reached[0].Bucket.Partition)
	baselines, mergeErr := sink.MergeFragments(l, []*sink.Fragment{j.fragment})
	if _, isResharded := errors.AsType[*sink.ReshardError](mergeErr); isResharded && !isLive {
		*j = jobs{}
		return nil
	}

	round, _, roundErr := sink.NextRound(l, j.round)
	ends := map[routing.TableBucket]catalog.LogOffset{}
	isResumed := true
	for _, o := range j.reached {
		isResumed = isResumed && isLive == slices.Contains(round.Offsets, o)
		if isLive {
			ends[o.Bucket] = o.Offset
		}
	}
	plan, planErr := sink.PlanRecovery(slices.Collect(maps.Keys(ends)), baselines, ends)

	if err := errors.Join(roundErr, mergeErr, planErr); err != nil || len(plan.Undo) > 0 || !isResumed {
		return errors.Join(fmt.Errorf("its jobs had reached %v, but resume at %v and undo %v",
			j.reached, round.Offsets, plan.Undo), err)
	}
	j.round = round
	j.fragment = &sink.Fragment{TableID: j.fragment.TableID, Offsets: plan.Baselines}
	return nil
}
