package simulation

import (
	"context"
	"errors"
	"fmt"
	"math"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/raftnode"
)

// These are the time limits for a cluster to recover after its faults are cleared.
const (
	writeTimeout      = 10 * time.Second
	membershipTimeout = 60 * time.Second
	convergeTimeout   = 30 * time.Second
)

// simulation is the state of one run.
type simulation struct {
	world    *world
	operator *operator
	saved    *saved
	guest    *machine // see startGuest
	sameIDs  bool     // if true, nodes keep their IDs when their machines are replaced
}

// History is the result of a simulation.
type History struct {
	world *world
	knobs string
	// Problem is not nil if the cluster did not recover after it was healed.
	Problem error
}

// Run runs the simulation for one seed. It must be called in its own synctest bubble. It shrinks the
// knobs, so no other node or client may be running in the process.
func Run(ctx context.Context, cfg Config) (*History, error) {
	return run(ctx, cfg, (*simulation).injectFaults)
}

// run forms a cluster, calls disturb while the cluster is under load, and checks that it recovers.
func run(ctx context.Context, cfg Config, disturb func(*simulation, context.Context) error) (*History, error) {
	knobs := knob.Shrink(cfg.Seed, cfg.StandardKnobs...)
	defer knobs.Restore()

	w, err := newWorld(cfg)
	if err != nil {
		return nil, err
	}
	defer w.shutDown()

	s := &simulation{world: w, operator: newOperator(w), sameIDs: w.rand.IntN(2) == 0}
	w.record("begin", "%d nodes, snapshot threshold %d, link latency %s, write latency %s, same IDs %t", w.nodes,
		w.threshold, w.latency, w.writeLatency, s.sameIDs)
	if err := s.form(ctx); err != nil {
		return &History{world: w, knobs: knobs.String(), Problem: err}, nil
	}

	load, stopLoad := context.WithCancel(ctx)
	rest, stopRest := context.WithCancel(ctx)
	var tasks sync.WaitGroup
	tasks.Go(func() { w.runLoad(load) })
	tasks.Go(func() { s.operator.run(rest) })
	tasks.Go(func() { w.inspector.run(rest) })

	faultErr := disturb(s, ctx)
	w.keepStacks(faultErr)
	recoveryErr := s.recover(ctx, stopLoad)
	w.keepStacks(recoveryErr)

	stopLoad()
	stopRest()
	tasks.Wait()
	return &History{world: w, knobs: knobs.String(), Problem: errors.Join(faultErr, recoveryErr)}, nil
}

// runLoad runs the background workloads until ctx is done.
func (w *world) runLoad(ctx context.Context) {
	var callers sync.WaitGroup
	for i, remote := range []*client.Client{nil, nil, w.clients.forgetful} {
		k := w.calls.caller(i)
		k.remote = remote
		callers.Go(func() { k.run(ctx, 150*time.Millisecond) })
	}
	callers.Go(func() { w.calls.caller(9).fill(ctx) })
	callers.Go(func() { w.calls.contendForLock(ctx) })
	callers.Go(func() { w.tablets.run(ctx) })

	// Sessions add log entries even while the callers are quiet, which can hide bugs that need an idle log.
	if w.cfg.Seed%2 == 1 {
		callers.Go(func() { w.runZnodeLoad(ctx) })
		callers.Go(func() { w.runRandomScenarios(ctx) })
	}
	callers.Wait()
}

// keepStacks calls captureStacks if err is not nil.
func (w *world) keepStacks(err error) {
	if err != nil {
		w.captureStacks()
	}
}

// captureStacks captures the stacks of all goroutines, unless that has been done before.
func (w *world) captureStacks() {
	w.stacksOnce.Do(func() {
		all := make([]byte, 16<<20)
		w.stacks = all[:runtime.Stack(all, true)]
	})
}

// shutDown shuts down all processes.
func (w *world) shutDown() {
	w.connect()
	w.clients.close()
	for _, m := range w.all() {
		if p := m.process(); p != nil {
			_ = p.disk.Set(cluster.DiskHealthy) // the mode is valid
			p.port.dead.Store(true)
			w.net.Crash(m.name)
			w.background.Go(p.close)
		}
	}
	w.background.Wait()
}

// injectFaults injects random rounds of faults, one trial and one mistake.
func (s *simulation) injectFaults(ctx context.Context) error {
	r := s.world.rand
	cluster.Sleep(ctx, 2*time.Second)

	rounds := 3 + r.IntN(5)
	trialRound := r.IntN(rounds)
	mistakeRound := r.IntN(rounds)
	for round := range rounds {
		if round == mistakeRound {
			if err := s.injectAlone(ctx, mistakes); err != nil {
				return err
			}
		}
		if round == trialRound {
			if err := s.injectAlone(ctx, trials); err != nil {
				return err
			}
		}
		if err := s.injectRound(ctx); err != nil {
			return err
		}
	}
	return nil
}

// injectAlone heals the cluster, and injects one of the candidates.
func (s *simulation) injectAlone(ctx context.Context, candidates []fault) error {
	f, ok := s.choose(candidates)
	if !ok {
		return nil
	}
	if err := s.world.heal(); err != nil {
		return err
	}
	if err := s.awaitMembershipChange(ctx); err != nil {
		return err
	}

	s.world.count(f.kind)
	return f.do(ctx, s)
}

// injectRound injects one or two faults, and usually heals them.
func (s *simulation) injectRound(ctx context.Context) error {
	r := s.world.rand
	s.world.calls.quiet.Store(false)
	for range 1 + r.IntN(2) {
		f, ok := s.choose(faults)
		if !ok {
			return nil
		}
		if err := f.do(ctx, s); err != nil {
			return fmt.Errorf("%s: %w", f.kind, err)
		}
		cluster.Sleep(ctx, time.Duration(r.IntN(700))*time.Millisecond)
	}

	cluster.Sleep(ctx, time.Duration(500+r.IntN(3000))*time.Millisecond)
	if r.IntN(4) == 0 {
		return nil // the next faults add to these
	}

	if err := s.world.heal(); err != nil {
		return err
	}
	if r.IntN(3) == 0 {
		if err := s.readEverywhere(ctx); err != nil {
			return err
		}
	}
	cluster.Sleep(ctx, time.Duration(r.IntN(3000))*time.Millisecond)
	return nil
}

// awaitMembershipChange waits until the operator of a healed cluster is idle.
func (s *simulation) awaitMembershipChange(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, membershipTimeout)
	defer cancel()
	if err := s.operator.awaitIdle(ctx); err != nil {
		return fmt.Errorf("membership change is still incomplete %s after healing; %s", membershipTimeout, s.world.describe())
	}
	return nil
}

// readEverywhere waits until every member serves linearizable reads, which shows that it has found
// a leader again.
func (s *simulation) readEverywhere(ctx context.Context) error {
	for _, m := range s.world.members() {
		if m.process().openNode() == nil {
			continue // the node is waiting to be added
		}

		for end := s.world.now() + convergeTimeout; !s.world.isRetired(m); { // the operator may replace the machine meanwhile
			call := s.world.now()
			try, cancel := context.WithTimeout(ctx, 2*time.Second)
			st, err := m.process().openNode().Read(try, raftnode.Linearizable)
			cancel()
			if err == nil {
				s.world.calls.recordReads(m.name, call, st, 100)
				break
			}
			if s.world.now() > end {
				return fmt.Errorf("%s is not serving reads %s after healing: %w; %s",
					m.name, convergeTimeout, err, s.world.describe())
			}
			cluster.Sleep(ctx, 20*time.Millisecond) // an isolated node fails the read immediately
		}
	}
	return nil
}

func (s *simulation) choose(candidates []fault) (fault, bool) {
	var all []fault
	for _, f := range candidates {
		selected := len(s.world.cfg.Only) == 0 || slices.Contains(s.world.cfg.Only, f.kind)
		if !selected || slices.Contains(s.world.cfg.Off, f.kind) {
			continue
		}
		for range f.weight {
			all = append(all, f)
		}
	}

	if len(all) == 0 {
		return fault{}, false
	}
	return pick(s.world.rand, all), true
}

// recover heals the cluster for the last time and returns an error if it does not recover in time.
func (s *simulation) recover(ctx context.Context, stopLoad func()) error {
	if err := s.world.heal(); err != nil {
		return err
	}
	if err := s.checkWritable("healing"); err != nil {
		return err
	}

	if err := s.awaitMembershipChange(ctx); err != nil {
		return err
	}

	stopLoad()
	if err := s.awaitEqual(ctx); err != nil {
		return err
	}

	s.readAll(ctx)
	return s.world.checkZooKeeperPorts(ctx)
}

// checkWritable checks that some node accepts a write within writeTimeout. The since argument describes the
// preceding event, for use in the error message.
func (s *simulation) checkWritable(since string) error {
	started := time.Now()
	k := s.world.calls.caller(8)
	for time.Since(started) < writeTimeout {
		k.write("alive", catalog.PutKV{Key: "alive"})
		if s.world.calls.WroteSince(started, 2*writeTimeout) { // the last attempt may finish after the deadline
			return nil
		}
	}
	return fmt.Errorf("no write succeeded within %s after %s; %s", writeTimeout, since, s.world.describe())
}

// awaitEqual waits up to convergeTimeout for all members to reach the same state.
func (s *simulation) awaitEqual(ctx context.Context) error {
	deadline := s.world.now() + convergeTimeout
	for !s.hasConverged(ctx) {
		if s.world.now() > deadline {
			return fmt.Errorf("members have not converged %s after the load stopped; %s", convergeTimeout, s.world.describe())
		}
		cluster.Sleep(ctx, 50*time.Millisecond)
	}
	return nil
}

// hasConverged reports whether all members are open and at the same point. It also checks their hashes.
func (s *simulation) hasConverged(ctx context.Context) bool {
	points := map[point]bool{}
	open := 0
	for _, m := range s.world.members() {
		if m.process().exitErr() != nil {
			return false
		}

		n := m.process().openNode()
		if n == nil {
			continue
		}
		st, err := n.Read(ctx, raftnode.Stale)
		if err != nil {
			continue
		}

		points[point{incarnation: st.Incarnation(), revision: st.Revision()}] = true
		s.world.inspector.checkState(m.name, st)
		open++
	}
	return open == len(s.world.members()) && len(points) == 1
}

// readAll reads every key that was ever written, on every member.
func (s *simulation) readAll(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, convergeTimeout)
	defer cancel()

	for _, m := range s.world.members() {
		n := m.process().openNode()
		call := s.world.now()
		st, err := n.Read(ctx, raftnode.Linearizable)
		if err != nil {
			s.world.calls.Violation("read on %s failed after recovery: %v", m.name, err)
			continue
		}
		if err := st.Check(); err != nil {
			s.world.calls.Violation("invariant violated on %s: %v", m.name, err)
		}
		s.world.calls.recordReads(m.name, call, st, math.MaxInt)
	}
}

// recordReads records a linearizable read that returned st. It adds one read to the history for
// each object that recent calls accessed. The parameter named last is the number of recent calls to
// consider.
func (c *calls) recordReads(by string, call time.Duration, st *state.State, last int) {
	c.world.inspector.checkState(by, st)
	now := c.world.now()
	for _, o := range c.Objects(last) {
		seen := lookupObject(st, o)
		c.Add(history.Op{Caller: 10, Object: o, Call: call, Return: now, Read: &seen, Revision: st.Revision()})
	}
}

// describe describes the state of every machine.
func (w *world) describe() string {
	var lines []string
	for _, m := range w.all() {
		switch n := m.process().openNode(); {
		case m.process() == nil:
			lines = append(lines, m.name+" is down")
		case n == nil:
			lines = append(lines, fmt.Sprintf("%s is not open: %v", m.name, m.process().exitErr()))
		default:
			membership := "member"
			if m.retired {
				membership = "replaced"
			}

			st := n.Status()
			var members []string
			for _, v := range st.Members {
				members = append(members, v.ID+"@"+v.RaftAddr+" "+v.Suffrage)
			}
			lines = append(lines,
				fmt.Sprintf("%s (%s) at %s: %s in term %d, leader %q, log to %d, committed %d, applied %d, %v, members %v, %v",
					m.name, membership, m.addr, st.Role, st.Term, st.Leader,
					st.LastIndex, st.CommitIndex, st.AppliedIndex, n.Err(), members, st.Health))
		}
	}
	return strings.Join(lines, "; ")
}
