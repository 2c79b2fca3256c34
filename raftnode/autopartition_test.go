package raftnode

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/fsm/watch"
	"github.com/stavedb/stave/internal/protocol/autopartition"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// fastClock is a Clock whose wall time runs 60 times faster than its monotonic time.
type fastClock struct{ origin time.Time }

const fastFactor = 60

func (c fastClock) Wall() time.Time           { return c.origin.Add(fastFactor * time.Since(c.origin)) }
func (c fastClock) Monotonic() time.Duration  { return time.Since(c.origin) }
func (c fastClock) sleepUntil(wall time.Time) { time.Sleep(wall.Sub(c.Wall()) / fastFactor) }
func useClock(c Clock) func(cfg *Config)      { return func(cfg *Config) { cfg.Clock = c } }

// stoppableClock is a fastClock whose wall time can be stopped.
type stoppableClock struct {
	fastClock
	mu        sync.Mutex
	stoppedAt time.Time     // zero while it runs
	behind    time.Duration // the fastClock's time that it has missed
}

func (c *stoppableClock) Wall() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.stoppedAt.IsZero() {
		return c.stoppedAt
	}
	return c.fastClock.Wall().Add(-c.behind)
}

func (c *stoppableClock) sleepUntil(wall time.Time) { time.Sleep(wall.Sub(c.Wall()) / fastFactor) }

// stopDuring calls f while the wall time is stopped.
func (c *stoppableClock) stopDuring(f func()) {
	now := c.Wall()
	c.mu.Lock()
	c.stoppedAt = now
	c.mu.Unlock()

	f()

	c.mu.Lock()
	defer c.mu.Unlock()
	c.behind = c.fastClock.Wall().Sub(now)
	c.stoppedAt = time.Time{}
}

// createdPartitions returns how many times each partition of a table was created, including
// partitions that were dropped later. It also returns the names of the existing partitions.
func createdPartitions(st *state.State, t *catalog.Table) (times map[string]int, live []string) {
	times = map[string]int{}
	for p := range st.Partitions(t.ID, "") {
		times[p.Name]++
		live = append(live, p.Name)
	}
	for d := range st.DroppedPartitions(0) {
		if d.Table == t.ID {
			times[d.Name]++
		}
	}
	return times, live
}

func onceEach(names []string) map[string]int {
	out := map[string]int{}
	for _, n := range names {
		out[n]++
	}
	return out
}

// namesBetween returns the partition names for all periods in the given time range, inclusive.
func namesBetween(from, to time.Time, step time.Duration, layout string) (out []string) {
	for at := from.Truncate(step); !at.After(to); at = at.Add(step) {
		out = append(out, at.Format(layout))
	}
	return out
}

func latest(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// The leader is killed every hour, just when partitions are due. Each partition is still created
// exactly once, and expired partitions are dropped.
func TestNode_AutoPartition_OnceThroughKills(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		clock := &stoppableClock{fastClock: fastClock{time.Now().UTC()}}
		c := newCluster(t, 3, func(cfg *Config) {
			cfg.Clock = clock
			cfg.HeartbeatTimeout = 4 * time.Second // fewer heartbeats make simulated days cheaper
		})
		seed := testkit.Seed(t)
		random := rand.New(rand.NewPCG(seed, 0))
		c.propose(c.leader(), catalog.CreateDatabase{Name: "d"})
		start := clock.Wall()
		c.propose(c.leader(), timeTable("d.hours", "HOUR", 2, 3))
		c.propose(c.leader(), timeTable("d.days", "DAY", 2, 1))
		time.Sleep(2 * time.Second) // the task reacts before its next full scan
		for path, want := range map[string][]string{
			"d.hours": namesBetween(start, start.Add(time.Hour), time.Hour, "2006010215"),
			"d.days":  namesBetween(start, start.Add(24*time.Hour), 24*time.Hour, "20060102"),
		} {
			st := c.leader().fsm.State()
			table, _ := st.Table(path)
			if _, live := createdPartitions(st, table); !slices.Equal(live, want) {
				t.Errorf("%s has partitions %v soon after its creation, want %v", path, live, want)
			}
		}

		kills := roundsOf(t, 12)
		for i := range kills {
			clock.sleepUntil(start.Truncate(time.Hour).Add(time.Duration(i+1) * time.Hour))
			time.Sleep(time.Duration(random.Int64N(int64(autoPartitionInterval + 2*taskInterval))))
			id := c.leader().cfg.ID

			// After a split vote, the fast clock would show an outage of ten minutes, which suspends expiry.
			clock.stopDuring(func() {
				c.kill(id)
				c.leader()
			})
			c.start(id)
		}

		end := start.Truncate(time.Hour).Add(time.Duration(kills+1)*time.Hour + 45*time.Minute)
		clock.sleepUntil(end)
		c.converge()
		st := c.leader().fsm.State()
		t.Logf("%d kills, coordinator epoch %d", kills, st.Cluster().Coordinator)

		hours, _ := st.Table("d.hours")
		times, live := createdPartitions(st, hours)
		if d := cmp.Diff(onceEach(namesBetween(start, end.Add(time.Hour), time.Hour, "2006010215")), times); d != "" {
			t.Errorf("created hourly partitions differ (-want +got):\n%s", d)
		}
		if d := cmp.Diff(namesBetween(latest(start, end.Add(-3*time.Hour)), end.Add(time.Hour), time.Hour, "2006010215"),
			live); d != "" {
			t.Errorf("existing hourly partitions differ (-want +got):\n%s", d)
		}

		days, _ := st.Table("d.days")
		times, live = createdPartitions(st, days)
		s, err := autopartition.NewStrategy(days)
		if err != nil {
			t.Fatal(err)
		}

		late := latest(start, end.Add(-s.Delay)) // the first two partitions are created without a delay
		if d := cmp.Diff(onceEach(namesBetween(start, late.Add(24*time.Hour), 24*time.Hour, "20060102")), times); d != "" {
			t.Errorf("created daily partitions differ with delay %s (-want +got):\n%s", s.Delay, d)
		}
		if d := cmp.Diff(namesBetween(latest(start, end.Add(-24*time.Hour)), late.Add(24*time.Hour), 24*time.Hour,
			"20060102"), live); d != "" {
			t.Errorf("existing daily partitions differ (-want +got):\n%s", d)
		}
	})
}

// A command that was planned for one table or partition does not affect a newer one with the same
// name.
func TestNode_AutoPartition_StaleCommands(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		clock := fastClock{time.Now().UTC()}
		c := newCluster(t, 1, useClock(clock))
		n := c.leader()
		l := n.role.currentLeadership()
		c.propose(n, catalog.CreateDatabase{Name: "d"})
		c.propose(n, timeTable("d.create", "HOUR", 4, 1))
		c.propose(n, timeTable("d.drop", "HOUR", 0, 0))
		old := catalog.PartitionSpec{{Key: "dt", Value: clock.Wall().Format("2006010215")}}
		c.propose(n, catalog.CreatePartitions{Table: "d.drop", Specs: []catalog.PartitionSpec{old}})
		late := catalog.Millis(clock.Wall().Add(time.Hour).UnixMilli())
		a := newAutoPartitions(n.proposer, &n.duties.taskErrors)
		commands := a.planCommands(l.sizes.View(n.fsm.State()), catalog.Clocks{Wall: late}, true)
		if len(commands) != 5 {
			t.Fatalf("got %d commands, want four creations and a drop", len(commands))
		}

		c.propose(n, catalog.DropTable{Table: "d.create"})
		plain := timeTable("d.create", "HOUR", 4, 1)
		plain.Properties = nil
		c.propose(n, plain)
		c.propose(n, catalog.DropPartitions{Table: "d.drop", Specs: []catalog.PartitionSpec{old}})
		again := c.propose(n, catalog.CreatePartitions{Table: "d.drop", Specs: []catalog.PartitionSpec{old}})
		if err := a.proposeAll(c.timeout(5*time.Second), l, commands); err != nil {
			t.Fatal(err)
		}

		st := n.fsm.State()
		table, _ := st.Table("d.create")
		if _, live := createdPartitions(st, table); len(live) != 0 {
			t.Errorf("the new table has partitions %v, want none", live)
		}

		id := again.Partitions[0].First
		if _, ok := st.PartitionByID(catalog.PartitionID(id)); !ok {
			t.Error("the new partition was dropped instead of the old one")
		}

		deposed := *l
		deposed.fence.Coordinator++
		if err := a.proposeAll(c.timeout(5*time.Second), &deposed, commands); !isCode(err, catalog.ErrFenced) {
			t.Errorf("proposeAll in another term = %v, want %v", err, catalog.ErrFenced)
		}
	})
}

// The leader validates manually created partitions and time zones, including for commands forwarded
// by followers. It does not revalidate a retried command that already has a result.
func TestNode_AutoPartition_Validation(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		clock := fastClock{time.Now().UTC()}
		c := newCluster(t, 3, useClock(clock))
		c.propose(c.leader(), catalog.CreateDatabase{Name: "d"})
		c.propose(c.leader(), timeTable("d.t", "HOUR", 0, 0))
		mars := timeTable("d.mars", "DAY", 1, 1)
		mars.Properties = append(mars.Properties, catalog.Property{Key: catalog.PropAutoZone, Value: "Mars/Base"})
		create := func(value string) catalog.CreatePartitions {
			return catalog.CreatePartitions{Table: "d.t", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: value}}}}
		}

		hour := func(ahead time.Duration) string { return clock.Wall().Add(ahead).Format("2006010215") }
		forged := create(hour(-time.Hour))
		forged.Automatic = true
		for _, n := range []*Node{c.leader(), c.followers()[0]} {
			for _, r := range []struct {
				cmd  catalog.Command
				code catalog.Code
			}{
				{mars, catalog.ErrInvalidConfig},
				{create("2024013124"), catalog.ErrPartitionSpecInvalid},
				{create(hour(-time.Hour)), catalog.ErrPartitionSpecInvalid},
				{forged, catalog.ErrPartitionSpecInvalid},
				{catalog.Txn{CreatePartitions: catalog.Some(forged)}, catalog.ErrPartitionSpecInvalid},
			} {
				if _, err := n.Propose(c.timeout(5*time.Second), r.cmd); !isCode(err, r.code) {
					t.Errorf("%s on node %s: err = %v, want %v", r.cmd.Kind(), n.cfg.ID, err, r.code)
				}
			}
		}

		c.propose(c.followers()[0], create(hour(100*time.Hour)))
		reg := c.propose(c.leader(), syscmd.RegisterClient{Name: "test"})
		id := reg.Client
		env := state.Envelope{Client: id, Sequence: 1}
		now := create(hour(0))
		first, err := c.leader().Submit(c.timeout(5*time.Second), env, now)
		if err != nil {
			t.Fatal(err)
		}

		time.Sleep(2 * time.Minute) // two hours of wall-clock time
		again, err := c.followers()[0].Submit(c.timeout(5*time.Second), env, now)
		if err != nil || !cmp.Equal(first.Partitions, again.Partitions) {
			t.Errorf("retry with the same sequence number = %+v, %v; want IDs %v", again, err, first.Partitions)
		}

		env.Sequence = 2
		if _, err := c.leader().Submit(c.timeout(5*time.Second), env, now); !isCode(err, catalog.ErrPartitionSpecInvalid) {
			t.Errorf("retry with a new sequence number: err = %v, want %v", err, catalog.ErrPartitionSpecInvalid)
		}
	})
}

// A partition that cannot be created does not block drops or other tables. Once the partition can
// be created, the next check creates it.
func TestNode_AutoPartition_Limits(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		clock := fastClock{time.Now().UTC()}
		c := newCluster(t, 1, useClock(clock))
		n := c.leader()
		c.propose(n, catalog.CreateDatabase{Name: "d"})
		c.propose(n, catalog.SetLimits{Limits: catalog.Limits{Partitions: 3, Replicas: 6}})
		wide := timeTable("d.wide", "HOUR", 2, 0)
		wide.Buckets = catalog.Some[int32](4) // together, the two partitions exceed the per-command limit
		c.propose(n, wide)
		start := clock.Wall()
		c.propose(n, timeTable("d.many", "HOUR", 5, 0))
		live := func(path string) []string {
			st := n.fsm.State()
			table, _ := st.Table(path)
			_, names := createdPartitions(st, table)
			return names
		}

		time.Sleep(3 * time.Second)
		if got, want := live("d.wide"),
			namesBetween(start, start.Add(time.Hour), time.Hour, "2006010215"); !slices.Equal(got, want) {
			t.Errorf("partitions of d.wide = %v, want %v", got, want)
		}
		if got, want := live("d.many"),
			namesBetween(start, start.Add(2*time.Hour), time.Hour, "2006010215"); !slices.Equal(got, want) {
			t.Errorf("partitions of d.many = %v, want %v", got, want)
		}

		later := start.Truncate(time.Hour).Add(90 * time.Minute)
		clock.sleepUntil(later)
		if got, want := live("d.many"),
			namesBetween(later, later.Add(2*time.Hour), time.Hour, "2006010215"); !slices.Equal(got, want) {
			t.Errorf("partitions of d.many an hour later = %v, want %v", got, want)
		}
		if h := n.Status().Health; len(h) != 1 || h[0].Code != "TASK_FAILED" || !strings.Contains(h[0].Message, "d.many") {
			t.Errorf("unexpected health issues: %v", h)
		}

		c.propose(n, catalog.SetLimits{Limits: catalog.Limits{Partitions: 100}})
		time.Sleep(22 * time.Second)
		if h := n.Status().Health; len(h) != 0 {
			t.Errorf("unexpected health issues: %v", h)
		}
		if got, want := live("d.many"),
			namesBetween(later, later.Add(4*time.Hour), time.Hour, "2006010215"); !slices.Equal(got, want) {
			t.Errorf("partitions of d.many once there is room = %v, want %v", got, want)
		}
	})
}

func TestNode_AutoPartition_SplitsLargeDrop(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, nil)
		n := c.leader()
		c.registerTablet(1, syscmd.MaxServerTTL)
		c.propose(n, catalog.CreateDatabase{Name: "d"})
		wide := timeTable("d.wide", "YEAR", 0, -1)
		wide.Buckets = catalog.Some[int32](4096)
		c.propose(n, wide)
		for year := 1950; year < 1990; year++ {
			specs := []catalog.PartitionSpec{{{Key: "dt", Value: fmt.Sprint(year)}}}
			c.propose(n, catalog.CreatePartitions{Table: wide.Table, Specs: specs})
		}

		keepOne := []catalog.Property{{Key: catalog.PropAutoRetention, Value: "1"}}
		c.propose(n, catalog.AlterTable{Table: wide.Table, Set: keepOne, MaxExpired: 40})
		time.Sleep(3 * time.Second)
		if left := n.fsm.State().Counts().Partitions; left > 0 {
			t.Errorf("%d expired partitions remain; health: %v", left, n.Status().Health)
		}
	})
}

// parentChecker is a checker that watches a node's events. It verifies that every partition is
// created in an existing table and inherits that table's bucket count and epoch.
type parentChecker struct {
	t      *testing.T
	sub    *watch.Subscription
	tables map[catalog.TableID]*catalog.Table
	// This map records the table in which each partition was created.
	of map[catalog.PartitionID]catalog.TableID
}

func follow(t *testing.T, n *Node) *parentChecker {
	t.Helper()
	st := n.fsm.State()
	sub, err := n.Watch(watch.Options{From: st.Revision(), Before: true})
	if err != nil {
		t.Fatal(err)
	}

	p := &parentChecker{
		t: t, sub: sub, tables: map[catalog.TableID]*catalog.Table{}, of: map[catalog.PartitionID]catalog.TableID{},
	}
	for v := range st.TablesByID() {
		p.tables[v.ID] = v
	}
	return p
}

// catchUp proposes a command and reads all events up to that command's event.
func (p *parentChecker) catchUp(c *cluster) {
	p.t.Helper()
	mark := c.propose(c.leader(), catalog.PutKV{Key: "mark"}).Revision
	for {
		b, err := p.sub.Next(c.timeout(10 * time.Second))
		if err != nil {
			p.t.Fatalf("events up to %d: %v", mark, err)
		}
		p.take(b.Event)
		if b.Revision >= mark {
			return
		}
	}
}

func (p *parentChecker) take(e *catalog.Event) {
	for _, c := range e.Changes {
		if v, ok := c.After.(*catalog.Table); ok {
			p.tables[v.ID] = v
		}
	}

	for _, c := range e.Changes {
		if v, ok := c.After.(*catalog.Partition); ok && c.Before == nil {
			p.of[v.ID] = v.Table
			parent := p.tables[v.Table]
			if parent == nil || parent.Dropped || v.Buckets != parent.Buckets || v.Epoch != parent.Epoch {
				p.t.Errorf("revision %d: partition %d of table %d has %d buckets at epoch %d, which does not match the table %+v",
					e.Revision, v.ID,
					v.Table, v.Buckets, v.Epoch, parent)
			}
		}
	}

	for _, c := range e.Changes {
		if v, ok := c.Before.(*catalog.Table); ok && c.After == nil {
			delete(p.tables, v.ID)
		}
	}
}

// A table is dropped, recreated under the same name, and rescaled. Meanwhile, partitions are
// created manually, automatically and dynamically, and the leader changes. Every partition must
// belong to the table that existed when the partition was created, and must have the bucket count
// that the table had at that time.
func TestNode_PartitionRaces(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		seed := testkit.Seed(t)
		random := rand.New(rand.NewPCG(seed, 0))
		c := newCluster(t, 3, nil)
		c.propose(c.leader(), catalog.CreateDatabase{Name: "d"})
		c.propose(c.leader(), timeTable("d.t", "HOUR", 4, 1))
		c.converge()
		n := c.followers()[0]
		p := follow(t, n)
		defer p.sub.Close()

		outcomes := map[string]int{}
		rounds := roundsOf(t, 40)
		for range rounds {
			if random.IntN(10) == 0 {
				if err := c.leader().TransferLeadership(t.Context(), ""); err != nil {
					t.Logf("transfer: %v", err)
				}
			}

			wanted := race(c, random, outcomes)
			time.Sleep(time.Duration(random.IntN(1200)) * time.Millisecond)
			p.catchUp(c)
			for id, table := range wanted {
				if p.of[id] != table {
					t.Errorf("partition %d was requested in table %d but is in table %d", id, table, p.of[id])
				}
			}

			st := n.fsm.State()
			current, _ := st.Table("d.t")
			for id := range st.Cluster().NextPartition {
				q, exists := st.PartitionByID(id)
				if !exists {
					continue
				}
				if current == nil || q.Table != current.ID {
					t.Errorf("partition %d (%s) belongs to table %d, but d.t is %+v", q.ID, q.Name, q.Table, current)
				}
			}
		}

		c.converge()
		t.Logf("%d rounds, %d partitions created, outcomes %v", rounds, len(p.of), outcomes)
		if len(p.of) < rounds/2 {
			t.Errorf("only %d partitions were created in %d rounds", len(p.of), rounds)
		}
	})
}

// race proposes the conflicting commands concurrently on arbitrary nodes. Some commands specify
// their table by ID. For those commands, race returns a map from each created or existing partition
// to the requested table.
func race(c *cluster, random *rand.Rand, outcomes map[string]int) map[catalog.PartitionID]catalog.TableID {
	hour := time.Now().UTC().Add(time.Duration(random.IntN(6)) * time.Hour).Format("2006010215")
	spec := []catalog.PartitionSpec{{{Key: "dt", Value: hour}}}
	var expected catalog.Opt[catalog.TableID]
	if t, ok := c.leader().fsm.State().Table("d.t"); ok {
		expected = catalog.Some(t.ID)
	}

	nodes := append(c.followers(), c.leader())
	again := timeTable("d.t", "HOUR", 1+random.IntN(4), 1)
	again.Buckets = catalog.Some(int32(1 + random.IntN(8)))
	wanted := map[catalog.PartitionID]catalog.TableID{}
	var mu sync.Mutex
	var all sync.WaitGroup
	for _, cmd := range []catalog.Command{
		catalog.DropTable{Table: "d.t"},
		again,
		catalog.RescaleTable{Table: "d.t", Buckets: int32(1 + random.IntN(8))},
		catalog.CreatePartitions{Table: "d.t", Specs: spec, IfNotExists: true},
		catalog.CreatePartitions{Table: "d.t", TableID: expected, Specs: spec, IfNotExists: true},
		catalog.DropPartitions{Table: "d.t", TableID: expected, Specs: spec, IfExists: true},
	} {
		n := nodes[random.IntN(len(nodes))]
		wait := time.Duration(random.IntN(20)) * time.Millisecond
		all.Go(func() {
			time.Sleep(wait)
			res, err := n.Propose(c.timeout(30*time.Second), cmd)
			mu.Lock()
			defer mu.Unlock()
			if create, ok := cmd.(catalog.CreatePartitions); ok && err == nil && create.TableID.Set {
				id := res.Partitions[0].First
				wanted[catalog.PartitionID(id)] = create.TableID.V
			}
			outcomes[fmt.Sprintf("%s %s", cmd.Kind(), outcomeOf(err))]++
		})
	}

	all.Wait()
	return wanted
}

func outcomeOf(err error) catalog.Code {
	if err == nil {
		return catalog.Done
	}
	return codeOf(err)
}
