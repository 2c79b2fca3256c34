package tablet_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/server/seams"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/world"
	"github.com/stavedb/stave/raftnode"
	"github.com/stavedb/stave/stavetest"
	"github.com/stavedb/stave/tablet"
)

// tieringJob copies the first bucket to a lake, and follows the advice of a tablet.DivergedError.
type tieringJob struct {
	g        *group
	position catalog.LogPosition
	rows     []string
	// resumed lists the positions at which it has continued after an error.
	resumed []catalog.LogPosition
}

func (j *tieringJob) run() {
	t := j.g.t
	t.Helper()
	rows, next, err := j.g.readRows(j.g.leading(), j.position)
	if diverged, ok := errors.AsType[*tablet.DivergedError](err); ok {
		j.resumed = append(j.resumed, diverged.Resume)
		rows, next, err = j.g.readRows(j.g.leading(), diverged.Resume)
	}
	testkit.NoError(t, err)

	j.rows = append(j.rows, rows...)
	j.position = next
}

// writeNamed is like write, but its rows differ from those that had the same offsets before.
func (g *group) writeNamed(name string, n int) (rows []string) {
	g.t.Helper()
	for i := range n {
		row := fmt.Sprint(name, i)
		testkit.Must(g.leading().Append(g.t.Context(), g.requests[0], []byte(row)))(g.t)
		rows = append(rows, row)
	}
	return rows
}

func (j *tieringJob) wantRows(parts ...[]string) {
	j.g.t.Helper()
	if want := slices.Concat(parts...); !slices.Equal(j.rows, want) {
		j.g.t.Fatalf("the lake has %v, want %v", j.rows, want)
	}
}

// runWithClock runs a test with a group that has no servers yet, and whose node uses the given clock.
func runWithClock(t *testing.T, test func(*testing.T, *group, *world.Clock)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		clock := world.NewClock()
		cl := stavetest.NewEmbeddedCluster(t, 1, func(ctx context.Context, h *stavetest.Host) error {
			environment := seams.From(ctx)
			environment.Clock = clock
			node, err := stave.Start(seams.With(ctx, environment), h.NodeConfig())
			if err != nil {
				return err
			}

			<-ctx.Done()
			return node.Close()
		})
		test(t, newGroup(&fixture{Cluster: cl, t: t, admin: cl.Client()}, tablet.Config{}), clock)
	})
}

// skipAgeHold skips the hours for which a restore suspends the expiry of partitions.
func (f *fixture) skipAgeHold(clock *world.Clock) {
	const step = 900 * time.Millisecond // the lease clock ignores a step of more than a second
	const batchSize = 256

	// The node reads its clock for each command, even for an invalid one that never enters the log.
	invalid := raftnode.Submission{Command: catalog.Revoke{TokenID: "-", Permission: catalog.Some(catalog.Permission{})}}
	batch := slices.Repeat([]raftnode.Submission{invalid}, batchSize)
	node := f.Server("n1").Node()

	total := time.Duration(state.AgeHold)*time.Millisecond + time.Minute
	clock.Skip(total, step)
	for range total/step/batchSize + 1 {
		node.SubmitAll(f.t.Context(), batch)
	}

	f.admin = f.Client()
	f.do(catalog.CreateDatabase{Name: "later"})
	if held := f.catalog().Cluster().Held(); held > 0 {
		f.t.Fatalf("expiry is still suspended for %d ms", held)
	}
}

// The logs restart at offset 0, while the restored lake position is at 100.
func TestPosition_RestoredTableIsTieredAgain(t *testing.T) {
	testkit.Slow(t)
	for _, count := range []int{60, 100, 160} {
		t.Run(fmt.Sprint(count, " rows"), func(t *testing.T) {
			runWithClock(t, func(t *testing.T, g *group, clock *world.Clock) {
				g.boot(0, 1, 2)
				g.createTiered(3)
				g.write(100)
				job := &tieringJob{g: g}
				job.run()
				g.tierAt(job.position)
				backup := g.backup()

				g.do(catalog.DropTable{Table: tieredTable})
				time.Sleep(ttl)
				g.stop(0, 1, 2)
				g.restore(backup, false)
				g.skipAgeHold(clock)
				g.boot(0, 1, 2)
				g.await(ttl, "the restored bucket has a leader", func() bool { return g.leading() != nil })
				time.Sleep(time.Second)
				newRows := g.writeNamed("new", count)

				err := g.leading().Trim(t.Context(), g.requests[0].Bucket, job.position)
				isHarmless := err == nil || errors.Is(err, catalog.ErrLogOffsetOutOfRange)
				if !isHarmless {
					t.Fatalf("Trim() = %v", err)
				}

				g.setRetention("1")
				g.wantKept()

				job.run()
				job.wantRows(g.acked, newRows)
				g.tierAt(job.position)
				g.wantDropped()
			})
		})
	}
}

// acceptLoss stops two servers, and elects the third, which is stopped and lacks their latest rows.
func (g *group) acceptLoss(elected catalog.ServerID, others ...catalog.ServerID) {
	g.t.Helper()
	g.stop(others...)
	g.boot(elected)
	g.wantNoLeader()
	g.elect(elected, true)
}

func TestPosition_ResumesWhereAcceptedLossStarts(t *testing.T) {
	testkit.Slow(t)
	for _, count := range []int{2, 5, 8} {
		t.Run(fmt.Sprint(count, " rows"), func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
				g.stop(2)
				lost := g.writeNamed("lost", 5)
				job := &tieringJob{g: g}
				job.run()

				g.acceptLoss(2, 1, 0)
				g.boot(0, 1)
				g.awaitISR(0, 1, 2)
				newRows := g.writeNamed("new", count)

				job.run()
				job.wantRows(g.acked, lost, newRows)
				if want := []catalog.LogPosition{{Offset: 3}}; !slices.Equal(job.resumed, want) {
					t.Errorf("the job resumed at %v, want %v", job.resumed, want)
				}
			})
		})
	}
}

// The second accepted loss brings back the rows of the first, which the job has never seen.
func TestPosition_TwoAcceptedLossesSkipNoRow(t *testing.T) {
	testkit.Slow(t)
	runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
		g.stop(2, 1)
		first := g.writeNamed("first", 5)

		g.acceptLoss(1, 0)
		g.awaitISR(1)
		second := g.writeNamed("second", 3)
		job := &tieringJob{g: g}
		job.run()

		g.acceptLoss(0, 1)
		g.awaitISR(0)
		third := g.writeNamed("third", 3)

		job.run()
		job.wantRows(g.acked, second, g.acked, first, third)
	}, catalog.Property{Key: catalog.PropMinISR, Value: "1"})
}
