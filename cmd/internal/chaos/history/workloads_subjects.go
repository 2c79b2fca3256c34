package history

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/internal/testing/tabletserver"
)

// These workloads are the same load, with different mixes.
const (
	// Appends is the workload in which all callers write and read RowTable, which is never dropped or resharded.
	Appends = "appends"
	// Reshards is the workload in which each caller keeps resharding one steady Subject.
	Reshards = "reshards"
	// Drops is the workload in which each caller keeps creating a Subject, drops it while it is being written, moved or
	// resharded, and then undrops it, purges it, or leaves it waiting. A rival may take its name meanwhile.
	Drops = "drops"
)

// These rules describe what the workloads and FinishSubjects check.
const (
	ReshardRule = "after healing, a reshard is committed, every key can be written and read, and a consumer catches up"
	DropRule    = "a dropped object that was not released returns with its acknowledged rows, while its disks survive"
)

// steerPoll is how often the operator of a Subject reads its state, and repeats a step.
const steerPoll = tabletserver.TTL / 4

// mix is the shape of a Subject, and what its operator does.
type mix struct {
	scope dropScope
	keys  int32
	// counts has the bucket counts through which it cycles. With only one, it is never resharded.
	counts []int32
	// gap is the average time between two operations.
	gap time.Duration
	// writePauses is the longest pause of a writer, in units of Load.Pause.
	writePauses int
	// tail, if positive, limits the reads of the writers to about that many of the latest rows.
	tail      catalog.LogOffset
	isDropped bool
	// expires is set if its grace period is shortGrace. Otherwise, that does not end.
	expires bool
}

// steadyMix alternates between a table without partitions and a partition. The CPU time of a run grows with its buckets.
func steadyMix(variant uint64) mix {
	m := mix{keys: 9, counts: []int32{2, 3, 1}, gap: 5 * tabletserver.TTL, writePauses: 16}
	if variant%2 == 1 {
		m.scope = dropsPartition
	}
	if variant%5 == 0 {
		m.counts = []int32{4, 16, 3}
	}
	return m
}

func drawDroppedMix(random *rand.Rand) mix {
	m := mix{
		scope: dropScope(random.IntN(int(dropScopes))), keys: 3, counts: []int32{1}, gap: tabletserver.TTL, writePauses: 3,
		isDropped: true, expires: random.IntN(4) == 0,
	}
	if random.IntN(2) == 0 {
		m.counts = []int32{1, 2}
	}
	return m
}

func (c *caller) runAppends(ctx context.Context) {
	if !c.needsRows() {
		return
	}

	// The callers share the keys, so that their calls overlap.
	s := c.load.History.rowTable
	w := s.newWriter(s.writers[c.id%RowBuckets].key)
	w.wait = c.wait
	w.run(ctx, c, c.rand)
}

// needsRows records a violation and returns false if the cluster cannot serve a workload of rows.
func (c *caller) needsRows() bool {
	if !c.load.cluster.ReplicatesRows() {
		c.load.History.Violation("the workloads %s, %s and %s need replicating tablet servers", Appends, Reshards, Drops)
	}
	return c.load.cluster.ReplicatesRows()
}

func (c *caller) runReshards(ctx context.Context) {
	c.runSubject(ctx, fmt.Sprint("resharded", c.id), steadyMix(c.load.Seed+uint64(c.id)))
}

func (c *caller) runDrops(ctx context.Context) {
	var earlier []*Subject
	for number := 0; ; number++ {
		s := c.runSubject(ctx, fmt.Sprintf("dropped%d_%d", c.id, number), drawDroppedMix(c.rand))
		if s == nil {
			return
		}

		// A restore may have brought earlier ones back.
		for _, e := range earlier {
			if e.checked != s.created && c.persist(ctx, e.checkIfPresent) && c.persist(ctx, e.drop) {
				e.checked = s.created
			}
		}
		earlier = append(earlier, s)
		c.sleepUpTo(ctx, 2*tabletserver.TTL)
	}
}

func (c *caller) sleepUpTo(ctx context.Context, limit time.Duration) {
	cluster.Sleep(ctx, time.Duration(c.rand.Int64N(int64(limit))))
}

// persist repeats a step, which faults make fail. It returns false if ctx is done first.
func (c *caller) persist(ctx context.Context, step func(context.Context, *client.Client) error) bool {
	for ; ctx.Err() == nil; cluster.Sleep(ctx, steerPoll) {
		attempt, cancel := context.WithTimeout(ctx, tabletserver.TTL)
		err := step(attempt, c.client)
		cancel()
		if err == nil {
			return true
		}
	}
	return false
}

// inBackground runs each function with its own random numbers, until stop is called.
func (c *caller) inBackground(ctx context.Context, runs ...func(context.Context, *caller, *rand.Rand)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var all sync.WaitGroup
	for _, run := range runs {
		random := rand.New(rand.NewPCG(c.rand.Uint64(), 0))
		all.Go(func() { run(ctx, c, random) })
	}

	return func() {
		cancel()
		all.Wait()
	}
}

func (c *caller) startWriters(ctx context.Context, s *Subject) (stop func()) {
	var runs []func(context.Context, *caller, *rand.Rand)
	for _, w := range s.writers {
		runs = append(runs, w.run)
	}
	return c.inBackground(ctx, runs...)
}

// runSubject creates a subject, and operates it until it stays dropped. It returns nil if it has created none.
func (c *caller) runSubject(ctx context.Context, id string, m mix) *Subject {
	if !c.needsRows() {
		return nil
	}

	s := newSubject(c.load.cluster, c.load.History, id, m)
	if !c.persist(ctx, s.create) {
		return nil
	}
	s.history.addSubject(s)

	defer c.inBackground(ctx, s.consumer.run)()
	for c.operateLive(ctx, s) && c.operateDropped(ctx, s) {
		if _, err := s.Observe(ctx, c.client); isAbsent(err) {
			break
		}
	}
	return s
}

// operateLive draws operations while the writers run, and reports whether it has dropped the subject.
func (c *caller) operateLive(ctx context.Context, s *Subject) bool {
	defer c.startWriters(ctx, s)()

	for ; ctx.Err() == nil; cluster.Sleep(ctx, steerPoll) {
		isDue := c.rand.Int64N(int64(s.gap)) < int64(steerPoll)
		now, err := s.Observe(ctx, c.client)
		if isDue && err == nil {
			c.changeLayout(ctx, s, now)
		}

		if isDue && s.isDropped && c.rand.IntN(4) > 0 {
			cluster.Sleep(ctx, time.Duration(c.rand.IntN(3))*steerPoll/4)
			isDropped := c.persist(ctx, s.drop)
			s.HurryWriters()
			cluster.Sleep(ctx, steerPoll/2) // a leader that has missed the drop may still acknowledge rows
			return isDropped
		}
	}
	return false
}

// changeLayout starts a move or a reshard, and cancels some reshards. Faults make its calls fail, so it ignores errors.
func (c *caller) changeLayout(ctx context.Context, s *Subject, now SubjectState) {
	servers := len(s.cluster.Tablets())
	if servers > RowReplicas && c.rand.IntN(3) == 0 {
		move := catalog.Move{Bucket: now.Object.Bucket(0)}
		for _, id := range c.rand.Perm(servers)[:RowReplicas] {
			move.To = append(move.To, catalog.ServerID(id))
		}
		if result, err := c.client.Do(ctx, catalog.Reassign{Moves: []catalog.Move{move}}); err == nil && result.Moves > 0 {
			s.history.countEffect("subject-moved")
			s.history.addAction(s, "move")
		}
	}
	if len(s.counts) == 1 {
		return
	}

	if now.Reshard == nil {
		_ = s.Start(ctx, c.client, now)
	}
	if now.Reshard != nil || c.rand.IntN(4) == 0 {
		c.sleepUpTo(ctx, steerPoll/2)
		s.cancel(ctx, c.client)
	}
}

// operateDropped draws the fate of a dropped subject, and reports whether it has tried to bring it back.
func (c *caller) operateDropped(ctx context.Context, s *Subject) bool {
	c.sleepUpTo(ctx, tabletserver.TTL)
	if s.scope == dropsPartition && !s.expires && c.rand.IntN(2) == 0 {
		c.persist(ctx, s.mistypeGrace)
	}

	switch choice := c.rand.IntN(6); {
	case choice == 0: // it waits for FinishSubjects
		return false
	case choice == 1 || s.mayBePurged.Load():
		c.persist(ctx, s.purge)
		return false
	case choice == 2 && s.scope != dropsDatabase && !s.expires:
		defer c.startRival(ctx, s)()
	}
	return c.persist(ctx, s.bringBack)
}

// startRival creates another object with the name of s, and writes to it until stop is called.
func (c *caller) startRival(ctx context.Context, s *Subject) (stop func()) {
	rival := s.newRival()
	if !c.persist(ctx, rival.create) {
		return func() {}
	}

	// A restore can bring an earlier object back, and a rollback can issue its ID again.
	isKnown := func(other *Subject) bool { return other.table == s.table && other.first.Object == rival.first.Object }
	if _, err := rival.find(ctx, c.client); isAbsent(err) || slices.ContainsFunc(s.history.Subjects(), isKnown) {
		return func() {}
	}

	s.history.addSubject(rival)
	stop = c.startWriters(ctx, rival)
	cluster.Sleep(ctx, 2*steerPoll)
	return stop
}

// FinishSubjects calls Recover, and returns the violations of ReshardRule and of DropRule. The load must have stopped.
func FinishSubjects(ctx context.Context, c *cluster.Cluster, h *History) (reshards, drops error) {
	if len(h.Subjects()) == 0 {
		return nil, nil
	}
	if err := Recover(ctx, c, h); err != nil {
		return err, err
	}

	for _, s := range h.Subjects() {
		if s.isDropped {
			drops = errors.Join(drops, s.finish(ctx, s.bringBack, s.consumeIfPresent))
		} else {
			reshards = errors.Join(reshards, s.finish(ctx, s.completeReshard, s.writeAll, s.readAll, s.consumer.finish))
		}
	}
	return reshards, drops
}

// finish repeats each step until it succeeds in a healed cluster.
func (s *Subject) finish(ctx context.Context, steps ...func(context.Context, *client.Client) error) error {
	for i, step := range steps {
		err := pollTablets(ctx, s.cluster, recoverTimeout, func(ctx context.Context, cl *client.Client, _ []bool) error {
			if err := step(ctx, cl); err != nil {
				return errors.Join(err, OperatorOf(s.cluster, s.history).recoverIfStranded(ctx, cl))
			}
			return nil
		})
		if err != nil {
			return fmt.Errorf("step %d of the last check of %s: %w", i+1, s, err)
		}
	}
	return nil
}

func (s *Subject) consumeIfPresent(ctx context.Context, cl *client.Client) error {
	if _, err := s.find(ctx, cl); isAbsent(err) {
		return nil
	}
	return s.consumer.finish(ctx, cl)
}
