package raftnode

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/fsm/watch"
	"github.com/stavedb/stave/internal/base/opcode"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// failOverWithFeeds lets a tablet server expire, which takes dozens of steps. One server needs the given time for
// an event. It returns the most events that this server has lacked, and how long the steps took.
func failOverWithFeeds(t *testing.T, perEvent time.Duration) (lag int64, took time.Duration) {
	n := newCluster(t, 1, nil).leader()
	do := func(cmd catalog.Command) { testkit.Must(n.Propose(t.Context(), cmd))(t) }
	for id, ttl := range []catalog.Millis{5000, syscmd.MaxServerTTL, syscmd.MaxServerTTL} {
		do(syscmd.RegisterServer{
			ID: catalog.ServerID(id), DirectoryID: fmt.Sprint("d", id), Listeners: []string{fmt.Sprintf("ts%d:1", id)},
			TTL: ttl, Storage: catalog.StorageShared,
		})
	}
	do(catalog.CreateDatabase{Name: "d"})
	for i := range 80 {
		do(catalog.CreateTable{
			Table: fmt.Sprint("d.t", i), Columns: []catalog.NewColumn{{Name: "id", Type: "INT"}},
			Buckets: catalog.Some[int32](4096), ReplicationFactor: 3,
		})
	}

	follow := func(id catalog.ServerID, delay time.Duration) (events *atomic.Int64) {
		events = new(atomic.Int64)
		server, _ := n.State().Server(id)
		ack := syscmd.AckFeed{Server: id, Incarnation: server.Incarnation, Seen: n.State().Revision()}
		do(ack)
		sub := testkit.Must(n.Watch(watch.Options{From: ack.Seen}))(t)
		go func() {
			for platform.Sleep(t.Context(), delay) == nil {
				b, err := sub.Next(t.Context())
				if err != nil {
					return
				}
				events.Add(1)
				ack.Seen = b.Revision
				_, _ = n.Propose(t.Context(), ack) // it only fails when the test ends
			}
		}()
		return events
	}
	fast := follow(1, time.Microsecond)
	slow := follow(2, perEvent)

	for n.State().Counts().ExpiredServers == 0 {
		time.Sleep(time.Millisecond)
	}
	start := time.Now()
	for n.State().FailingOver() {
		time.Sleep(time.Millisecond)
		lag = max(lag, fast.Load()-slow.Load())
	}
	return lag, time.Since(start)
}

func TestFailover_DoesNotOutrunSlowFeed(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		if lag, _ := failOverWithFeeds(t, 50*time.Millisecond); lag > (minFeedLag+1)*stepsPerEntry {
			t.Errorf("the feed fell %d steps behind, want at most %d entries", lag, minFeedLag+1)
		}
	})
}

func TestFailover_StopsWaitingForHungFeed(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		if _, took := failOverWithFeeds(t, time.Hour); took > 4*time.Second {
			t.Errorf("the failover took %s, want at most 4s", took)
		}
	})
}

// The failover of a server with many replicas takes several commands, so that renewals do not wait
// for all of it. A new Raft leader continues where the previous one stopped.
func TestNode_TabletFailoverRunsInSteps(t *testing.T) {
	testkit.Slow(t)
	for _, killLeader := range []bool{false, true} {
		t.Run(fmt.Sprint("killLeader=", killLeader), func(t *testing.T) {
			inBubble(t, func(t *testing.T) { failOverInSteps(t, killLeader) })
		})
	}
}

func failOverInSteps(t *testing.T, killLeader bool) {
	const partitions, buckets = 48, 1024
	c := newCluster(t, 3, nil)
	c.registerTablet(liveServer, syscmd.MaxServerTTL)
	c.registerTablet(silentServer, 5000)
	c.registerTablet(2, syscmd.MaxServerTTL)
	c.propose(c.leader(), catalog.CreateDatabase{Name: "d"})
	c.propose(c.leader(), catalog.CreateTable{
		Table: "d.t", Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
		PartitionKeys: []string{"dt"}, Buckets: catalog.Some[int32](buckets), ReplicationFactor: 3,
	})

	for i := range partitions {
		spec := catalog.PartitionSpec{{Key: "dt", Value: fmt.Sprint(i)}}
		c.propose(c.leader(), catalog.CreatePartitions{Table: "d.t", Specs: []catalog.PartitionSpec{spec}})
	}

	c.converge()
	for from := range c.peers {
		for to := range c.peers {
			c.net.Delay(from, to, 100*time.Millisecond) // without latency, the steps take no virtual time
		}
	}

	state := func() *state.State { return c.leader().fsm.State() }
	c.until("the failover starts", func() bool { return state().FailingOver() })
	start := state().Revision()
	if killLeader {
		time.Sleep(300 * time.Millisecond)
		c.kill(c.leader().cfg.ID)
		if !state().FailingOver() {
			t.Fatal("the failover completed before the leader changed")
		}
	}

	lost, err := c.leader().KeepAlive(c.timeout(5*time.Second), []catalog.Lease{c.lease(liveServer)})
	if err != nil || len(lost) > 0 {
		t.Fatalf("KeepAlive during the failover = %v, %v", lost, err)
	}

	c.until("the failover completes", func() bool { return !state().FailingOver() })
	c.converge()

	steps := c.revisionsOf(opcode.StepFailover, start)
	live, _ := state().Server(liveServer)
	if len(steps) < 3 || live.RenewRevision < steps[0] || live.RenewRevision > slices.Max(steps) {
		t.Errorf("the steps have revisions %v, want several, before and after the renewal at %d", steps, live.RenewRevision)
	}

	table, _ := state().Table("d.t")
	for p := range state().Partitions(table.ID, "") {
		for i := range buckets {
			if b := p.Placement.Bucket(i); len(b.ISR) != 2 || slices.Contains(b.ISR, silentServer) ||
				!slices.Contains(b.ISR, b.Leader) {
				t.Fatalf("bucket %d of partition %s = %+v, want a leader and only the live servers in the ISR", i, p.Name, b)
			}
		}
	}
}

// revisionsOf returns the revisions of the events of one kind that follow the given revision.
func (c *cluster) revisionsOf(kind catalog.Kind, from catalog.Revision) (out []catalog.Revision) {
	c.t.Helper()
	sub, err := c.leader().Watch(watch.Options{From: from})
	if err != nil {
		c.t.Fatal(err)
	}
	defer sub.Close()

	for {
		b, ok, err := sub.TryNext()
		if err != nil {
			c.t.Fatal(err)
		}
		if !ok {
			return out
		}
		if b.Event.Kind == kind {
			out = append(out, b.Revision)
		}
	}
}

// After a restart, a server gets its leaderships back a few at a time, unless that is disabled.
func TestNode_LeadershipReturnsToPreferredReplicas(t *testing.T) {
	for _, disabled := range []bool{false, true} {
		t.Run(fmt.Sprint("disabled=", disabled), func(t *testing.T) {
			inBubble(t, func(t *testing.T) { balanceAfterRestart(t, disabled) })
		})
	}
}

func balanceAfterRestart(t *testing.T, disabled bool) {
	const restarted, preferred = 1, 40
	c := newCluster(t, 1, func(cfg *Config) { cfg.DisableLeaderBalancing = disabled })
	c.registerTablet(0, syscmd.MaxServerTTL)
	c.registerTablet(restarted, syscmd.MaxServerTTL)
	c.propose(c.leader(), catalog.CreateDatabase{Name: "d"})
	c.propose(c.leader(), catalog.CreateTable{
		Table: "d.t", Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}}, Buckets: catalog.Some[int32](2 * preferred),
		ReplicationFactor: 2,
	})

	c.registerTablet(restarted, syscmd.MaxServerTTL)
	table, _ := c.leader().fsm.State().Table("d.t")
	rejoin := syscmd.AdjustISR{Server: 0, Incarnation: c.lease(0).Incarnation}
	for i := range table.Placement.Len() {
		b := table.Placement.Bucket(i)
		rejoin.Changes = append(rejoin.Changes, syscmd.ISRChange{
			Bucket: catalog.BucketRef{Table: table.ID, Bucket: catalog.BucketID(i)}, LeaderEpoch: b.LeaderEpoch,
			BucketEpoch: b.BucketEpoch, ISR: b.Replicas, Added: []catalog.Lease{c.lease(restarted)},
		})
	}

	if codes := c.propose(c.leader(), rejoin).Buckets; slices.Max(codes) != catalog.Done {
		t.Fatalf("the ISR changes returned %v", codes)
	}

	var led []int // the number of buckets that the server leads, sampled twice per balancing round
	for range 2 * time.Minute / (taskInterval / 2) {
		table, _ := c.leader().fsm.State().Table("d.t")
		n := 0
		for i := range table.Placement.Len() {
			if leader, _ := table.Placement.Leader(i); leader == restarted {
				n++
			}
		}
		led = append(led, n)
		time.Sleep(taskInterval / 2)
	}

	want := preferred
	if disabled {
		want = 0
	}

	led = slices.Compact(led)
	if led[0] != 0 || led[len(led)-1] != want || !slices.IsSorted(led) {
		t.Fatalf("the server led %v buckets, want an increase from 0 to %d", led, want)
	}

	for i := range led[1:] {
		if led[i+1]-led[i] > preferred/10 {
			t.Fatalf("the server led %v buckets, want at most %d more in each round", led, preferred/10)
		}
	}
}
