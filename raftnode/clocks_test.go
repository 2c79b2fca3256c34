package raftnode

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// jumpClock is a Clock whose wall time can be changed.
type jumpClock struct {
	origin time.Time
	ahead  atomic.Int64
}

func (c *jumpClock) Wall() time.Time          { return time.Now().Add(time.Duration(c.ahead.Load())) }
func (c *jumpClock) Monotonic() time.Duration { return time.Since(c.origin) }

func TestMedianOffset(t *testing.T) {
	const h = time.Hour
	for _, c := range []struct {
		in   []time.Duration
		want time.Duration
	}{
		{[]time.Duration{0}, 0},
		{[]time.Duration{0, h}, 0},
		{[]time.Duration{-h, 0}, 0},
		{[]time.Duration{h, 3 * h}, h},
		{[]time.Duration{-3 * h, -h}, -h},
		{[]time.Duration{h, 0, 0}, 0},
		{[]time.Duration{h, 0, h + 1}, h},
		{[]time.Duration{0, 0, h, h}, 0},
		{[]time.Duration{-2 * h, 0, 0, 0, 2 * h}, 0},
	} {
		if got := medianOffset(slices.Clone(c.in), 0); got != c.want {
			t.Errorf("median of %v = %s, want %s", c.in, got, c.want)
		}
	}
}

// A node's wall clock jumps before or while the node is the leader. The cluster time still follows
// the monotonic clock, so no partition is dropped or created early. The jump is reported as a
// health issue until the clock is corrected. A jump in a follower's clock has no effect.
func TestNode_ClockJump(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		clocks := map[string]*jumpClock{}
		c := newCluster(t, 3, func(cfg *Config) {
			if clocks[cfg.ID] == nil {
				clocks[cfg.ID] = &jumpClock{origin: time.Now()}
			}
			cfg.Clock = clocks[cfg.ID]
		})

		c.propose(c.leader(), catalog.CreateDatabase{Name: "d"})
		c.propose(c.leader(), timeTable("d.t", "DAY", 2, 3))
		partitions := func() (names []string) {
			st := c.leader().fsm.State()
			tb, _ := st.Table("d.t")
			for p := range st.Partitions(tb.ID, "") {
				names = append(names, p.Name)
			}
			return names
		}

		c.until("partitions are created", func() bool { return len(partitions()) == 2 })
		begin := time.Now()
		want := partitions()
		check := func(when string, jumped bool) {
			t.Helper()
			time.Sleep(3 * time.Second)
			l := c.leader()
			c.propose(l, catalog.PutKV{Key: "k"})
			if off := time.Until(time.UnixMilli(int64(l.fsm.State().Cluster().Wall))); off.Abs() > 2*time.Second {
				t.Errorf("%s: the cluster time is off by %s", when, off)
			}
			if got := partitions(); !slices.Equal(got, want) {
				t.Errorf("%s: partitions = %v, want %v", when, got, want)
			}

			returned := slices.ContainsFunc(l.Status().Health, func(h HealthIssue) bool {
				return h.Code == "CLOCK_JUMP" && strings.Contains(h.Message, "720h0m0s")
			})
			if returned != jumped {
				t.Errorf("%s: unexpected health issues: %v", when, l.Status().Health)
			}
			if l.role.currentLeadership().clock.lastOffset().Abs() > maxClockOffset != jumped {
				t.Errorf("%s: unexpected clock offset %s", when, l.role.currentLeadership().clock.lastOffset())
			}
		}

		const month = 30 * 24 * time.Hour
		l := c.leader()
		f := c.followers()[0]
		clocks[f.cfg.ID].ahead.Store(int64(month))
		check("a follower's clock jumped", false)
		clocks[f.cfg.ID].ahead.Store(0)

		clocks[l.cfg.ID].ahead.Store(int64(month))
		c.propose(l, catalog.PutKV{Key: "immediate"})
		check("the leader's clock jumped", true)
		clocks[l.cfg.ID].ahead.Store(-int64(month))
		check("the leader's clock jumped back by two months", true)
		clocks[l.cfg.ID].ahead.Store(0)
		check("the clock was corrected", false)

		clocks[f.cfg.ID].ahead.Store(int64(month))
		if err := l.TransferLeadership(t.Context(), f.cfg.ID); err != nil {
			t.Fatal(err)
		}

		c.propose(c.leader(), catalog.PutKV{Key: "first"})
		check("a node with a wrong clock was elected", true)
		if time.Since(begin) > time.Hour {
			t.Error("the test ran long enough for new partitions to become due")
		}
	})
}

// Incorrect clocks on a majority of the nodes do no permanent harm once they are corrected. No
// partition is dropped as expired, the partitions for the following days are created, and a
// manually dropped partition can be created again.
func TestNode_MajorityOfClocksWrong(t *testing.T) {
	testkit.Slow(t)
	for _, wrong := range []int{2, 3} {
		t.Run(fmt.Sprint(wrong, " of 3"), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				clocks := map[string]*jumpClock{}
				c := newCluster(t, 3, func(cfg *Config) {
					if clocks[cfg.ID] == nil {
						clocks[cfg.ID] = &jumpClock{origin: time.Now()}
					}
					cfg.Clock = clocks[cfg.ID]
				})

				ids := []string{c.leader().cfg.ID, c.followers()[0].cfg.ID, c.followers()[1].cfg.ID}
				set := func(ahead time.Duration) {
					for _, id := range ids[:wrong] {
						clocks[id].ahead.Store(int64(ahead))
					}
				}

				c.propose(c.leader(), catalog.CreateDatabase{Name: "d"})
				c.propose(c.leader(), timeTable("d.t", "DAY", 1, 7))
				day := func(offset int) string { return time.Now().AddDate(0, 0, offset).Format("20060102") }
				create := func(name string) catalog.CreatePartitions {
					return catalog.CreatePartitions{Table: "d.t", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: name}}}}
				}

				has := func(name string) bool {
					st := c.leader().fsm.State()
					tb, _ := st.Table("d.t")
					_, ok := st.Partition(tb.ID, name)
					return ok
				}

				c.until("today's partition exists", func() bool { return has(day(0)) })
				c.propose(c.leader(), create(day(-3)))

				set(400 * 24 * time.Hour)
				time.Sleep(25 * time.Second)
				set(0)
				time.Sleep(25 * time.Second)
				for _, name := range []string{day(0), day(-3)} {
					if !has(name) {
						t.Errorf("partition %s was dropped while the clocks were wrong", name)
					}
				}

				c.propose(c.leader(), create(day(-2)))
				if off := time.Until(time.UnixMilli(int64(c.leader().fsm.State().Cluster().Wall))); off.Abs() > time.Second {
					t.Errorf("the cluster time is off by %s", off)
				}
			})
		})
	}
}

// An outage looks like a clock jump and suspends age-based drops. The status reports the reason
// until drops resume.
func TestNode_DropsDelayedAfterOutage(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		clock := &jumpClock{origin: time.Now()}
		c := newCluster(t, 1, useClock(clock))
		c.propose(c.leader(), catalog.CreateDatabase{Name: "d"})
		c.propose(c.leader(), timeTable("d.t", "HOUR", 1, 0))
		count := func() int {
			st := c.leader().fsm.State()
			tb, _ := st.Table("d.t")
			return st.PartitionCount(tb.ID)
		}

		c.until("a partition exists", func() bool { return count() == 1 })
		id := c.leader().cfg.ID
		c.kill(id)
		time.Sleep(5 * time.Hour)
		c.start(id)
		c.until("the current partition exists", func() bool { return count() == 2 })
		time.Sleep(2 * time.Minute)
		if n := count(); n != 2 {
			t.Errorf("got %d partitions after an outage, want the old one and the current one", n)
		}

		if h := c.leader().Status().Health; len(h) != 1 || h[0].Code != "CLOCK_JUMP" ||
			!strings.Contains(h[0].Message, "age-based deletion is suspended") {
			t.Errorf("unexpected health issues: %v", h)
		}

		l := c.leader().role.currentLeadership()
		synctest.Wait() // now advance both clocks past the delay
		clock.ahead.Add(int64(state.AgeHold) * int64(time.Millisecond))
		l.clock.setOffset(0)
		l.clock.mu.Lock()
		l.clock.lease += time.Duration(state.AgeHold) * time.Millisecond
		l.clock.mu.Unlock()

		time.Sleep(2 * autoPartitionInterval)
		if n, h := count(), c.leader().Status().Health; n != 1 || len(h) != 0 {
			t.Errorf("got %d partitions after the delay, want only the current one; health issues: %v", n, h)
		}
	})
}
