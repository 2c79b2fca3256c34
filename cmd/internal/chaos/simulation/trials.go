package simulation

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/internal/testing/testdisk"
)

// trial is a fault that stays in effect while every scenario runs. A majority remains healthy, so every
// operation must have its usual outcome, within progressLimit.
type trial struct {
	description string
	sick        []*machine
	// impairsPeers and impairsClients say which links of the sick machines are affected.
	impairsPeers   bool
	impairsClients bool

	// inject starts the fault. It may keep running until ctx is done.
	inject func(ctx context.Context)
	// warmUp is how long the fault runs before progress is required.
	warmUp time.Duration
	// isFinite is set if inject returns by itself. The trial then waits for it before anything disturbs it.
	isFinite bool
	// minDuration is how long it runs after that, even if the scenarios have finished.
	minDuration time.Duration

	// start is the time from which progress is required. runTrial sets it.
	start time.Duration
	// clientStalls counts how often the responses of all nodes have stalled.
	clientStalls atomic.Int64
}

const (
	// trialLead is the time that scenarios have to prepare before the fault.
	trialLead = time.Second
	// maxConnections limits how often a client connects to a node during a trial, in which no connection breaks.
	maxConnections = 4
)

// try runs a trial in a healthy cluster. The sick hosts must be a minority of the members. Others are ignored,
// because the operator may have replaced them.
func (s *Simulation) try(ctx context.Context, sick []string, t *trial) error {
	return s.whenStable(ctx, func(*machine) error {
		t.sick = slices.DeleteFunc(s.named(sick), s.isRetired)
		if limit := (s.nodes - 1) / 2; len(t.sick) > limit {
			return fmt.Errorf("%d of %d nodes would be sick, want at most %d", len(t.sick), s.nodes, limit)
		}

		for _, m := range t.sick {
			t.description += fmt.Sprintf(", %s %s", m.process().openNode().Status().Role, m.Name)
		}
		return s.runTrial(ctx, t)
	})
}

// arrangeNodes returns the machines that a user may call, usually with a sick one first. It leaves out
// those that cannot tell the user to go elsewhere, which a dead machine could not either.
func (t *trial) arrangeNodes(u *user) []*machine {
	healthy := slices.DeleteFunc(slices.Clone(u.nodes), func(m *machine) bool { return slices.Contains(t.sick, m) })
	isHostCutOff := u.access == viaEmbedded && t.impairsPeers
	switch {
	case t.impairsClients, isHostCutOff:
		return healthy
	case u.rand.IntN(3) == 0:
		return slices.Concat(healthy, t.sick)
	default:
		return slices.Concat(t.sick, healthy)
	}
}

// runTrial runs all scenarios across the start of a fault. The cluster must be healthy.
func (s *Simulation) runTrial(ctx context.Context, t *trial) error {
	s.load.Quiet.Store(false)
	if err := s.awaitLeases(ctx); err != nil {
		return err
	}
	leases := s.tablets.leases()

	t.start = s.now() + trialLead + t.warmUp
	var users sync.WaitGroup
	for _, sc := range s.scenarios() {
		via := pick(s.rand, sc.access)
		users.Go(func() { s.runScenario(ctx, sc.run, via, t) })
	}
	cluster.Sleep(ctx, trialLead)

	s.clients.takeConnectionCounts()
	s.record("trial", "%s", t.description)
	faulty, stopFault := context.WithCancel(ctx)
	var injector sync.WaitGroup
	injector.Go(func() { t.inject(faulty) })

	cluster.Sleep(ctx, t.warmUp+t.minDuration)
	users.Wait()
	if t.isFinite {
		injector.Wait()
	}
	if err := s.tablets.renew(ctx, leases); err != nil {
		s.history.Violation("%v, with %s", err, t.description)
	}
	s.checkConnections(t)

	s.isBurstCostly.Store(false) // a new member would replay the whole burst

	// These disturb the other scenarios, so they run alone.
	procedure := pick(s.rand, s.procedures())
	s.runScenario(ctx, procedure, pick(s.rand, anyAccess), t)

	stopFault()
	injector.Wait()
	s.heal()
	s.removeGuest(ctx)
	return nil
}

// checkConnections reports the clients that have dialed a node too often during a trial.
func (s *Simulation) checkConnections(t *trial) {
	for made, count := range s.clients.takeConnectionCounts() {
		limit := maxConnections
		if strings.HasPrefix(made.client, loadClient) { // their leases are too short to wait for the end of a stall
			limit += int(t.clientStalls.Load())
		}
		if count > limit {
			s.history.Violation("the %s client connected to %s %d times, limit %d, with %s",
				made.client, made.addr, count, limit, t.description)
		}
	}
}

// awaitLeases waits until the tablet servers are registered, and any restore's grace period is over.
func (s *Simulation) awaitLeases(ctx context.Context) error {
	err := cluster.Until(ctx, membershipTimeout, func(ctx context.Context) string {
		cluster.Sleep(ctx, 500*time.Millisecond)
		if err := s.tablets.renew(ctx, s.tablets.leases()); err != nil {
			return err.Error()
		}

		leader := s.leader()
		if leader == nil {
			return "there is no leader"
		}
		c := leader.process().openNode().State().Cluster()
		if c.SessionGrace.Remaining(c.Lease) > 0 || c.ServerGrace.Remaining(c.Lease) > 0 {
			return "the grace period of a restore is not over"
		}
		return ""
	})
	if err != nil {
		return fmt.Errorf("%w; %s", err, s.describe())
	}
	return nil
}

// TrySilence is the baseline for the other trials: the machines are as good as dead.
func (s *Simulation) TrySilence(ctx context.Context, sick []string) error {
	t := &trial{description: "silence", impairsPeers: true, impairsClients: true}
	t.inject = func(context.Context) { s.must(s.cluster.Pause(names(t.sick)...)) }
	return s.try(ctx, sick, t)
}

// TryFailedDisk runs a trial with disks in the given mode.
func (s *Simulation) TryFailedDisk(ctx context.Context, sick []string, mode testdisk.Mode) error {
	t := &trial{description: "disk mode " + string(mode)}
	t.inject = func(context.Context) { s.must(s.cluster.Disk(mode, names(t.sick)...)) }
	return s.try(ctx, sick, t)
}

// TrySlowDisk runs a trial with slow syncs.
func (s *Simulation) TrySlowDisk(ctx context.Context, sick []string, syncTime time.Duration) error {
	t := &trial{description: fmt.Sprintf("syncs of %s", syncTime)}
	t.inject = func(context.Context) { s.must(s.cluster.SlowDisk(syncTime, names(t.sick)...)) }
	return s.try(ctx, sick, t)
}

// TrySlowApply runs a trial in which each command takes the machines a long time.
func (s *Simulation) TrySlowApply(ctx context.Context, sick []string, delay time.Duration) error {
	t := &trial{description: fmt.Sprintf("applies of %s", delay)}
	t.inject = func(ctx context.Context) {
		for _, m := range t.sick {
			m.applyDelay.Store(int64(delay))
			defer m.applyDelay.Store(0)
		}
		<-ctx.Done()
	}
	return s.try(ctx, sick, t)
}

// TryNarrowLinks runs a trial with little bandwidth to the other nodes, and optionally to the clients.
func (s *Simulation) TryNarrowLinks(ctx context.Context, sick []string, bitsPerSecond int64, clients bool) error {
	t := &trial{
		description:    fmt.Sprintf("links of %d bit/s (to clients: %t)", bitsPerSecond, clients),
		impairsPeers:   true,
		impairsClients: clients,
	}
	t.inject = func(context.Context) {
		for _, m := range t.sick {
			s.must(s.cluster.Throttle(m.Name, bitsPerSecond, clients))
		}
	}
	return s.try(ctx, sick, t)
}

// TryStalls runs a trial that stops the machines again and again, as swapping or a CPU quota does.
func (s *Simulation) TryStalls(ctx context.Context, sick []string, stall, gap time.Duration) error {
	t := &trial{description: fmt.Sprintf("stalls of %s, %s apart", stall, gap), impairsPeers: true, impairsClients: true}
	t.inject = repeatStalls(stall, gap, func(isStalled bool) {
		if isStalled {
			s.must(s.cluster.Pause(names(t.sick)...))
		} else {
			s.must(s.cluster.Resume(names(t.sick)...))
		}
	})
	return s.try(ctx, sick, t)
}

// TryClientStalls runs a trial in which all nodes stall from the clients' point of view, so that none is better.
func (s *Simulation) TryClientStalls(ctx context.Context, stall, gap time.Duration) error {
	t := &trial{
		description: fmt.Sprintf("client links that stall for %s, %s apart", stall, gap),
		minDuration: 20 * time.Second,
	}
	t.inject = repeatStalls(stall, gap, func(isStalled bool) {
		if isStalled {
			t.clientStalls.Add(1)
		}
		s.must(s.cluster.BlockResponses(isStalled))
	})
	return s.try(ctx, nil, t)
}

func repeatStalls(stall, gap time.Duration, set func(stalled bool)) func(context.Context) {
	return func(ctx context.Context) {
		for ctx.Err() == nil {
			set(true)
			cluster.Sleep(ctx, stall)
			set(false)
			cluster.Sleep(ctx, gap)
		}
	}
}
