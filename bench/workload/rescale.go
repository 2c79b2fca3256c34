package workload

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stavedb/stave/bench/cluster"
	"github.com/stavedb/stave/bench/report"
	"github.com/stavedb/stave/bench/target"
	"github.com/stavedb/stave/internal/base/platform"
)

// rescalePause is the pause between the rescales that compete with partition creation.
const rescalePause = 100 * time.Millisecond

// createDuringRescales measures partition creation while another client rescales the table.
func createDuringRescales(ctx context.Context, t *trial) error {
	table := fmt.Sprintf("t%d_%d%s", t.key.Size, t.rep, t.key.Topology)
	rescaler, err := t.open(ctx, t.directOptions())
	if err != nil {
		return err
	}
	if err := rescaler.CreateTable(ctx, table); err != nil {
		return err
	}

	// A ZooKeeper session on a follower is only certain to see the table if it is opened afterward.
	creators, err := t.openTopology(ctx, false)
	if err != nil {
		return err
	}

	t.keepRescaling(ctx, func(buckets int32) error { return rescaler.Rescale(ctx, table, buckets) })
	return t.measure(ctx, t.key.Size, 1, func(ctx context.Context, caller, n int) error {
		return creators[caller%len(creators)].CreatePartition(ctx, table, fmt.Sprintf("c%d_%d", caller, n))
	})
}

// keepRescaling calls rescale with changing bucket counts until the trial has finished.
func (t *trial) keepRescaling(ctx context.Context, rescale func(buckets int32) error) {
	life, stop := context.WithCancel(ctx)
	rescaled := make(chan error, 1)
	go func() {
		defer close(rescaled)
		for n := 0; platform.Sleep(life, rescalePause) == nil; n++ {
			if err := rescale(int32(5 + n%64)); err != nil {
				rescaled <- err
				return
			}
		}
	}()

	t.cleanups = append(t.cleanups, func() error {
		stop()
		return <-rescaled
	})
}

// warmupPartitions is the size of the table that warms up a cluster for rescales. It is within
// every system's default limits.
const warmupPartitions = 100

// rescale returns a workload that measures single rescales of tables of increasing size, until the
// system rejects one.
func rescale(raised bool) func(context.Context, *trial) error {
	return func(ctx context.Context, t *trial) error {
		if err := t.start(ctx, cluster.Tuning{LargeRequests: raised, LargeHeap: raised}); err != nil {
			return err
		}

		o := t.directOptions()
		o.Large = true
		s, err := t.open(ctx, o)
		if err != nil {
			return err
		}
		if err := s.Import(ctx, "warmup", warmupPartitions); err != nil {
			return err
		}

		end := time.Now().Add(t.warmupDuration(t.system()) / 4)
		for n := 0; time.Now().Before(end); n++ {
			if err := s.RescaleImported(ctx, "warmup", int32(5+n%64)); err != nil {
				return fmt.Errorf("warm-up: %w", err)
			}
		}

		var rejected error
		for _, size := range t.Scale.RescaleSizes {
			t.key.Size = size
			// After a rejection, the larger sizes count as rejected without an attempt.
			if rejected == nil {
				if err := t.rescaleTables(ctx, s); errors.Is(err, target.ErrRejected) {
					rejected = err
				} else if err != nil {
					return fmt.Errorf("%d partitions: %w", t.key.Size, err)
				}
			}
			if rejected != nil {
				t.results = append(t.results, report.Series{Key: t.key, Metric: report.Millis, Rejected: rejected.Error()})
			}
		}
		return nil
	}
}

// rescaleTables performs all repetitions for one size. In Stave, only the first rescale of a table
// has to preserve the bucket count of imported partitions, so each repetition gets a new table. The
// peers do the same work every time.
func (t *trial) rescaleTables(ctx context.Context, s target.Session) error {
	var table string
	for rep := range t.Reps {
		if rep == 0 || t.system() == cluster.Stave {
			table = fmt.Sprintf("r%d_%d", t.key.Size, rep)
			if err := s.Import(ctx, table, t.key.Size); err != nil {
				return fmt.Errorf("import: %w", err)
			}
		}
		if err := s.Partition(ctx, table, target.PartitionName(t.key.Size-1)); err != nil {
			return err
		}

		if err := platform.Sleep(ctx, t.Scale.Warmup/2); err != nil { // followers catch up
			return err
		}

		begin := time.Now()
		if err := s.RescaleImported(ctx, table, int32(16+rep)); err != nil {
			return err
		}
		t.add(report.Millis, millis(time.Since(begin)))
	}
	return nil
}
