package simulation

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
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
	// minDuration is how long it runs after that, even if the scenarios have finished.
	minDuration time.Duration

	// start is the time from which progress is required. runTrial sets it.
	start time.Duration
}

const (
	// trialLead is the time that scenarios have to prepare before the fault.
	trialLead = time.Second
	// maxConnections limits how often a client connects to a node during a trial, in which no connection breaks.
	maxConnections = 4
)

// sickness returns the fault for one kind of trial. It picks a minority, and lets plan describe the rest.
func sickness(plan func(*world, *trial)) func(context.Context, *simulation) error {
	return func(ctx context.Context, s *simulation) error {
		return s.whenStable(ctx, func(leader *machine) error {
			t := &trial{sick: s.pickMinority(leader)}
			plan(s.world, t)
			for _, m := range t.sick {
				t.description += fmt.Sprintf(", %s %s", m.process().openNode().Status().Role, m.name)
			}
			return s.runTrial(ctx, t)
		})
	}
}

func (s *simulation) pickMinority(leader *machine) []*machine {
	r := s.world.rand
	candidates := s.world.others(leader)
	size := 1 + r.IntN(len(candidates)/2)
	r.Shuffle(len(candidates), func(i, k int) { candidates[i], candidates[k] = candidates[k], candidates[i] })
	if r.IntN(2) == 0 {
		candidates[0] = leader
	}
	return candidates[:size]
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
func (s *simulation) runTrial(ctx context.Context, t *trial) error {
	w := s.world
	w.calls.quiet.Store(false)
	if err := s.awaitLeases(ctx); err != nil {
		return err
	}
	leases := w.tablets.leases()

	t.start = w.now() + trialLead + t.warmUp
	var users sync.WaitGroup
	for _, sc := range scenarios {
		via := pick(w.rand, sc.access)
		users.Go(func() { w.runScenario(ctx, sc.run, via, t) })
	}
	cluster.Sleep(ctx, trialLead)

	w.clients.takeConnectionCounts()
	w.record("trial", "%s", t.description)
	faulty, stopFault := context.WithCancel(ctx)
	var injector sync.WaitGroup
	injector.Go(func() { t.inject(faulty) })

	cluster.Sleep(ctx, t.warmUp+t.minDuration)
	users.Wait()
	if err := w.tablets.renew(ctx, leases); err != nil {
		w.calls.Violation("%v, with %s", err, t.description)
	}
	for connection, count := range w.clients.takeConnectionCounts() {
		if count > maxConnections {
			w.calls.Violation("%s %d times, limit %d, with %s", connection, count, maxConnections, t.description)
		}
	}

	w.isBurstCostly.Store(false) // a new member would replay the whole burst

	// These disturb the other scenarios, so they run alone.
	procedure := pick(w.rand, s.procedures())
	w.runScenario(ctx, procedure, pick(w.rand, anyAccess), t)

	stopFault()
	injector.Wait()
	if err := w.heal(); err != nil {
		return err
	}
	s.removeGuest(ctx)
	return nil
}

// awaitLeases waits until the tablet servers are registered, and any restore's grace period is over.
func (s *simulation) awaitLeases(ctx context.Context) error {
	w := s.world
	err := cluster.Until(ctx, membershipTimeout, func(ctx context.Context) string {
		cluster.Sleep(ctx, 500*time.Millisecond)
		if err := w.tablets.renew(ctx, w.tablets.leases()); err != nil {
			return err.Error()
		}

		leader := w.leader()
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
		return fmt.Errorf("%w; %s", err, w.describe())
	}
	return nil
}

// logUniform returns a value between two limits, with the same chance for each order of magnitude.
func logUniform[T ~int64](r *rand.Rand, low, high T) T {
	return T(float64(low) * math.Pow(float64(high)/float64(low), r.Float64()))
}

// onEachSick sets the trial's fault.
func (t *trial) onEachSick(inject func(*machine)) {
	t.inject = func(context.Context) {
		for _, m := range t.sick {
			inject(m)
		}
	}
}

// planSilence is the baseline for the other trials: the machines are as good as dead.
func planSilence(w *world, t *trial) {
	t.description = "silence"
	t.impairsPeers = true
	t.impairsClients = true
	t.onEachSick(func(m *machine) { w.freeze(m, true) })
}

func planFailedDisk(w *world, t *trial) {
	mode := pick(w.rand, []cluster.DiskMode{cluster.DiskFull, cluster.DiskStall})
	t.description = "disk mode " + string(mode)
	t.onEachSick(func(m *machine) { _ = m.process().disk.Set(mode) }) // the mode is valid
}

func planSlowDisk(w *world, t *trial) {
	fsync := logUniform(w.rand, 100*time.Millisecond, 5*time.Second).Round(time.Millisecond)
	t.description = fmt.Sprintf("syncs of %s", fsync)
	t.onEachSick(func(m *machine) { m.fsync.Store(int64(fsync)) })
}

func planSlowApply(w *world, t *trial) {
	delay := logUniform(w.rand, 5*time.Millisecond, 30*time.Second).Round(time.Millisecond)
	t.description = fmt.Sprintf("applies of %s", delay)
	t.onEachSick(func(m *machine) { m.process().applyDelay.Store(int64(delay)) })
}

func planNarrowLinks(w *world, t *trial) {
	bandwidth := logUniform[int64](w.rand, 10e3, 1e6)
	t.impairsPeers = true
	t.impairsClients = w.rand.IntN(2) == 0
	t.description = fmt.Sprintf("links of %d bit/s (to clients: %t)", bandwidth, t.impairsClients)

	var hosts []string
	for _, m := range w.all() {
		hosts = append(hosts, m.name)
	}
	if t.impairsClients {
		hosts = append(hosts, cluster.ClientHost)
	}
	t.onEachSick(func(m *machine) {
		for _, host := range hosts {
			w.net.Throttle(m.name, host, bandwidth)
			w.net.Throttle(host, m.name, bandwidth)
		}
	})
}

// planStalls stops the machines again and again, as swapping or a CPU quota does.
func planStalls(w *world, t *trial) {
	stall := logUniform(w.rand, 300*time.Millisecond, 4*time.Second).Round(time.Millisecond)
	gap := logUniform(w.rand, 20*time.Millisecond, time.Second).Round(time.Millisecond)
	t.description = fmt.Sprintf("stalls of %s, %s apart", stall, gap)
	t.impairsPeers = true
	t.impairsClients = true
	t.inject = repeatStalls(stall, gap, func(stalled bool) {
		for _, m := range t.sick {
			w.freeze(m, stalled)
		}
	})
}

// planClientStalls makes all nodes stall from the clients' point of view, so that none is better.
func planClientStalls(w *world, t *trial) {
	stall := logUniform(w.rand, time.Second, 2*time.Second).Round(time.Millisecond)
	gap := logUniform(w.rand, 300*time.Millisecond, time.Second).Round(time.Millisecond)
	t.description = fmt.Sprintf("client links that stall for %s, %s apart", stall, gap)
	t.sick = nil
	t.minDuration = 20 * time.Second
	t.inject = repeatStalls(stall, gap, w.cutResponses)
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

// During a burst, a write to burstKey takes burstCost on every node.
const (
	burstKey  = "burst"
	burstCost = 20 * time.Millisecond
)

// planBurst overloads the cluster with callers that time out. Progress is required once they stop.
func planBurst(w *world, t *trial) {
	callers := 30 + w.rand.IntN(30)
	timeout := logUniform(w.rand, 200*time.Millisecond, 500*time.Millisecond).Round(time.Millisecond)
	via := pick(w.rand, []access{viaBatched, viaUnbatched, viaEmbedded, viaGRPC})
	t.warmUp = time.Duration(4+w.rand.IntN(6)) * time.Second
	t.description = fmt.Sprintf("a burst of %d callers through %s for %s, with timeouts of %s",
		callers, via, t.warmUp, timeout)
	t.sick = nil

	overload := func(u *user) {
		var group sync.WaitGroup
		for range callers {
			group.Go(func() { u.writeImpatiently(timeout) })
		}
		group.Wait()
	}
	t.inject = func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, t.warmUp)
		defer cancel()
		w.isBurstCostly.Store(true)
		w.runScenario(ctx, overload, via, nil)
	}
}

// writeImpatiently starts a write at every interval, and abandons the previous one.
func (u *user) writeImpatiently(interval time.Duration) {
	for u.ctx.Err() == nil {
		ctx, cancel := context.WithTimeout(u.ctx, interval)
		if u.client != nil {
			_, _ = u.client.Do(ctx, catalog.PutKV{Key: burstKey})
		} else {
			_, _ = invoke(ctx, u.world.clients.grpcTo(u.nodes[0]), &pb.PutRequest{Key: burstKey})
		}
		<-ctx.Done()
		cancel()
	}
}
