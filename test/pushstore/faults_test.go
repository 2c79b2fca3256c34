package pushstore

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/tablet"
)

func TestHungLeaderLosesItsBuckets(t *testing.T) {
	run(t, ttl, func(c *cluster) {
		leader, _, _ := c.replicas()
		leader.disk.hung.Store(true)
		time.Sleep(3 * ttl)
		leader.disk.hung.Store(false)
	})
}

func TestHungFollowerLeavesTheISR(t *testing.T) {
	run(t, ttl, func(c *cluster) {
		// After a restart, the server leads no bucket.
		follower := &c.machines[0]
		c.stop(follower)
		c.start(follower)
		c.await("full ISRs", c.inSync)
		follower.disk.hung.Store(true)
		time.Sleep(3 * ttl)
		follower.disk.hung.Store(false)
	})
}

func TestFirewalledServerKeepsNoBuckets(t *testing.T) {
	run(t, ttl, func(c *cluster) {
		leader, _, _ := c.replicas()
		c.stop(leader)
		leader.firewalled.Store(true)
		c.start(leader)
		c.await("the balancer", func() bool { return c.placement().Bucket(0).Leader == leader.id })
		time.Sleep(3 * ttl)
		leader.firewalled.Store(false)
	})
}

func TestLeaderIsolatedDuringAnAppendLosesItsBuckets(t *testing.T) {
	run(t, ttl, func(c *cluster) {
		// Only one follower acknowledges the append in flight.
		leader, _, slow := c.replicas()
		slow.isolated.Store(true)
		time.Sleep(120 * time.Millisecond)
		leader.isolated.Store(true)
		slow.isolated.Store(false)

		start := time.Now()
		c.await("a new leader", func() bool { return c.placement().Bucket(0).Leader != leader.id })
		if elapsed := time.Since(start); elapsed > ttl {
			c.Errorf("the isolated server led for %v, want at most %v", elapsed, ttl)
		}
		time.Sleep(ttl)
		leader.isolated.Store(false)
	})
}

func TestPowerLossOfTheLeader(t *testing.T) {
	// Config.TTL documents a failover within 1.5 TTLs. The router then takes up to a second.
	run(t, ttl*3/2+time.Second, func(c *cluster) {
		leader, _, _ := c.replicas()
		c.powerOff(leader)
		time.Sleep(2 * ttl)
		c.start(leader)
	})
}

func TestPowerLossOfAllServers(t *testing.T) {
	run(t, ttl, func(c *cluster) {
		c.powerOff(c.replicas())
		for i := range c.machines {
			c.start(&c.machines[i])
		}
	})
}

func TestOldDirectoryCopyTruncatesNothing(t *testing.T) {
	run(t, ttl, func(c *cluster) {
		copied, behind, intact := c.replicas()
		restore := c.backUp(copied)
		c.stop(behind)
		time.Sleep(2 * time.Second)
		c.stop(intact)
		c.stop(copied)

		restore()
		for _, m := range []*machine{copied, behind, intact} {
			c.start(m)
			time.Sleep(time.Second)
		}
	})
}

func TestMoveUndoneDuringDeletion(t *testing.T) {
	run(t, ttl, func(c *cluster) {
		reassign := func(to ...catalog.ServerID) {
			move := catalog.Move{Bucket: catalog.BucketRef{Table: c.buckets[0].Table}, To: to}
			_, err := c.admin.Do(c.Context(), catalog.Reassign{Moves: []catalog.Move{move}})
			c.must(err)
		}
		first, second, removed := c.replicas()
		reassign(first.id, second.id)
		c.await("the deletion", removed.disk.deleting.Load)
		reassign(removed.id, first.id, second.id)

		time.Sleep(time.Second)
		c.powerOff(removed)
		c.start(removed)
		c.await("the replica to lead", func() bool { return c.placement().Bucket(0).Leader == removed.id })
	})
}

func TestSlowStateCopyHoldsBackTrimming(t *testing.T) {
	run(t, ttl, func(c *cluster) {
		first, second, behind := c.replicas()
		compact := func() {
			c.must(first.store.Load().compact(c.Context(), c.buckets[0]))
			c.must(second.store.Load().compact(c.Context(), c.buckets[0]))
		}
		c.stop(behind)
		time.Sleep(2 * ttl)
		compact()
		c.start(behind)
		for range 2 {
			time.Sleep(30 * time.Second)
			compact()
		}
		if c.copies.Load() != 1 || !c.inSync() {
			c.Errorf("in sync: %t after %d state copies, want true after 1", c.inSync(), c.copies.Load())
		}
	})
}

func TestRollingRestartCompletesAppends(t *testing.T) {
	run(t, ttl, func(c *cluster) {
		for i := range c.machines {
			c.stop(&c.machines[i])
			c.start(&c.machines[i])
			c.await("full ISRs", c.inSync)
		}
		if n := c.unknown.Load(); n > 0 {
			c.Errorf("%d appends have an unknown outcome", n)
		}
	})
}

func TestUnreadableRecordIsRebuilt(t *testing.T) {
	run(t, ttl, func(c *cluster) {
		leader, _, _ := c.replicas()
		leader.disk.update(c.buckets[0], func(c *contents) { c.unreadable = true })
		if _, err := leader.store.Load().scan(c.Context(), c.buckets[0]); !errors.Is(err, catalog.ErrStorage) {
			c.Errorf("scan returned %v, want ErrStorage", err)
		}
		c.await("the rebuild", func() bool { return !leader.disk.load(c.buckets[0]).unreadable })
	})
}

func TestPositionWithoutFollowerCommitsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		for i := range c.machines {
			c.machines[i].isolated.Store(true)
		}
		time.Sleep(time.Second)

		route, err := c.router.Route(t.Context(), c.findKey(1))
		c.must(err)
		leader := c.dial(route.Addr())
		if leader.Config().ID == 0 {
			t.Fatal("server 0 must follow bucket 1")
		}

		// A codec that omits Position.Follower must not speak for server 0.
		c.tasks.Go(func() {
			time.Sleep(time.Second)
			_ = leader.Acknowledge(t.Context(), tablet.Position{Bucket: route.TableBucket(), End: 1})
		})
		ctx, cancel := context.WithTimeout(t.Context(), ttl)
		defer cancel()
		if err := leader.put(ctx, route.Request(), 0); err == nil {
			t.Error("a row was acknowledged that no follower has")
		}
	})
}

func TestLostCommitInstructionIsRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		time.Sleep(time.Second)
		route, err := c.router.Route(t.Context(), c.findKey(0))
		c.must(err)
		_, follower, _ := c.replicas()

		c.must(c.put(t.Context(), route, 0))
		follower.isolated.Store(true)
		time.Sleep(time.Second)
		follower.isolated.Store(false)
		c.verify(route.TableBucket(), []error{nil})
	})
}
