// Package unhealthy_test checks that a node that is half alive is no worse than a dead one.
package unhealthy_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testcluster"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testzk"
	"github.com/stavedb/stave/raftnode"
)

// guarantee is the time after the start of a fault within which every operation must make progress.
const guarantee = 5 * time.Second

type cluster struct {
	*testcluster.Cluster
	t *testing.T
}

// run runs a subtest with three nodes in virtual time.
func run(t *testing.T, name string, f func(*testing.T, *cluster), configure ...func(*stave.Config)) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		synctest.Test(t, func(t *testing.T) { f(t, start(t, 3, configure...)) })
	})
}

// start starts a cluster with the given number of nodes.
func start(t *testing.T, size int, configure ...func(*stave.Config)) *cluster {
	t.Helper()
	configure = append(configure, func(cfg *stave.Config) { cfg.ZooKeeper.Addr = cfg.ID + ":2181" })
	c := &cluster{t: t}
	c.Cluster = testcluster.Start(t, testcluster.Options{Size: size}, configure...)
	time.Sleep(time.Second) // until the nodes have announced their addresses
	return c
}

func (c *cluster) setRoundTrip(d time.Duration) {
	for _, from := range c.IDs() {
		for _, to := range c.IDs() {
			c.Network.Delay(from, to, d/2)
		}
	}
}

func (c *cluster) timeout(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(c.t.Context(), d)
	c.t.Cleanup(cancel)
	return ctx
}

// clientAt returns a client on the host "app" whose first calls go to the given node.
func (c *cluster) clientAt(id string) *client.Client {
	pinnedUntil := time.Now().Add(time.Second)
	return c.Client(client.WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
		if time.Now().Before(pinnedUntil) && !strings.HasPrefix(addr, id+":") {
			return nil, syscall.ECONNREFUSED
		}
		return c.Network.Host("app").Dial(ctx, addr)
	}))
}

// keepWriting writes a value of the given size through a node, at most ten times per second.
func (c *cluster) keepWriting(id string, size int) {
	node := c.Server(id).Node()
	var writer sync.WaitGroup
	c.t.Cleanup(writer.Wait)
	writer.Go(func() {
		for c.t.Context().Err() == nil {
			_, _ = node.Propose(c.t.Context(), catalog.PutKV{Key: "load", Value: make([]byte, size)}) // faults fail it
			time.Sleep(100 * time.Millisecond)
		}
	})
}

// repeat calls f in the background until the test ends, with a pause after each call.
func (c *cluster) repeat(pause time.Duration, f func()) {
	var caller sync.WaitGroup
	c.t.Cleanup(caller.Wait)
	caller.Go(func() {
		for c.t.Context().Err() == nil {
			f()
			time.Sleep(pause)
		}
	})
}

func (c *cluster) slowDisk(id string, syncTime time.Duration) {
	c.Disk(id).SetSyncTime(syncTime)
	c.t.Cleanup(func() {
		c.Disk(id).SetSyncTime(0)
		time.Sleep(2 * syncTime)
	})
}

func (c *cluster) throttle(id string, bitsPerSecond int64) {
	for _, other := range c.IDs() {
		c.Network.Throttle(id, other, bitsPerSecond)
		c.Network.Throttle(other, id, bitsPerSecond)
	}
}

func (c *cluster) ruok(id string) string {
	conn := testkit.Must(c.Dial(c.t.Context(), id+":2181"))(c.t)
	defer conn.Close()
	testkit.Must(io.WriteString(conn, "ruok"))(c.t)
	return string(testkit.Must(io.ReadAll(conn))(c.t))
}

func (c *cluster) term(id string) uint64 { return c.Server(id).Node().Status().Term }

var faults = map[string]func(c *cluster, id string){
	"full disk":      func(c *cluster, id string) { c.t.Cleanup(c.Disk(id).Fail(syscall.ENOSPC)) },
	"hung disk":      func(c *cluster, id string) { c.t.Cleanup(c.Disk(id).Hang()) },
	"slow disk":      func(c *cluster, id string) { c.slowDisk(id, 1900*time.Millisecond) },
	"very slow disk": func(c *cluster, id string) { c.slowDisk(id, 6*time.Second) },
	"narrow link":    func(c *cluster, id string) { c.throttle(id, 50_000) },
}

// forEachFault calls f with a node to impair, a healthy follower, and a function that starts the fault.
func forEachFault(t *testing.T, f func(t *testing.T, c *cluster, victim, healthy string, inject func())) {
	t.Helper()
	for name, fault := range faults {
		for _, role := range []string{"leader", "follower"} {
			if role == "leader" && name == "narrow link" { // outside the fault model; see TestHealthNamesSlowMember
				continue
			}
			run(t, role+" with "+name, func(t *testing.T, c *cluster) {
				leader := c.Leader()
				healthy := c.Followers()[0]
				victim := c.Followers()[1]
				if role == "leader" {
					victim = leader
				}

				f(t, c, victim, healthy, func() {
					fault(c, victim)
					c.keepWriting(leader, 20_000)
					c.keepWriting(healthy, 5_000)
					time.Sleep(200 * time.Millisecond)
				})
			})
		}
	}
}

func TestReleasedLockIsGranted(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	forEachFault(t, func(t *testing.T, c *cluster, victim, healthy string, inject func()) {
		holder := testkit.Must(c.clientAt(healthy).OpenSession(t.Context(), time.Minute))(t)
		waiters := map[string]*client.Client{"remote": c.clientAt(victim), "embedded": c.Server(victim).Client()}
		if strings.HasSuffix(t.Name(), "narrow_link") { // that client would be behind the saturated link itself
			delete(waiters, "embedded")
		}
		const setupTime = 2 * time.Second
		ctx := c.timeout(setupTime + guarantee)

		var group sync.WaitGroup
		defer group.Wait()
		var locks []client.Lock
		for name, cl := range waiters {
			locks = append(locks, testkit.Must(holder.Lock(ctx, name))(t))
			session := testkit.Must(cl.OpenSession(ctx, time.Minute))(t)
			group.Go(func() {
				if _, err := session.Lock(ctx, name); err != nil {
					t.Errorf("Lock() of the %s client: %v", name, err)
				}
			})
		}
		time.Sleep(setupTime)

		inject()
		for _, l := range locks {
			testkit.NoError(t, l.Unlock(ctx))
		}
	})
}

func TestClientsLeaveTheNode(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	forEachFault(t, func(t *testing.T, c *cluster, victim, healthy string, inject func()) {
		cl := c.clientAt(victim)
		cache := testkit.Must(cl.OpenCache(t.Context(), "k"))(t)
		raw := testkit.Must(c.Dial(t.Context(), victim+":2181"))(t)
		zk := testkit.Must(testzk.Connect(raw, testzk.Session{Timeout: 30 * time.Second}))(t)
		defer zk.Close()
		time.Sleep(2 * time.Second)

		ctx := c.timeout(guarantee)
		inject()
		written := testkit.Must(c.Server(healthy).Node().Propose(ctx, catalog.PutKV{Key: "k", Value: []byte("v")}))(t)
		if _, _, err := cl.Get(ctx, "k", client.AtLeast(written.Revision)); err != nil {
			t.Errorf("at-least read: %v", err)
		}
		if err := cache.Wait(ctx, written.Revision); err != nil {
			t.Errorf("Cache.Wait: %v", err)
		}

		select {
		case <-zk.Lost():
		case <-ctx.Done():
			t.Error("the ZooKeeper connection is still open")
		}
		raw = testkit.Must(c.Dial(t.Context(), healthy+":2181"))(t)
		testkit.Must(testzk.Connect(raw, zk.Session))(t).Close()

		term := c.term(healthy)
		if err := c.Server(victim).Ready(c.timeout(15 * time.Second)); err == nil {
			t.Error("the node reports that it is ready")
		}
		if c.Server(victim).Node().Leader() != "" && c.ruok(victim) == "imok" {
			t.Error("ruok succeeds")
		}
		if len(c.Server(victim).Node().Status().Health) == 0 {
			t.Error("the node reports no health issue")
		}
		if leader := c.Server(healthy).Node().Leader(); leader == victim || c.term(healthy) != term {
			t.Errorf("%s leads term %d, want a healthy leader of term %d", leader, c.term(healthy), term)
		}
	})
}

// The state of this follower never gets too old, but each of its reads waits for a sync or two.
func TestClientLeavesSlowFollower(t *testing.T) {
	t.Parallel()
	run(t, "syncs of 500ms", func(t *testing.T, c *cluster) {
		victim := c.Followers()[0]
		cl := c.clientAt(victim)
		testkit.Must(cl.Put(t.Context(), "k", nil))(t)
		c.slowDisk(victim, 500*time.Millisecond)

		ctx := c.timeout(guarantee)
		for range 20 {
			testkit.Must(cl.Put(ctx, "k", nil))(t)
			_, _, err := cl.Get(ctx, "k")
			testkit.NoError(t, err)
		}
	})
}

// The state of this follower never gets too old either, and it completes some calls between its stalls.
func TestClientLeavesStallingFollower(t *testing.T) {
	t.Parallel()
	for _, stall := range []time.Duration{600 * time.Millisecond, 900 * time.Millisecond, 1400 * time.Millisecond} {
		run(t, fmt.Sprint("stalls of ", stall), func(t *testing.T, c *cluster) {
			victim := c.Followers()[0]
			cl := c.clientAt(victim)
			testkit.Must(cl.Put(t.Context(), "k", nil))(t)
			c.repeat(50*time.Millisecond, func() {
				c.Network.SetPaused(victim, true)
				time.Sleep(stall)
				c.Network.SetPaused(victim, false)
			})

			ctx := c.timeout(guarantee)
			for range 8 { // each would meet another stall
				testkit.Must(cl.Put(ctx, "k", nil))(t)
				time.Sleep(60 * time.Millisecond)
			}
		})
	}
}

// No single sync of this leader is alarming, but the load queues behind them.
func TestSaturatedLeaderIsReplaced(t *testing.T) {
	t.Parallel()
	run(t, "syncs of 200ms", func(t *testing.T, c *cluster) {
		leader := c.Leader()
		healthy := c.Followers()[0]
		c.slowDisk(leader, 200*time.Millisecond)
		for _, id := range c.IDs() {
			c.keepWriting(id, 100)
			time.Sleep(70 * time.Millisecond) // so that the writers do not share entries
		}

		time.Sleep(guarantee / 2)
		if next := c.Server(healthy).Node().Leader(); next == leader || next == "" {
			t.Errorf("the leader is %q, want another one than %s", next, leader)
		}
	})
}

// A stall costs the leader its lease, and its delayed heartbeats then restart the followers' timeouts. If they waited
// for those, the same node could win the election, just in time for its next stall.
func TestLeaderThatStepsDownIsReplacedAtOnce(t *testing.T) {
	t.Parallel()
	const exchangeInterval = 250 * time.Millisecond
	for stall := 620 * time.Millisecond; stall < 750*time.Millisecond; stall += 40 * time.Millisecond {
		run(t, stall.String(), func(t *testing.T, c *cluster) {
			leader := c.Leader()
			follower := c.Server(c.Followers()[0]).Node()

			c.Network.SetPaused(leader, true)
			time.Sleep(stall)
			c.Network.SetPaused(leader, false)

			time.Sleep(exchangeInterval + 50*time.Millisecond)
			if next := follower.Leader(); next == leader || next == "" {
				t.Errorf("the leader is %q, want another one than %s", next, leader)
			}
		})
	}
}

// A command stream waits for its batches one after another, so their waits must not add up.
func TestFailedLeaderEndsAllBatches(t *testing.T) {
	t.Parallel()
	run(t, "full disk", func(t *testing.T, c *cluster) {
		const syncTime = 10 * time.Millisecond
		leader := c.Leader()
		node := c.Server(leader).Node()
		c.slowDisk(leader, syncTime)

		var waits []func() []raftnode.Outcome
		for range 30 {
			waits = append(waits, node.Begin(t.Context(), []raftnode.Submission{{Command: catalog.PutKV{Key: "k"}}}))
		}
		time.Sleep(syncTime / 2)
		faults["full disk"](c, leader)

		start := time.Now()
		for _, wait := range waits {
			wait()
		}
		if took := time.Since(start); took > guarantee {
			t.Errorf("the batches ended after %s, want at most %s", took, guarantee)
		}
	})
}

// A link below the guaranteed bandwidth is left to the operator, who must be able to find it.
func TestHealthNamesSlowMember(t *testing.T) {
	t.Parallel()
	for _, role := range []string{"leader", "follower"} {
		for _, bandwidth := range []int64{50_000, 500_000} {
			run(t, fmt.Sprintf("%s with %d bit/s", role, bandwidth), func(t *testing.T, c *cluster) {
				leader := c.Leader()
				healthy := c.Followers()[0]
				victim := c.Followers()[1]
				if role == "leader" {
					victim = leader
				}
				c.throttle(victim, bandwidth)
				c.keepWriting(leader, int(bandwidth/4))
				c.keepWriting(healthy, int(bandwidth/4)) // the load stays if the leader is replaced

				namesVictim := func(issue raftnode.HealthIssue) bool {
					return issue.Code == "SLOW_NODE" && strings.HasSuffix(issue.Message, "CPU of "+victim)
				}
				testkit.Poller{Interval: time.Second}.Await(t, "SLOW_NODE", func() bool {
					return slices.ContainsFunc(c.IDs(), func(id string) bool {
						return slices.ContainsFunc(c.Server(id).Node().Status().Health, namesVictim)
					})
				})
			})
		}
	}
}

func TestHealthyNodesKeepServing(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	slowDisks := func(c *cluster) {
		for _, id := range c.IDs() {
			c.slowDisk(id, 300*time.Millisecond)
		}
	}
	narrowLinks := func(c *cluster) {
		for _, id := range c.IDs() {
			c.throttle(id, 1_000_000)
		}
	}
	longLinks := func(c *cluster) { c.setRoundTrip(300 * time.Millisecond) }

	for name, tt := range map[string]struct {
		conditions []func(*cluster)
		election   bool
	}{
		"narrow links":    {conditions: []func(*cluster){narrowLinks}},
		"everything slow": {conditions: []func(*cluster){slowDisks, narrowLinks, longLinks}},
		"election":        {election: true},
		"slow election":   {conditions: []func(*cluster){slowDisks}, election: true},
	} {
		run(t, name, func(t *testing.T, c *cluster) {
			for _, apply := range tt.conditions {
				apply(c)
			}
			time.Sleep(10 * time.Second) // a jump in latency can cost an election until the nodes have measured it

			leader := c.Leader()
			follower := c.Followers()[0]
			term := c.term(follower)
			raw := testkit.Must(c.Dial(t.Context(), follower+":2181"))(t)
			zk := testkit.Must(testzk.Connect(raw, testzk.Session{Timeout: 40 * time.Second}))(t)
			defer zk.Close()

			if tt.election {
				c.Isolate(leader)
			} else {
				c.keepWriting(leader, 500_000)
			}
			select {
			case <-zk.Lost():
				t.Errorf("a follower stopped serving: %v", c.Server(follower).Node().Status().Health)
			case <-time.After(30 * time.Second):
			}
			if !tt.election && c.term(follower) != term {
				t.Errorf("the term went from %d to %d", term, c.term(follower))
			}
		})
	}
}

func TestCacheNeverReturnsOldValues(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	for name, tt := range map[string]struct {
		narrow    []string
		bandwidth int64
		available bool
	}{
		"slowest supported": {narrow: []string{"n1"}, bandwidth: 1_000_000, available: true},
		"one narrow link":   {narrow: []string{"n1"}, bandwidth: 100_000}, // outside the fault model
		"only narrow links": {narrow: []string{"n1", "n2", "n3"}, bandwidth: 100_000},
		"silence":           {narrow: []string{"n1", "n2", "n3"}, bandwidth: 100},
	} {
		run(t, name, func(t *testing.T, c *cluster) {
			node := c.Server("n2").Node()
			writeTime := func() {
				now := strconv.AppendInt(nil, time.Now().UnixMilli(), 10)
				testkit.Must(node.Propose(t.Context(), catalog.PutKV{Key: "time", Value: now}))(t)
			}
			cache := testkit.Must(c.clientAt("n1").OpenCache(t.Context(), ""))(t)
			time.Sleep(2 * guarantee)
			testkit.Must(cache.List())(t) // an idle cache is not old

			writeTime()
			time.Sleep(100 * time.Millisecond)
			for _, id := range tt.narrow {
				c.Network.Throttle(id, "app", tt.bandwidth)
			}
			c.keepWriting("n2", 10_000)

			const interval = 250 * time.Millisecond
			for range 60 {
				time.Sleep(interval)
				writeTime()
				value, err := cache.Get("time")
				if errors.Is(err, catalog.ErrUnavailable) && !tt.available {
					continue
				}
				testkit.NoError(t, err)
				written := time.UnixMilli(testkit.Must(strconv.ParseInt(string(value), 10, 64))(t))
				if age := time.Since(written); age > guarantee+interval {
					t.Fatalf("Get() returned a value that is %s old", age)
				}
			}
		})
	}
}

func TestRestoreDoesNotWaitForSlowFollower(t *testing.T) {
	t.Parallel()
	run(t, "through that follower", func(t *testing.T, c *cluster) {
		id := c.Followers()[0]
		var snapshot bytes.Buffer
		testkit.Must(c.Server(id).Node().Snapshot(t.Context(), raftnode.Linearizable, &snapshot))(t)
		stream := testkit.Must(pb.NewClusterClient(c.Server(id).Client()).SnapshotRestore(c.timeout(guarantee)))(t)

		c.slowDisk(id, 6*time.Second)
		grace := uint32(60_000)
		testkit.NoError(t, stream.Send(&pb.SnapshotRestoreRequest{Data: snapshot.Bytes(), Last: true, GracePeriodMs: &grace}))
		if got := testkit.Must(stream.CloseAndRecv())(t).GetServerGraceMs(); got != int64(grace) {
			t.Errorf("the grace period is %d ms, want %d", got, grace)
		}
	})
}
