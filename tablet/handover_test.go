package tablet_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/tabletserver"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

func TestRestart_CopyDoesNotReplaceRunningServer(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		m := g.machine(1).image()
		_, err := m.store.Start(t.Context(), g.Client(), tablet.Config{ID: 1, Addr: "s:2", Dir: m.dir})
		if !errors.Is(err, catalog.ErrServerIDInUse) {
			t.Errorf("Start() = %v, want SERVER_ID_IN_USE", err)
		}
	})
}

func (f *fixture) elect(id catalog.ServerID, acceptDataLoss bool) {
	f.t.Helper()
	f.do(catalog.ElectLeaders{
		Reason: catalog.ElectReplica, Buckets: []catalog.BucketRef{{Table: f.table().ID}}, Server: catalog.Some(id),
		AcceptDataLoss: acceptDataLoss,
	})
}

// Every row is stored exactly once, although the writers retry each failure.
func TestHandover_CompletesAppendsInFlight(t *testing.T) {
	for name, handOver := range map[string]func(*group){
		"rolling restart": func(g *group) {
			for id := range catalog.ServerID(3) {
				g.stop(id)
				g.boot(id)
			}
			g.awaitHealthy()
		},
		"elections": func(g *group) {
			for i := range catalog.ServerID(9) {
				g.elect(i%3, false)
				time.Sleep(937 * time.Millisecond)
			}
		},
		"drain": func(g *group) {
			g.do(catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown, Server: catalog.Some[catalog.ServerID](0)})
			g.awaitISR(1, 2)
		},
		"move": func(g *group) {
			g.boot(3)
			g.move(3, 1, 2)
			g.awaitISR(1, 2, 3)
		},
	} {
		t.Run(name, func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
				for id := range catalog.ServerID(3) {
					g.machine(id).slowDown("exchange", 40*time.Millisecond)
				}

				ctx, stop := context.WithCancel(t.Context())
				var writers sync.WaitGroup
				var written, unknown atomic.Int64
				for range 6 {
					writers.Go(func() {
						for ctx.Err() == nil {
							unknown.Add(int64(g.appendTo(g.requests[0], ttl, []byte("row"))))
							written.Add(1)
						}
					})
					time.Sleep(17 * time.Millisecond)
				}
				handOver(g)
				stop()
				writers.Wait()

				if unknown.Load() > 0 {
					t.Errorf("%d appends had an unknown outcome", unknown.Load())
				}
				g.acked = append(g.acked, slices.Repeat([]string{"row"}, int(written.Load()))...)
				g.wantRows()
			})
		})
	}
}

func TestHandover_DecidesSlowAppend(t *testing.T) {
	testkit.Slow(t)
	elect := func(g *group) { g.elect(1, false) }
	for name, tt := range map[string]struct {
		slowOperation string
		handOver      func(*group)
	}{
		"election during write": {"append", elect},
		"election during sync":  {"sync", elect},
		"stop during write":     {"append", func(g *group) { g.stop(0) }},
		"election and stop": {"sync", func(g *group) {
			elect(g)
			time.Sleep(50 * time.Millisecond)
			g.stop(0)
		}},
		"move of all replicas": {"sync", func(g *group) { g.move(3, 4, 5) }},
		"move during write":    {"append", func(g *group) { g.move(3, 1, 2) }},
	} {
		t.Run(name, func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
				g.boot(3, 4, 5)
				time.Sleep(time.Second)
				g.machine(0).slowDown(tt.slowOperation, time.Second)

				unknown := make(chan int, 1)
				go func() { unknown <- g.appendTo(g.requests[0], ttl, []byte("row")) }()
				time.Sleep(10 * time.Millisecond)
				tt.handOver(g)
				if <-unknown > 0 {
					t.Error("the append had an unknown outcome")
				}
			})
		})
	}
}

func (f *fixture) electPreferred() {
	f.t.Helper()
	f.do(catalog.ElectLeaders{Reason: catalog.ElectPreferred, Buckets: []catalog.BucketRef{{Table: f.table().ID}}})
}

// plannedChanges take the first bucket from its leader, while server 0 is its preferred leader.
func plannedChanges(leader catalog.ServerID) map[string]func(*fixture) {
	return map[string]func(*fixture){
		"preferred": (*fixture).electPreferred,
		"move":      func(f *fixture) { f.move(0, 2) },
		"drain": func(f *fixture) {
			f.do(catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown, Server: catalog.Some(leader)})
		},
	}
}

// wantNoStaleReads writes to other leaders for a while, and checks that the old one never misses an acknowledged row.
func (g *group) wantNoStaleReads(old *tabletserver.Server) {
	g.t.Helper()
	before := len(g.acked)
	for start := time.Now(); time.Since(start) < 2*ttl; time.Sleep(100 * time.Millisecond) {
		for id := range catalog.ServerID(3) {
			ts := g.server(id)
			if ts == old || ts.Check(g.requests[0]) != nil {
				continue
			}
			if _, err := old.CheckRead(g.requests[0]); err == nil {
				g.t.Fatalf("after %s, server %d and the old leader both serve the bucket", time.Since(start), id)
			}

			row := fmt.Sprint("row", len(g.acked))
			if _, err := ts.Append(g.t.Context(), g.requests[0], []byte(row)); err == nil {
				g.acked = append(g.acked, row)
			}
		}

		rows, _, err := g.readRows(old, catalog.LogPosition{})
		if err == nil && !slices.Contains(rows, g.acked[len(g.acked)-1]) {
			g.t.Fatalf("the old leader returned %v, want %v", rows, g.acked)
		}
	}

	if len(g.acked) == before {
		g.t.Fatal("no successor has acknowledged a row")
	}
}

// The old leader keeps a valid lease for a while, but never learns of the change.
func TestHandover_WaitsForLeaderThatLostCluster(t *testing.T) {
	testkit.Slow(t)
	for name, change := range plannedChanges(1) {
		for _, maxLag := range []time.Duration{ttl / 2, 200 * time.Millisecond} {
			t.Run(fmt.Sprint(name, " with MaxLag ", maxLag), func(t *testing.T) {
				runGroup(t, tablet.Config{MaxLag: maxLag}, func(_ *testing.T, g *group) {
					g.changeLeader()
					g.IsolateClient(g.machine(1).conn.Client)
					change(g.fixture)
					g.wantNoStaleReads(g.server(1))
					g.Heal()
				})
			})
		}

		t.Run(name+" on shared storage", func(t *testing.T) {
			run(t, 1, func(_ *testing.T, f *fixture) {
				servers := f.setUp(3, 1, 3)
				f.elect(1, false)
				time.Sleep(time.Second)
				f.requireExclusive()

				f.IsolateClient(servers[1].conn.Client)
				change(f)
				f.await(2*ttl, "server 0 leads", func() bool { return servers[0].Check(f.requests[0]) == nil })
				time.Sleep(ttl)
				f.Heal()
			})
		})
	}

	// The cluster gets the report of the stall, but the leader does not get the result.
	t.Run("stall", func(t *testing.T) {
		runGroup(t, tablet.Config{MaxLag: 200 * time.Millisecond}, func(t *testing.T, g *group) {
			old := g.server(0)
			g.machine(0).conn.feedStalled.Store(true)
			g.machine(0).cut.Store(true)

			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			defer cancel()
			if _, err := old.Append(ctx, g.requests[0], []byte("stuck")); !errors.Is(err, catalog.ErrOutcomeUnknown) {
				t.Fatalf("Append() = %v, want OUTCOME_UNKNOWN", err)
			}

			g.await(time.Second, "another server is elected", func() bool { return g.state().Leader > 0 })
			g.wantNoStaleReads(old)
		})
	})

	// The bucket returns to its restarted server, just after the stand-in has lost the cluster.
	t.Run("stand-in", func(t *testing.T) {
		run(t, 1, func(t *testing.T, f *fixture) {
			f.setUp(2, 1, 1)
			owner := f.leader()
			testkit.NoError(t, owner.Close())
			f.awaitServed(ttl)
			standIn := f.leader()
			f.requireExclusive()

			restarted := f.start(owner.id)
			time.Sleep(time.Second)
			testkit.NoError(t, standIn.Check(f.requests[0]))
			f.IsolateClient(standIn.conn.Client)
			f.electPreferred()
			f.await(2*ttl, "the owner leads", func() bool { return restarted.Check(f.requests[0]) == nil })
			time.Sleep(ttl)
			f.Heal()
		})
	})
}

func TestRestart_RepeatedKillsCauseNoWait(t *testing.T) {
	testkit.Slow(t)
	if runtime.GOOS != "linux" {
		t.Skip("only Linux identifies a lock")
	}
	for _, ids := range [][]catalog.ServerID{{0}, {1, 2}, {0, 1, 2}} {
		t.Run(fmt.Sprint(ids), func(t *testing.T) {
			runBuckets(t, 3, tablet.Config{}, func(t *testing.T, g *group) {
				for range 3 {
					for _, id := range ids {
						g.kill(id)
					}

					start := time.Now()
					g.boot(ids...)
					g.wantWritable(ttl)
					if took := time.Since(start); took > time.Second {
						t.Errorf("appends resumed after %s", took)
					}
				}
			})
		})
	}
}

// kill stops a server without notifying the cluster, and leaves its directory as it was.
func (g *group) kill(id catalog.ServerID) {
	synctest.Wait()
	m := g.machine(id)
	path := filepath.Join(m.dir, "tablet.db")
	running := testkit.Must(os.ReadFile(path))(g.t)
	_ = m.conn.Close()
	_ = g.server(id).Close()
	testkit.NoError(g.t, os.WriteFile(path, running, 0o600))
}

func TestHandover_AfterFailedClaimWaitsForFollow(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		servers := f.setUp(2, 1, 2)
		old := f.leader()
		next := servers[1-old.id]
		var isFlushed atomic.Bool
		old.store.intercept(func(context.Context, string) error {
			time.Sleep(ttl / 5)
			isFlushed.Store(true)
			return nil
		})

		// A directory cannot be replaced with a file. The new table makes the server write its record.
		record := filepath.Join(f.sharedDir, "claims", "servers", fmt.Sprint(old.id))
		testkit.NoError(t, os.Remove(record))
		testkit.NoError(t, os.MkdirAll(filepath.Join(record, "x"), 0o700))
		f.do(catalog.CreateTable{
			Table: "db.u", Columns: []catalog.NewColumn{{Name: "k", Type: "INT"}},
			Buckets: catalog.Some[int32](1), ReplicationFactor: 2,
		})

		f.await(ttl/2, "the successor serves", func() bool { return next.Check(f.requests[0]) == nil })
		if !isFlushed.Load() {
			t.Error("the successor serves while the old leader's Follow is still running")
		}
		testkit.NoError(t, os.RemoveAll(record))
	})
}

func TestHandover_OutwaitsBrokenFollow(t *testing.T) {
	cases := map[string]func(repaired <-chan struct{}) error{
		"fails": func(<-chan struct{}) error { return errors.New("flush failed") },
		"hangs": func(repaired <-chan struct{}) error {
			<-repaired
			return nil
		},
	}
	for name, follow := range cases {
		t.Run(name, func(t *testing.T) {
			run(t, 1, func(t *testing.T, f *fixture) {
				servers := f.setUp(2, 1, 1)
				old := f.leader()
				next := servers[1-old.id]
				repaired := make(chan struct{})
				old.store.intercept(func(context.Context, string) error { return follow(repaired) })
				defer close(repaired)
				defer old.store.intercept(nil)

				f.move(next.id)
				time.Sleep(ttl * 9 / 10)
				if n := len(f.accepting(f.requests[0])); n != 0 {
					t.Errorf("%d servers accept requests within a TTL of the move, want 0", n)
				}
				f.await(ttl/2, "the successor serves", func() bool { return next.Check(f.requests[0]) == nil })
			})
		})
	}
}

// On shared storage, buckets with a single replica survive its server. Two servers never serve at once, and nothing
// is deleted.
func TestStandIn_ServesAndHandsBack(t *testing.T) {
	testkit.Slow(t)
	for name, stop := range map[string]func(*fixture, []*process) []*process{
		"shutdown": func(_ *fixture, servers []*process) []*process {
			_ = servers[0].Close()
			return servers[:1]
		},
		"crash": func(f *fixture, servers []*process) []*process {
			f.IsolateClient(servers[0].conn.Client)
			_ = servers[0].Close()
			return servers[:1]
		},
		"all servers stop": func(f *fixture, servers []*process) []*process {
			for _, p := range servers {
				_ = p.Close()
			}
			f.await(2*ttl, "no server leads", func() bool { return f.state().Leader == catalog.NoServer })
			f.start(7)
			return servers
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 1, func(t *testing.T, f *fixture) {
				servers := f.setUp(3, 6, 1)
				original := replicaLists(f.table())
				f.requireExclusive()

				stopped := stop(f, servers)
				f.awaitServed(2 * ttl)

				for _, p := range stopped {
					f.start(p.id)
				}
				f.await(6*ttl, "the stand-ins have left", func() bool {
					return slices.EqualFunc(replicaLists(f.table()), original, slices.Equal)
				})
				f.awaitServed(ttl)

				for _, p := range f.servers {
					if slices.Contains(p.store.history(), "delete") {
						t.Errorf("server %d deleted data: %v", p.id, p.store.history())
					}
				}
			})
		})
	}
}

func replicaLists(t *catalog.Table) (lists [][]catalog.ServerID) {
	for _, b := range t.Placement.Buckets() {
		lists = append(lists, b.Replicas)
	}
	return lists
}

// Close stopped all buckets first, so each of them was unavailable until the failover reached it.
func TestClose_KeepsServingBucketsUntilTheirTurn(t *testing.T) {
	for name, replicas := range map[string]int{"replica": 2, "stand-in": 1} {
		t.Run(name, func(t *testing.T) {
			run(t, 1, func(t *testing.T, f *fixture) {
				old := f.newProcess(0)
				old.conn.ackDelay.Store(int64(10 * time.Millisecond))
				testkit.NoError(t, f.launch(old, tablet.Config{Store: tablet.SharedStore{}}))
				testkit.NoError(t, f.launch(f.newProcess(1), tablet.Config{Store: tablet.SharedStore{}}))
				f.createTable(4096, replicas)
				f.awaitServed(time.Second)

				var servedAtFirst atomic.Int64
				old.conn.beforeISRChange.Store(new(sync.OnceFunc(func() {
					for _, req := range f.requests {
						if old.Check(req) == nil {
							servedAtFirst.Add(1)
						}
					}
				})))
				testkit.NoError(t, old.Close())
				if got, want := servedAtFirst.Load(), int64(2048-tablet.MaxYieldsPerRound); got != want {
					t.Errorf("the server served %d buckets when it resigned the first, want %d", got, want)
				}
				f.awaitServed(100 * time.Millisecond)
			})
		})
	}
}

// A server that leaves is a leader, a follower, and briefly a follower that is catching up again.
func TestClose_RollingRestartDelaysNoWrite(t *testing.T) {
	runBuckets(t, 6, tablet.Config{}, func(t *testing.T, g *group) {
		router := testkit.Must(g.admin.OpenRouter(t.Context(), table))(t)
		defer router.Close()
		send := func(ctx context.Context, r routing.Route) error {
			leader, _ := r.Leader()
			server := g.server(leader.Server)
			if server == nil {
				return catalog.ErrLeaderNotAvailable
			}
			_, err := server.Append(ctx, r.Request(), []byte("row"))
			return err
		}

		writing, stop := context.WithCancel(t.Context())
		var writers sync.WaitGroup
		defer writers.Wait()
		defer stop()
		for key := range int32(12) {
			writers.Go(func() {
				for ; writing.Err() == nil; time.Sleep(500*time.Millisecond + time.Duration(key)*time.Millisecond) {
					start := time.Now()
					err := router.Do(t.Context(), []routing.Value{routing.Int(key)}, send)
					if took := time.Since(start); err != nil || took > 200*time.Millisecond {
						t.Errorf("a write returned %v after %s, want success within 200ms", err, took)
					}
				}
			})
		}

		for id := range catalog.ServerID(3) {
			time.Sleep(time.Second - 10*time.Millisecond) // so that the next writes meet the handover
			g.stop(id)
			g.boot(id)
			time.Sleep(ttl + 2*time.Second) // leadership returns
		}
	})
}
