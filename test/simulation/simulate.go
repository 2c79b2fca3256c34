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
	"github.com/stavedb/stave/raftnode"
	"github.com/stavedb/stave/test/jepsen/testcluster"
	"github.com/stavedb/stave/test/jepsen/testhistory"
)

// Time limits for a healed cluster.
const (
	writeWithin   = 10 * time.Second
	membersWithin = 60 * time.Second
	equalWithin   = 30 * time.Second
)

// simulation is a running simulation of one history.
type simulation struct {
	w       *world
	op      *operator
	saved   *saved
	sameIDs bool // nodes keep their ids when their machines are replaced
}

// History is the result of a simulation.
type History struct {
	w *world
	// Problem is the error if the healed cluster did not recover; nil if it did.
	Problem error
}

// Run makes the history of a seed. It must be called in its own bubble.
func Run(ctx context.Context, cfg Config) *History {
	w := newWorld(cfg)
	s := &simulation{w: w, op: newOperator(w), sameIDs: w.r.IntN(2) == 0}
	w.note("begin", "%d nodes, snapshots after %d entries, links %s, writes %s, same ids %t", w.nodes, w.threshold, w.latency, w.writeTakes, s.sameIDs)
	s.form(ctx)
	load, endLoad := context.WithCancel(ctx)
	rest, endRest := context.WithCancel(ctx)
	var callers, others sync.WaitGroup
	for i := range 3 {
		callers.Go(func() { w.calls.caller(i).run(load, 150*time.Millisecond) })
	}
	callers.Go(func() { w.calls.caller(9).fill(load) })
	callers.Go(func() { w.calls.contendForLock(load) })
	others.Go(func() { s.op.run(rest) })
	others.Go(func() { w.calls.observe(rest) })
	err := s.injectFaults(ctx)
	w.keepStacks(err)
	err = errors.Join(err, s.recover(ctx, endLoad))
	w.keepStacks(err)
	endLoad()
	callers.Wait()
	endRest()
	others.Wait()
	w.end()
	return &History{w: w, Problem: err}
}

// keepStacks keeps the stacks of all goroutines at the first error.
func (w *world) keepStacks(err error) {
	if err != nil && w.stacks == nil {
		all := make([]byte, 16<<20)
		w.stacks = all[:runtime.Stack(all, true)]
	}
}

// end closes all processes.
func (w *world) end() {
	w.connect()
	for _, m := range w.all() {
		if p := m.process(); p != nil {
			_ = p.disk.Set(testcluster.DiskGood) //nolint:errcheck // the mode is known
			p.port.dead.Store(true)
			w.net.Crash(m.name)
			w.background.Go(p.close)
		}
	}
	w.background.Wait()
}

// injectFaults injects one fault after the other, sometimes several at once.
func (s *simulation) injectFaults(ctx context.Context) error {
	r := s.w.r
	testcluster.Rest(ctx, 2*time.Second)
	for range 3 + r.IntN(5) {
		s.w.calls.quiet.Store(false)
		for range 1 + r.IntN(2) {
			f, ok := s.choose()
			if !ok {
				return nil
			}
			if err := f.do(ctx, s); err != nil {
				return fmt.Errorf("%s: %w", f.kind, err)
			}
			testcluster.Rest(ctx, time.Duration(r.IntN(700))*time.Millisecond)
		}
		testcluster.Rest(ctx, time.Duration(500+r.IntN(3000))*time.Millisecond)
		if r.IntN(4) > 0 {
			if err := s.w.heal(); err != nil {
				return err
			}
			if r.IntN(3) == 0 {
				if err := s.readEverywhere(ctx); err != nil {
					return err
				}
			}
			testcluster.Rest(ctx, time.Duration(r.IntN(3000))*time.Millisecond)
		}
	}
	return nil
}

// readEverywhere waits until every member serves reads again. Every member must
// follow a leader again after the faults.
func (s *simulation) readEverywhere(ctx context.Context) error {
	for _, m := range s.w.members() {
		if m.process().ready() == nil {
			continue // it waits to be added
		}
		for end := s.w.now() + equalWithin; !s.w.isRetired(m); { // the operator may replace it meanwhile
			call := s.w.now()
			try, cancel := context.WithTimeout(ctx, 2*time.Second)
			st, err := m.process().node.Read(try, raftnode.Linearizable)
			cancel()
			if err == nil {
				s.w.calls.saw(m.name, call, st, 100)
				break
			}
			if s.w.now() > end {
				return fmt.Errorf("%s serves no reads %s after the heal: %w; %s", m.name, equalWithin, err, s.w.state())
			}
			testcluster.Rest(ctx, 20*time.Millisecond) // an isolated node refuses at once
		}
	}
	return nil
}

func (s *simulation) choose() (fault, bool) {
	var all []fault
	for _, f := range faults {
		if slices.Contains(s.w.cfg.Off, f.kind) || len(s.w.cfg.Only) > 0 && !slices.Contains(s.w.cfg.Only, f.kind) {
			continue
		}
		for range f.share {
			all = append(all, f)
		}
	}
	if len(all) == 0 {
		return fault{}, false
	}
	return pick(s.w.r, all), true
}

// recover heals the cluster permanently and returns an error if it does not recover
// in time.
func (s *simulation) recover(ctx context.Context, endLoad func()) error {
	if err := s.w.heal(); err != nil {
		return err
	}
	if err := s.write("the heal"); err != nil {
		return err
	}
	change, cancel := context.WithTimeout(ctx, membersWithin)
	defer cancel()
	if err := s.op.idle(change); err != nil {
		return fmt.Errorf("a change of members is not complete %s after the heal; %s", membersWithin, s.w.state())
	}
	endLoad()
	if err := s.equal(ctx); err != nil {
		return err
	}
	s.readAll(ctx)
	return nil
}

// write returns an error unless a new key can be written within 10 s at some node.
// since names the preceding event.
func (s *simulation) write(since string) error {
	began := time.Now()
	k := s.w.calls.caller(8)
	for time.Since(began) < writeWithin {
		k.write("alive", catalog.PutKV{Key: "alive"})
		if s.w.calls.WroteSince(began, 2*writeWithin) { // the last write may be late
			return nil
		}
	}
	return fmt.Errorf("no write within %s since %s; %s", writeWithin, since, s.w.state())
}

// equal waits up to 30 s until all members have the same state.
func (s *simulation) equal(ctx context.Context) error {
	for end := s.w.now() + equalWithin; ; {
		states := map[point]bool{}
		open := 0
		for _, m := range s.w.members() {
			if m.process().ended() != nil {
				break
			}
			if n := m.process().ready(); n != nil {
				if st, err := n.Read(ctx, raftnode.Stale); err == nil {
					states[point{st.Incarnation(), st.Revision()}] = true
					s.w.calls.state(m.name, st)
					open++
				}
			}
		}
		if open == len(s.w.members()) && len(states) == 1 {
			return nil
		}
		if s.w.now() > end {
			return fmt.Errorf("members are not equal %s after the load ended; %s", equalWithin, s.w.state())
		}
		testcluster.Rest(ctx, 50*time.Millisecond)
	}
}

// readAll reads every key that was ever written, at every member.
func (s *simulation) readAll(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, equalWithin)
	defer cancel()
	for _, m := range s.w.members() {
		n := m.process().ready()
		call := s.w.now()
		st, err := n.Read(ctx, raftnode.Linearizable)
		if err != nil {
			s.w.calls.Violation("read at %s after everything is well: %v", m.name, err)
			continue
		}
		if err := st.Check(); err != nil {
			s.w.calls.Violation("invariants at %s: %v", m.name, err)
		}
		s.w.calls.saw(m.name, call, st, math.MaxInt)
	}
}

// saw records a state that was read as reads of the keys of the last calls.
func (c *calls) saw(by string, call time.Duration, st *catalog.State, last int) {
	c.state(by, st)
	now := c.w.now()
	for _, o := range c.Objects(last) {
		seen := look(st, o[len("kv "):])
		c.Add(testhistory.Op{Caller: 10, Object: o, Call: call, Return: now, Read: &seen, Revision: st.Revision()})
	}
}

// state describes the state of every machine.
func (w *world) state() string {
	var lines []string
	for _, m := range w.all() {
		switch n := m.process().ready(); {
		case m.process() == nil:
			lines = append(lines, m.name+" is down")
		case n == nil:
			lines = append(lines, fmt.Sprintf("%s is not open: %v", m.name, m.process().ended()))
		default:
			st := n.Status()
			var members []string
			for _, v := range st.Members {
				members = append(members, v.ID+"@"+v.RaftAddr+" "+v.Suffrage)
			}
			lines = append(lines, fmt.Sprintf("%s (%s) at %s: %s in term %d, leader %q, log to %d, committed %d, applied %d, %v, members %v, %v",
				m.name, map[bool]string{true: "replaced", false: "member"}[m.retired], m.addr, st.Role, st.Term, st.Leader, st.LastIndex, st.CommitIndex, st.AppliedIndex, n.Err(), members, st.Health))
		}
	}
	return strings.Join(lines, "; ")
}
