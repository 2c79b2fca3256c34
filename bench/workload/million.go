package workload

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stavedb/stave/bench/cluster"
	"github.com/stavedb/stave/bench/load"
	"github.com/stavedb/stave/bench/report"
	"github.com/stavedb/stave/bench/target"
)

func idle(ctx context.Context, t *trial) error {
	if err := t.start(ctx, cluster.Tuning{}); err != nil {
		return err
	}
	return t.addMemory(ctx, report.Resident)
}

// addMemory records the resident memory of each node after an idle period.
func (t *trial) addMemory(ctx context.Context, metric string) error {
	if err := load.Sleep(ctx, t.Scale.Settle); err != nil {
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

// million loads the partitions once, and then measures memory, write latency during snapshots, and
// restarts.
func million(ctx context.Context, t *trial) error {
	t.key.Size = t.Scale.Partitions
	if err := t.start(ctx, cluster.Tuning{LargeHeap: true, SnapshotEvery: t.Scale.SnapshotEvery}); err != nil {
		return err
	}
	if err := t.warmUp(ctx, t.warmup(t.system())/4); err != nil {
		return err
	}

	err := t.withSession(ctx, func(s target.Session) error { return s.Fill(ctx, millionTable, t.key.Size) })
	if err != nil {
		return fmt.Errorf("load partitions: %w", err)
	}

	errs := []error{t.addMemory(ctx, report.Resident)}
	for range t.Reps {
		errs = append(errs, t.withSession(ctx, func(s target.Session) error { return t.duringSnapshots(ctx, s) }))
	}

	errs = append(errs, t.addBytes(report.Peak, t.cluster.PeakResident))
	for range t.Reps {
		if err := t.restart(ctx); err != nil {
			return errors.Join(append(errs, fmt.Errorf("restart: %w", err))...)
		}
	}
	return errors.Join(append(errs, t.addMemory(ctx, report.Restarted))...)
}

// withSession calls f with a new session on the current leader.
func (t *trial) withSession(ctx context.Context, f func(target.Session) error) (err error) {
	t.leader, err = t.cluster.Leader(ctx)
	if err != nil {
		return err
	}
	s, err := target.Open(ctx, t.cluster, t.direct())
	if err != nil {
		return err
	}
	return errors.Join(f(s), s.Close())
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
	if err == nil {
		t.add(report.Restart, millis(took))
	}
	return err
}

const (
	// snapshotIdle is how long a snapshot file must be unmodified to count as complete.
	snapshotIdle = time.Second
	// snapshotPoll is the interval between checks for new snapshots.
	snapshotPoll    = 200 * time.Millisecond
	snapshotTimeout = time.Minute
)

// duringSnapshots measures write latency at a fixed rate. It writes at least Scale.SnapshotEvery
// times, and continues until every node has written a whole snapshot.
func (t *trial) duringSnapshots(ctx context.Context, s target.Session) error {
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
		for !verified && load.Sleep(wait, snapshotPoll) == nil {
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
	if err == nil && !verified {
		err = fmt.Errorf("not every node wrote a snapshot within %s", snapshotTimeout)
	}
	if err != nil {
		return err
	}
	return t.addLatencies(res)
}

// allSnapshotted reports whether every node has a complete snapshot that it did not have before.
func allSnapshotted(before, after []map[string]time.Time, now time.Time) bool {
	for i, files := range after {
		found := false
		for path, modified := range files {
			_, old := before[i][path]
			found = found || !old && now.Sub(modified) >= snapshotIdle
		}
		if !found {
			return false
		}
	}
	return true
}
