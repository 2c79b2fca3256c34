package tablet_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/stavetest"
	"github.com/stavedb/stave/tablet"
)

func TestCheck_Errors(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		servers := f.setUp(2, 1, 2)
		leader := f.leader()
		req := f.requests[0]
		if epoch, err := leader.CheckEpoch(req); err != nil || epoch != f.state().LeaderEpoch {
			t.Errorf("CheckEpoch = %d, %v, want epoch %d", epoch, err, f.state().LeaderEpoch)
		}

		time.Sleep(time.Second)
		if err := servers[1-leader.id].Check(req); !errors.Is(err, catalog.ErrNotLeaderOrFollower) {
			t.Errorf("Check() on a follower = %v, want NOT_LEADER_OR_FOLLOWER", err)
		}

		var stale *routing.StaleError
		if err := leader.Check(routing.Request{Bucket: req.Bucket, Count: 2}); !errors.As(err, &stale) || stale.Count != 1 {
			t.Errorf("Check() with the wrong count = %v, want a StaleError with count 1", err)
		}

		other := req
		other.Bucket.Bucket = 1
		if err := leader.Check(other); !errors.Is(err, catalog.ErrUnknownTableOrBucket) {
			t.Errorf("Check() of an unknown bucket = %v, want UNKNOWN_TABLE_OR_BUCKET", err)
		}

		f.do(catalog.DropTable{Table: table})
		f.await(time.Second, "the drop is reported", func() bool {
			return errors.Is(leader.Check(req), catalog.ErrTableNotExist)
		})
	})
}

// The test is not parallel, because AllocsPerRun counts the allocations of all goroutines.
func TestCheck_DoesNotAllocate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cl := stavetest.NewCluster(t, 1)
		f := &fixture{Cluster: cl, t: t, admin: cl.Client(), sharedDir: t.TempDir()}
		p := f.start(0)
		f.createTable(1, 1)
		f.awaitServed(time.Minute)
		for _, req := range []routing.Request{f.requests[0], {Bucket: routing.TableBucket{Table: 99}}} {
			if n := testing.AllocsPerRun(100_000, func() { _ = p.Check(req) }); n != 0 {
				t.Errorf("Check() of %s: got %v allocations, want 0", req.Bucket, n)
			}
		}
	})
}

func TestCheck_PartitionedLeader(t *testing.T) {
	testkit.Slow(t)
	run(t, 3, func(t *testing.T, f *fixture) {
		f.setUp(3, 3, 3)
		f.requireExclusive()
		old := f.leader()
		epoch := f.state().LeaderEpoch
		f.IsolateClient(old.conn.Client)
		time.Sleep(12 * time.Second)
		if err := old.Check(f.requests[0]); !errors.Is(err, tablet.ErrLeaseExpired) || old.store.last() != "stop" {
			t.Errorf("after 12s of network partition: Check() = %v, store calls = %v; want ErrLeaseExpired and a final stop",
				err, old.store.history())
		}

		f.awaitServed(ttl)
		if now, err := f.leader().CheckEpoch(f.requests[0]); err != nil || now <= epoch {
			t.Errorf("new leader: CheckEpoch() = %d, %v; want an epoch above %d", now, err, epoch)
		}

		f.Heal()
		f.await(3*ttl, "the server is back in the ISR", func() bool { return len(f.state().ISR) == 3 })
	})
}

func TestCheck_PausedProcess(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		p := f.setUp(1, 1, 1)[0]
		p.Age(ttl)
		if err := p.Check(f.requests[0]); !errors.Is(err, tablet.ErrLeaseExpired) {
			t.Errorf("Check() after a pause = %v, want ErrLeaseExpired", err)
		}
	})
}

// Lease renewals succeed, but the server is not notified that an operator has forced an election.
func TestCheck_StalledFeed(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.setUp(2, 1, 2)
		old := f.leader()
		old.conn.feedStalled.Store(true)
		f.elect(1-old.id, false)
		time.Sleep(ttl)
		if f.leader() == old {
			t.Error("the old leader still accepts requests, want it to stop serving")
		}
	})
}

// If a feed problem prevents a server from serving, the server must not keep its leadership.
func TestLease_ExpiresWhileFeedIsStalled(t *testing.T) {
	testkit.Slow(t)
	run(t, 1, func(t *testing.T, f *fixture) {
		f.setUp(2, 1, 2)
		f.requireExclusive()
		old := f.leader()
		old.conn.feedStalled.Store(true)
		f.await(4*ttl, "leadership moves", func() bool { return f.state().Leader != old.id })
		old.conn.feedStalled.Store(false)
		f.await(6*ttl, "the server follows", func() bool { return old.store.last() == "follow" })
	})
}

func TestLease_NeverLapsesWhenHealthy(t *testing.T) {
	testkit.Slow(t)
	for _, ttl := range []time.Duration{time.Second, ttl} {
		t.Run(ttl.String(), func(t *testing.T) {
			run(t, 3, func(t *testing.T, f *fixture) {
				p := f.newProcess(0)
				if err := f.launch(p, tablet.Config{TTL: ttl}); err != nil {
					t.Fatal(err)
				}
				f.createTable(1, 1)
				time.Sleep(10 * ttl)
				if calls := p.store.history(); len(calls) != 1 || f.leader() != p {
					t.Errorf("store calls = %v, want a single Lead call", calls)
				}
			})
		})
	}
}

func TestLease_SurvivesLossOfRaftLeader(t *testing.T) {
	testkit.Slow(t)
	run(t, 3, func(t *testing.T, f *fixture) {
		p := f.setUp(1, 1, 1)[0]
		f.Isolate(f.Leader())
		time.Sleep(3 * ttl)
		if calls := p.store.history(); len(calls) != 1 || f.leader() != p {
			t.Errorf("store calls = %v, want a single Lead call", calls)
		}
	})
}

// Leases do not expire while the cluster is down, so serving resumes afterwards.
func TestLease_ResumesAfterOutage(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		p := f.setUp(1, 1, 1)[0]
		f.Stop("n1")
		time.Sleep(3 * ttl)
		if err := p.Check(f.requests[0]); !errors.Is(err, tablet.ErrLeaseExpired) {
			t.Errorf("Check() during the outage = %v, want ErrLeaseExpired", err)
		}
		f.Restart("n1")
		f.awaitServed(3 * ttl)
	})
}

func TestLease_EnforcedWhileStoreIsBlocked(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.setUp(2, 4, 2)
		f.requireExclusive()
		old := f.leader()
		unblock := make(chan struct{})
		defer close(unblock)

		old.store.intercept(func(context.Context, string) error { <-unblock; return nil })
		f.IsolateClient(old.conn.Client)
		time.Sleep(2 * ttl)
		f.awaitServed(0)
		f.Heal()
		f.await(3*ttl, "the server registers again", func() bool {
			return !errors.Is(old.Check(f.requests[0]), tablet.ErrLeaseExpired)
		})
	})
}
