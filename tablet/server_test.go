package tablet_test

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/raftnode"
	"github.com/stavedb/stave/stavetest"
	"github.com/stavedb/stave/tablet"
)

// The new process cannot tell whether the old one was killed or is only partitioned.
func TestStart_WaitsForPreviousLease(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		old := f.setUp(1, 1, 1)[0]
		f.requireExclusive()
		f.IsolateClient(old.conn.Client)
		p := f.start(0)
		f.awaitServed(time.Second)
		f.Heal()
		f.await(6*ttl, "the old process stops", func() bool { return old.Err() != nil })
		if !errors.Is(old.Err(), catalog.ErrServerIDInUse) || f.leader() != p {
			t.Errorf("the old process stopped with %v, want SERVER_ID_IN_USE", old.Err())
		}
	})
}

// Renewals of a killed process that arrived late were taken for a running server, so its successor did not start.
func TestStart_OutwaitsLateRenewals(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		old := f.setUp(1, 1, 1)[0]
		placement := pb.NewPlacementClient(f.admin)
		registration := testkit.Must(placement.GetServer(t.Context(), &pb.GetServerRequest{}))(t).GetServer()
		renewal := &pb.KeepAliveRequest{Leases: []*pb.Lease{{Incarnation: registration.GetIncarnation()}}}
		f.IsolateClient(old.conn.Client)

		var network sync.WaitGroup
		defer network.Wait()
		network.Go(func() {
			for range 2 {
				time.Sleep(ttl * 6 / 10)
				if response, err := placement.KeepAlive(t.Context(), renewal); err != nil || len(response.GetLost()) > 0 {
					t.Errorf("the late renewal returned %v and %v, want success", response, err)
				}
			}
		})

		if err := f.launch(f.newProcess(0), tablet.Config{}); err != nil {
			t.Errorf("Start() = %v, want success once the lease has expired", err)
		}
	})
}

func TestStart_IDInUse(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		p := f.setUp(1, 1, 1)[0]
		if err := f.launch(f.newProcess(0), tablet.Config{}); !errors.Is(err, catalog.ErrServerIDInUse) {
			t.Errorf("Start() = %v, want SERVER_ID_IN_USE", err)
		}
		if calls := p.store.history(); len(calls) != 1 {
			t.Errorf("store calls on the running server = %v, want no additional calls", calls)
		}
	})
}

func TestStart_ContextLimitsOnlyStartup(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		c := f.Client()
		cfg := tablet.Config{Addr: "s:1", Store: tablet.SharedStore{}}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		ts, err := tablet.Start(ctx, c, cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer ts.Close()

		f.createTable(1, 1)
		time.Sleep(2 * ttl)
		if err := ts.Check(f.requests[0]); err != nil {
			t.Error(err)
		}

		cfg.ID++
		if _, err := tablet.Start(ctx, c, cfg); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Start() with an expired context = %v, want DeadlineExceeded", err)
		}

		_ = c.Close()
		<-ts.Done()
		if !errors.Is(ts.Err(), client.ErrClosed) {
			t.Errorf("Err() after the client was closed = %v, want client.ErrClosed", ts.Err())
		}
	})
}

// silentCluster never responds to a command.
type silentCluster struct{ *client.Client }

func (silentCluster) Do(ctx context.Context, _ catalog.Command) (catalog.Result, error) {
	<-ctx.Done()
	return catalog.Result{}, ctx.Err()
}

func TestStart_NamesNoAttemptIfNoneHasFailed(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		c := f.Client()
		testkit.Must(c.Put(t.Context(), "connected", nil))(t)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		_, err := tablet.StartWith(ctx, silentCluster{c}, tablet.Config{Addr: "s:1", Store: tablet.SharedStore{}})
		if !errors.Is(err, context.DeadlineExceeded) || strings.Contains(err.Error(), "last attempt") {
			t.Errorf("Start() = %v, want only DeadlineExceeded", err)
		}
	})
}

// lateRegistration reports an unknown outcome for the first registration, and executes it later.
type lateRegistration struct {
	*client.Client
	started atomic.Bool
	decided chan struct{}
	result  catalog.Result
}

func (c *lateRegistration) Do(ctx context.Context, cmd catalog.Command) (catalog.Result, error) {
	if c.started.Swap(true) {
		return c.Client.Do(ctx, cmd)
	}
	time.AfterFunc(2*time.Second, func() {
		defer close(c.decided)
		c.result, _ = c.Client.Do(ctx, cmd)
	})
	return catalog.Result{}, &client.CallError{Code: catalog.ErrOutcomeUnknown}
}

func (c *lateRegistration) Outcome(context.Context, catalog.ClientID, uint64) (catalog.Result, client.OutcomeState) {
	<-c.decided
	return c.result, client.OutcomeKnown
}

// A registration that timed out must not take effect after the next registration, because it would
// replace that newer one.
func TestStart_WaitsForUndecidedRegistration(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		c := &lateRegistration{Client: f.Client(), decided: make(chan struct{})}
		ts, err := tablet.StartWith(t.Context(), c, tablet.Config{Addr: "s:1", Store: tablet.SharedStore{}})
		if err != nil {
			t.Fatal(err)
		}
		defer ts.Close()
		first, _ := ts.Lease()
		time.Sleep(ttl)
		if now, _ := ts.Lease(); now != first {
			t.Errorf("lease %v was replaced by %v, want it to stay the same", first, now)
		}
	})
}

func TestServer_RegistersAgainAfterRestore(t *testing.T) {
	testkit.Slow(t)
	run(t, 1, func(t *testing.T, f *fixture) {
		f.setUp(2, 2, 2)
		f.requireExclusive()
		node := f.Server("n1").Node()
		var backup bytes.Buffer
		if _, err := node.Snapshot(t.Context(), raftnode.Linearizable, &backup); err != nil {
			t.Fatal(err)
		}

		before := f.state().LeaderEpoch
		if _, err := node.Restore(t.Context(), &backup); err != nil {
			t.Fatal(err)
		}

		f.await(10*ttl, "both servers are in sync again", func() bool {
			s := f.state()
			return s.Leader != catalog.NoServer && len(s.ISR) == 2
		})

		f.awaitServed(ttl)
		if epoch, _ := f.leader().CheckEpoch(f.requests[0]); epoch <= before {
			t.Errorf("leader epoch after the restore = %d, want more than %d", epoch, before)
		}
	})
}

// The feed is slow in this test. If the old leader kept serving until it was notified of the
// election, it would overlap with the new leader.
func TestClose_StopsServingBeforeHandover(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.setUp(2, 1, 2)
		f.requireExclusive()
		old := f.leader()
		old.conn.feedDelay.Store(int64(500 * time.Millisecond))
		old.store.intercept(func(context.Context, string) error {
			time.Sleep(time.Second)
			if n := len(f.accepting(f.requests[0])); n != 0 {
				t.Errorf("%d servers accepted requests before Follow returned, want 0", n)
			}
			return nil
		})

		if err := old.Close(); err != nil || !errors.Is(old.Err(), tablet.ErrClosed) || old.store.last() != "stop" {
			t.Errorf("Close() = %v, Err() = %v, store calls = %v; want nil, ErrClosed and a final stop", err, old.Err(),
				old.store.history())
		}
		f.awaitServed(time.Second)
	})
}

func TestClose_TimeLimit(t *testing.T) {
	for name, fault := range map[string]func(*fixture, *process){
		"partition": func(f *fixture, p *process) { f.IsolateClient(p.conn.Client) },
		"blocked store": func(_ *fixture, p *process) {
			p.store.intercept(func(ctx context.Context, _ string) error { <-ctx.Done(); return ctx.Err() })
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 1, func(t *testing.T, f *fixture) {
				f.setUp(2, 1, 2)
				p := f.leader()
				start := time.Now()
				fault(f, p)
				if err := p.Close(); err == nil || time.Since(start) > 5*time.Second {
					t.Errorf("Close = %v after %s, want an error within 5s", err, time.Since(start))
				}
				f.awaitServed(2 * ttl)
			})
		})
	}
}

func TestISR_RollingRestartThenFailure(t *testing.T) {
	testkit.Slow(t)
	for _, replicas := range []int{2, 3} {
		t.Run(strings.Repeat("r", replicas), func(t *testing.T) {
			run(t, 3, func(t *testing.T, f *fixture) {
				servers := f.setUp(3, 6, replicas)
				f.requireExclusive()
				start := time.Now()
				for i, p := range servers {
					if err := p.Close(); err != nil {
						t.Fatal(err)
					}
					f.awaitServed(time.Second)
					servers[i] = f.start(p.id)
				}

				if d := time.Since(start); d > ttl/2 {
					t.Errorf("the rolling restart took %s; it should not wait for leases", d)
				}

				time.Sleep(ttl / 2)
				f.IsolateClient(f.leader().conn.Client)
				time.Sleep(2 * ttl)
				f.awaitServed(0)
			})
		})
	}
}

// Leadership returns to a restarted server by itself, and the old leader stops first, even if its
// feed is slow.
func TestSharedStore_LeadershipReturnsWithoutOverlap(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		servers := f.setUp(2, 1, 2)
		f.requireExclusive()
		preferred := f.leader()
		if err := preferred.Close(); err != nil {
			t.Fatal(err)
		}
		servers[1-preferred.id].conn.feedDelay.Store(int64(500 * time.Millisecond))
		p := f.start(preferred.id)
		f.await(3*ttl, "leadership returns", func() bool { return p.Check(f.requests[0]) == nil })
	})
}

var errDisk = errors.New("disk error")

// failFirst makes the first n calls of each kind fail.
func failFirst(s *store, n int) {
	s.intercept(func(_ context.Context, call string) error {
		if others := slices.DeleteFunc(s.history(), func(c string) bool { return c != call }); len(others) <= n {
			return errDisk
		}
		return nil
	})
}

func TestStore_ErrorsAreRetried(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		p := f.start(0)
		failFirst(p.store, 7) // more than the cluster's limit on failed deletions
		f.createTable(1, 1)
		f.await(time.Second, "Lead fails", func() bool { return p.store.last() == "lead" })
		if err := p.Check(f.requests[0]); !errors.Is(err, catalog.ErrLeaderNotAvailable) {
			t.Errorf("Check() while Lead fails = %v, want LEADER_NOT_AVAILABLE", err)
		}

		f.awaitServed(ttl)
		f.dropAndPurge()
		time.Sleep(ttl)
		if calls := p.store.history(); len(calls) != 24 ||
			!slices.Equal(slices.Compact(calls), []string{"lead", "stop", "delete"}) {
			t.Errorf("store calls = %v, want lead, stop and delete", p.store.history())
		}
		if err := p.Close(); err != nil {
			t.Fatal(err)
		}

		p = f.start(0)
		time.Sleep(time.Second)
		if calls := p.store.history(); len(calls) != 0 {
			t.Errorf("store calls after a restart = %v, which shows that the deletion was not acknowledged", calls)
		}
	})
}

func TestStore_BucketIsMovedBackWithoutDelete(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.setUp(2, 1, 1)
		p := f.leader()

		f.move(1 - p.id)
		time.Sleep(ttl)
		f.move(p.id)
		f.await(2*ttl, "the bucket is back", func() bool { return p.Check(f.requests[0]) == nil })
		if calls := p.store.history(); slices.Contains(calls, "delete") {
			t.Errorf("store calls = %v, want no deletion", calls)
		}
	})
}

func TestStart_ChecksDirectory(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		start := func(id catalog.ServerID) error {
			_, err := tablet.Start(t.Context(), g.Client(), tablet.Config{
				ID: id, Addr: "s:9", Dir: g.machine(0).dir, Logs: g.machine(0).store.Logs(), Logger: g.logger(),
			})
			return err
		}

		if err := start(0); !errors.Is(err, catalog.ErrServerIDInUse) {
			t.Errorf("Start() in a directory that is in use = %v, want SERVER_ID_IN_USE", err)
		}

		g.stop(0, 1, 2)
		if err := start(1); err == nil || !strings.Contains(err.Error(), "belongs to tablet server 0") {
			t.Errorf("Start() in another server's directory = %v", err)
		}

		g.wipe(1)
		g.boot(1)
		g.wipe(2)
		if err := g.tryBoot(2); !errors.Is(err, catalog.ErrServerIDInUse) {
			t.Errorf("Start() without the only copy = %v, want SERVER_ID_IN_USE", err)
		}

		g.Cluster = stavetest.NewCluster(t, 1)
		if err := start(0); !errors.Is(err, catalog.ErrInvalidArgument) {
			t.Errorf("Start() in another cluster = %v, want INVALID_ARGUMENT", err)
		}
	})
}
