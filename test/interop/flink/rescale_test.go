package flink

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/test/interop/internal/flinkjob"
	"github.com/stavedb/stave/test/interop/internal/summary"
)

const table = "/v1/tables/shop.orders"

func TestRescale_KeepsEveryKeyInOneBucket(t *testing.T) {
	s := newScenario(t)
	summary.Verdict(t, "Flink job on Paimon: rescales, leader kill, task failure, restore")
	partitions, err := s.run()
	testkit.NoError(t, err)

	var report strings.Builder
	counts := map[string]int{}
	scanned := 0
	queried := 0
	for _, p := range partitions {
		fmt.Fprintf(&report, "\n%+v", p)
		counts[p.Name] = p.StaveCount
		scanned += p.Scanned
		queried += p.Queried
	}

	s.checkNoSecretIsStored()

	t.Logf("%d input rows:%s", s.Orders.Rows(), &report)
	want := map[string]int{"first": 4, "empty4": 4, "second": 6, "empty6": 6, "between": 6, "third": 5, "restored": 5}
	if !maps.Equal(counts, want) {
		t.Errorf("the bucket counts are %v, want %v", counts, want)
	}

	summary.Add(t, "Flink job on Paimon: keys read correctly (scan / point query)",
		fmt.Sprintf("%d / %d of %d", scanned, queried, len(want)*flinkjob.Keys), "")
}

// Each negative control runs the same scenario, but the job keeps using the bucket count that the
// table had when the job was submitted.
func TestRescale_FailsWithTheCountFromSubmission(t *testing.T) {
	for _, control := range []struct {
		stale string
		want  error
	}{
		{"shuffle", flinkjob.ErrTwoWriters},
		{"writer", flinkjob.ErrPointQuery},
		{"both", flinkjob.ErrCount}, // Paimon's own sink
	} {
		t.Run(control.stale, func(t *testing.T) {
			s := newScenario(t)
			summary.Verdict(t, "Flink job on Paimon: control detects a stale count in "+control.stale)
			classPath, err := s.Compile(s.ctx, "testdata/ControlJob.java")
			testkit.NoError(t, err)
			s.options = []string{"--classpath", "file://" + classPath[0] + "/", "--class", "ControlJob"}
			s.flags = []string{"--stale", control.stale}
			_, err = s.run()
			if !errors.Is(err, control.want) || s.rescales == 0 {
				t.Fatalf("after %d rescales, got error %v; want %q after a rescale", s.rescales, err, control.want)
			}
			t.Logf("failed as expected: %v", err)
		})
	}
}

// scenario runs a job on a session cluster through all rescales and faults.
type scenario struct {
	*flinkjob.Example
	t     *testing.T
	ctx   context.Context
	flink *session
	// options are passed to "flink run".
	options []string
	// flags are passed to the job.
	flags []string
	// active lists the partitions that receive rows.
	active   []string
	rescales int
}

func newScenario(t *testing.T) *scenario {
	ctx, example := start(t)
	return &scenario{Example: example, t: t, ctx: ctx, flink: startSession(ctx, t, example)}
}

// run returns the final state of the partitions, or the first violation.
func (s *scenario) run() (partitions []flinkjob.Partition, err error) {
	// Existing partitions receive rows while each action runs. New partitions receive rows after
	// the action.
	for _, step := range []struct {
		name   string
		action func() error
		add    []string
		// These fields describe the expected state of the job at the end of the step.
		writers  int
		restored bool
	}{
		{"submit at parallelism 3", s.submit, []string{"first"}, 3, false},
		{"rescale to 6", s.rescaleTo6, []string{"second"}, 3, false},
		{"interrupt a rescale to 5", s.interruptRescale, []string{"between"}, 3, false},
		{"repeat the rescale, and kill Stave's leader", s.rescaleAndKillLeader, []string{"third", "empty4"}, 3, false},
		{"kill the TaskManager", s.killTaskManager, nil, 3, true},
		{"restore a savepoint at parallelism 5", s.restore, []string{"restored", "empty6"}, 5, true},
	} {
		s.t.Log(step.name)
		err := s.Orders.WriteDuring(s.ctx, step.action, s.active...)
		if err == nil {
			s.active = append(s.active, step.add...)
			err = s.Orders.Write(s.active...)
		}
		if err == nil {
			partitions, err = s.Check(s.ctx, s.flink.jobManager)
		}
		if err == nil {
			err = errors.Join(s.flink.checkWriters(s.ctx, step.writers), s.checkRestored(step.restored))
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", step.name, err)
		}
	}
	return partitions, nil
}

// checkRestored checks whether the job was restored from a checkpoint or savepoint. Pass true after
// a fault, and false if the job should not have been interrupted.
func (s *scenario) checkRestored(want bool) error {
	counts, err := s.flink.checkpoints(s.ctx)
	if err == nil && (counts.Restored > 0) != want {
		return s.flink.jobManager.Explain(fmt.Errorf("the job was restored %d times, want restored = %t",
			counts.Restored, want))
	}
	return err
}

func (s *scenario) submit() error {
	return s.flink.submit(s.ctx, append([]string{"--parallelism", "3"}, s.options...), s.flags)
}

// rescaleTo6 rescales the table to 6 buckets. It also creates one partition before the rescale and
// one after it. Neither partition has any files until much later.
func (s *scenario) rescaleTo6() error {
	create := func(name string) error {
		return s.Call(s.ctx, http.MethodPost, table+":routePartition", fmt.Sprintf(`{"name": %q, "create": true}`, name), nil)
	}
	return errors.Join(create("empty4"), s.rescale(6), create("empty6"))
}

func (s *scenario) rescale(buckets int) error {
	s.rescales++
	if err := s.Exec(s.ctx, "rescale", "--buckets", fmt.Sprint(buckets)); err != nil {
		return err
	}
	return checkCounts(s.ctx, s.Example, settled(buckets))
}

// interruptRescale kills the rescale command when it tries to commit in Stave.
func (s *scenario) interruptRescale() error {
	if err := killAt(s.ctx, s.Example, beforeConfirm, "rescale", "--buckets", "5"); err != nil {
		return err
	}
	return checkCounts(s.ctx, s.Example, tableCounts{lake: 5, stave: 6, pending: 5})
}

func (s *scenario) rescaleAndKillLeader() error {
	// The second rescale must have no effect.
	if err := errors.Join(s.rescale(5), s.rescale(5)); err != nil {
		return err
	}
	leader, err := s.Stave.Leader(s.ctx)
	if err == nil {
		s.Stave.Kill(leader)
	}
	return err
}

func (s *scenario) killTaskManager() error {
	if err := s.flink.awaitCheckpoint(s.ctx); err != nil {
		return err
	}
	s.flink.taskManager.Kill()
	return s.flink.startTaskManager(s.ctx)
}

func (s *scenario) restore() error {
	savepoint, err := s.flink.stop(s.ctx)
	if err != nil {
		return err
	}
	return s.flink.submit(s.ctx, slices.Concat([]string{"--parallelism", "5", "--fromSavepoint", savepoint}, s.options),
		s.flags)
}

// start starts the example. If the test fails, its files are kept.
func start(t *testing.T) (context.Context, *flinkjob.Example) {
	if testing.Short() {
		t.Skip("runs Flink for several minutes")
	}

	dir, err := os.MkdirTemp("", "stave-flink-")
	testkit.NoError(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the logs are in %s", dir)
		} else {
			testkit.NoError(t, os.RemoveAll(dir))
		}
	})

	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	t.Cleanup(cancel)

	example, err := flinkjob.Start(ctx, dir)
	testkit.NoError(t, err)
	t.Cleanup(example.Close)
	return ctx, example
}
