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

func measureIdle(ctx context.Context, t *trial) error {
	if err := t.start(ctx, cluster.Tuning{}); err != nil {
		return err
	}
	return t.addMemory(ctx, report.Resident)
}

// addMemory records the resident memory of each node after an idle period.
func (t *trial) addMemory(ctx context.Context, metric string) error {
	if err := platform.Sleep(ctx, t.Scale.Settle); err != nil {
		return err
	}
	return t.addBytes(metric, t.cluster.Resident)
}

// addBytes records a size of each node in megabytes.
func (t *trial) addBytes(metric string, read func() ([]int64, error)) error {
	nodes, err := read()
	for _, b := range nodes {
		t.add(metric, float64(b)/1e6)
	}
	return err
}

const millionTable = "large"

// measureMillion loads the partitions once, and then measures memory, write latency during snapshots, and
// restarts.
func measureMillion(ctx context.Context, t *trial) error {
	t.key.Size = t.Scale.Partitions
	if err := t.start(ctx, cluster.Tuning{LargeHeap: true, SnapshotEvery: t.Scale.SnapshotEvery}); err != nil {
		return err
	}
	if err := t.warmUp(ctx, t.warmupDuration(t.system())/4); err != nil {
		return err
	}

	err := t.withSession(ctx, func(s target.Session) error { return s.Fill(ctx, millionTable, t.key.Size) })
	if err != nil {
		return fmt.Errorf("load partitions: %w", err)
	}

	// A failed measurement does not prevent the following ones.
	errs := t.addMemory(ctx, report.Resident)
	for range t.Reps {
		err := t.withSession(ctx, func(s target.Session) error { return t.measureDuringSnapshots(ctx, s) })
		errs = errors.Join(errs, err)
	}

	err = t.addBytes(report.Peak, t.cluster.PeakResident)
	errs = errors.Join(errs, err)

	for range t.Reps {
		if err := t.restart(ctx); err != nil {
			return errors.Join(errs, fmt.Errorf("restart: %w", err))
		}
	}

	err = t.addMemory(ctx, report.Restarted)
	return errors.Join(errs, err)
}

// withSession calls f with a new session on the current leader.
func (t *trial) withSession(ctx context.Context, f func(target.Session) error) (err error) {
	t.leader, err = t.cluster.Leader(ctx)
	if err != nil {
		return err
	}
	s, err := target.Open(ctx, t.cluster, t.directOptions())
	if err != nil {
		return err
	}
	err = f(s)
	return errors.Join(err, s.Close())
}

// restart measures the time from starting all stopped nodes until each of them is ready.
func (t *trial) restart(ctx context.Context) error {
	t.cluster.Stop()
	begin := time.Now()
	if err := t.cluster.Run(ctx); err != nil {
		return err
	}

	took := time.Since(begin)
	err := t.withSession(ctx, func(s target.Session) error {
		return s.Partition(ctx, millionTable, target.PartitionName(t.key.Size-1))
	})
	if err != nil {
		return err
	}

	t.add(report.Restart, millis(took))
	return nil
}

const (
	// snapshotIdle is how long a snapshot file must be unmodified to count as complete.
	snapshotIdle = time.Second
	// snapshotPoll is the interval between checks for new snapshots.
	snapshotPoll    = 200 * time.Millisecond
	snapshotTimeout = time.Minute
)

// measureDuringSnapshots measures write latency at a fixed rate. It writes at least Scale.SnapshotEvery
// times, and continues until every node has written a whole snapshot.
func (t *trial) measureDuringSnapshots(ctx context.Context, s target.Session) error {
	if err := put(ctx, s, keys[0]); err != nil { // connect
		return err
	}

	before := t.cluster.Snapshots()
	wait, cancel := context.WithTimeout(ctx, snapshotTimeout)
	defer cancel()

	var verified bool
	done := make(chan struct{})
	go func() {
		defer close(done)
		for !verified && platform.Sleep(wait, snapshotPoll) == nil {
			verified = allSnapshotted(before, t.cluster.Snapshots(), time.Now())
		}
	}()

	res, err := t.writeAtRate(ctx, s, func(n int) bool {
		select {
		case <-done:
			return n < t.Scale.SnapshotEvery
		default:
			return true
		}
	})

	cancel()
	<-done
	if err != nil {
		return err
	}
	if !verified {
		return fmt.Errorf("not every node wrote a snapshot within %s", snapshotTimeout)
	}
	return t.addLatencies(res)
}

// allSnapshotted reports whether every node has a complete snapshot that it did not have before.
func allSnapshotted(before, after []map[string]time.Time, now time.Time) bool {
	for i, files := range after {
		found := false
		for path, modified := range files {
			_, old := before[i][path]
			complete := now.Sub(modified) >= snapshotIdle
			if complete && !old {
				found = true
			}
		}
		if !found {
			return false
		}
	}
	return true
}
