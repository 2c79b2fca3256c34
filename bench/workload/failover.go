package workload

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/stavedb/stave/bench/cluster"
	"github.com/stavedb/stave/bench/load"
	"github.com/stavedb/stave/bench/report"
	"github.com/stavedb/stave/internal/base/platform"
)

// These constants set the timing of the failover workloads. Writes start at a fixed rate without
// waiting for earlier writes, so that hanging calls do not hide the recovery.
const (
	// writeEvery is the interval between two writes of one client, and thus the resolution.
	writeEvery   = 15 * time.Millisecond
	writeTimeout = 2 * time.Second
	// steadyWrites is the number of acknowledged writes that each client needs before a fault is
	// injected, and again afterward to show that it has recovered.
	steadyWrites    = 33
	failoverTimeout = 45 * time.Second
)

// acks records the acknowledged writes of one client in the order of their acknowledgment.
type acks struct {
	mu   sync.Mutex
	list []ack
}

type ack struct{ started, finished time.Time }

func (a *acks) add(started time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.list = append(a.list, ack{started: started, finished: time.Now()})
}

// startedAfter counts the acknowledged writes that started after t. Unlike a late acknowledgment
// from the old leader, such a write shows that there is a new leader.
func (a *acks) startedAfter(t time.Time) (n int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, w := range a.list {
		if w.started.After(t) {
			n++
		}
	}
	return n
}

// longestGap returns the longest interval between two consecutive acknowledgments, considering only
// intervals that end after t.
func (a *acks) longestGap(t time.Time) (longest time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for i := 1; i < len(a.list); i++ {
		if a.list[i].finished.After(t) {
			longest = max(longest, a.list[i].finished.Sub(a.list[i-1].finished))
		}
	}
	return longest
}

// clientAcks has one element per client. The clients are evaluated separately, so that one that has
// recovered does not hide the outage of another.
type clientAcks []acks

// isSteadySince reports whether every client has steadyWrites acknowledged writes that started after t.
func (c clientAcks) isSteadySince(t time.Time) bool {
	for i := range c {
		if c[i].startedAfter(t) < steadyWrites {
			return false
		}
	}
	return true
}

// longestGap returns the longest gap of any client.
func (c clientAcks) longestGap(t time.Time) (longest time.Duration) {
	for i := range c {
		longest = max(longest, c[i].longestGap(t))
	}
	return longest
}

// fault makes the leader fail. After end has returned, the node can be started again.
type fault func(ctx context.Context, leader int) (end func() error, err error)

func killLeader(ctx context.Context, t *trial) error {
	return t.measureFailovers(ctx, func(_ context.Context, leader int) (func() error, error) {
		t.cluster.Kill(leader)
		return func() error { return nil }, nil
	})
}

func silenceLeader(ctx context.Context, t *trial) error {
	return t.measureFailovers(ctx, func(ctx context.Context, leader int) (func() error, error) {
		return t.cluster.Silence(ctx, leader)
	})
}

func (t *trial) measureFailovers(ctx context.Context, f fault) error {
	if err := t.start(ctx, cluster.Tuning{}); err != nil {
		return err
	}
	if err := t.warmUp(ctx, t.warmupDuration(t.system())/8); err != nil {
		return err
	}

	var errs error
	for round := range t.Reps {
		if err := t.cluster.Run(ctx); err != nil {
			return errors.Join(errs, err)
		}
		if err := t.measureFailover(ctx, f); err != nil {
			errs = errors.Join(errs, fmt.Errorf("round %d: %w", round+1, err))
		}
	}
	return errs
}

// measureFailover injects a fault while one client per server is writing, and records the longest gap
// between two acknowledgments to the same client.
func (t *trial) measureFailover(ctx context.Context, f fault) (err error) {
	var writer sync.WaitGroup
	defer writer.Wait()

	ctx, cancel := context.WithTimeout(ctx, failoverTimeout)
	defer cancel()

	clients := trial{cluster: t.cluster}
	defer func() { err = errors.Join(err, clients.cleanUp()) }()

	sessions, err := clients.openSpread(ctx, len(t.cluster.Endpoints()))
	if err != nil {
		return err
	}

	a := make(clientAcks, len(sessions))
	interval := writeEvery / time.Duration(len(sessions))
	writer.Go(func() {
		// Failed writes are expected, and the loop stops only when ctx is done.
		_, _ = load.Paced(ctx, interval, func(int) bool { return true }, func(ctx context.Context, _, n int) error {
			ctx, cancel := context.WithTimeout(ctx, writeTimeout)
			defer cancel()
			client := n % len(sessions)
			started := time.Now()
			err := put(ctx, sessions[client], pickKey(0, n))
			if err != nil {
				return err
			}

			a[client].add(started)
			return nil
		})
	})

	awaitWrites := func(when string) error {
		for since := time.Now(); !a.isSteadySince(since); {
			if err := platform.Sleep(ctx, 20*time.Millisecond); err != nil {
				return fmt.Errorf("no steady writes %s the fault: %w", when, err)
			}
		}
		return nil
	}

	if err := awaitWrites("before"); err != nil {
		return err
	}

	leader, err := t.cluster.Leader(ctx)
	if err != nil {
		return err
	}

	failed := time.Now()
	end, err := f(ctx, leader)
	if err != nil {
		return err
	}
	if err := awaitWrites("after"); err != nil {
		return errors.Join(err, end())
	}

	t.add(report.Millis, millis(a.longestGap(failed)))
	return end()
}
