package tablet_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
	"github.com/stavedb/stave/tablet/replog"
)

// appendTo appends a row to a bucket, and retries until it is acknowledged or the time is up. It returns the number of
// attempts whose outcome was unknown.
func (g *group) appendTo(req routing.Request, limit time.Duration, row []byte) (unknown int) {
	ctx, cancel := context.WithTimeout(g.t.Context(), limit)
	defer cancel()

	err := errors.New("no leader")
	for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
		ts := g.leaderOf(req)
		if ts == nil {
			continue
		}

		done := make(chan error, 1) // a hung disk can block the call, as it would a remote one
		go func() {
			_, err := ts.Append(ctx, req, row)
			done <- err
		}()
		select {
		case err = <-done:
		case <-time.After(ttl * 6 / 10):
			err = catalog.ErrOutcomeUnknown
		}

		if err == nil {
			return unknown
		}
		if errors.Is(err, catalog.ErrOutcomeUnknown) {
			unknown++
		}
	}
	g.t.Errorf("%s took no row within %s: %v", req.Bucket, limit, err)
	return unknown
}

// wantWritable appends to each bucket in turn, within a limit for each one.
func (g *group) wantWritable(limit time.Duration) (total time.Duration) {
	start := time.Now()
	for _, req := range g.requests {
		g.appendTo(req, limit, []byte("row"))
	}
	return time.Since(start)
}

// awaitHealthy waits until every bucket has a full ISR and its preferred leader, and no server has a warning.
func (g *group) awaitHealthy() {
	g.t.Helper()
	testkit.Poller{Timeout: 4 * time.Minute, Interval: time.Second}.Await(g.t, "a healthy cluster", func() bool {
		for _, b := range g.table().Placement.Buckets() {
			if len(b.ISR) < len(b.Replicas) || b.Leader != b.Replicas[0] {
				return false
			}
		}
		return g.Server("n1").Node().State().ServersWithWarnings() == 0
	})
}

func (g *group) awaitWarning(id catalog.ServerID, text string) {
	g.t.Helper()
	g.await(2*ttl, fmt.Sprintf("server %d reports %q", id, text), func() bool {
		v, _ := g.Server("n1").Node().State().Server(id)
		return strings.Contains(strings.Join(v.Warnings, "\n"), text)
	})
}

func (m *machine) slowDown(operation string, delay time.Duration) {
	m.intercept(func(op string, _ routing.TableBucket) error {
		if op == operation {
			time.Sleep(delay)
		}
		return nil
	})
}

// The server leads a third of the buckets, follows the others, and keeps renewing its lease.
func TestHealth_BucketsStayWritable(t *testing.T) {
	for name, inject := range map[string]func(*machine) (heal func()){
		"hung syncs":   func(m *machine) func() { return m.hang("sync") },
		"hung appends": func(m *machine) func() { return m.hang("append") },
		"hung reads":   func(m *machine) func() { return m.hang("read") },
		"hung fetches": func(m *machine) func() { return m.hang("fetch") },
		"firewall": func(m *machine) func() {
			m.firewalled.Store(true)
			return func() { m.firewalled.Store(false) }
		},
		"partition": func(m *machine) func() {
			m.cut.Store(true)
			return func() { m.cut.Store(false) }
		},
		"full disk": func(m *machine) func() { return m.fail(syscall.ENOSPC, "append") },
	} {
		t.Run(name, func(t *testing.T) {
			runBuckets(t, 12, tablet.Config{}, func(t *testing.T, g *group) {
				g.wantWritable(time.Second)
				heal := inject(g.machine(0))

				// Each of the three leaders finds out once.
				if took := g.wantWritable(ttl); took > 2*ttl {
					t.Errorf("the first appends took %s, want at most %s", took, 2*ttl)
				}
				for range 8 {
					g.wantWritable(time.Second)
					time.Sleep(ttl / 2)
				}

				heal()
				g.awaitHealthy()
				g.wantWritable(time.Second)
			})
		})
	}
}

// The server can follow, so it is in the ISR, but it cannot lead.
func TestHealth_BalancerBacksOffFromFirewalledServer(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		g.stop(0)
		g.machine(0).firewalled.Store(true)
		g.boot(0)
		g.awaitWarning(0, "followers made no progress")

		for start := time.Now(); time.Since(start) < 10*time.Minute; time.Sleep(2 * time.Second) {
			g.wantWritable(ttl)
		}
		if stalls := g.server(0).Metrics().Stalls; stalls != 4 {
			t.Errorf("the server stalled %d times, want once and after 1, 2 and 4 more minutes", stalls)
		}
	})
}

func TestHealth_LeaderWithoutISRYieldsToEligibleReplica(t *testing.T) {
	runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
		g.stop(2, 1, 0)
		g.machine(0).cut.Store(true)
		g.boot(0, 1, 2)
		g.wantWritable(ttl)
	})
}

func TestHealth_LeaderOfCrashedFollowersKeepsServingReads(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		g.powerOff(1, 2)
		_, _ = g.server(0).Append(t.Context(), g.requests[0], []byte("never committed"))
		for range 20 {
			g.wantRows()
			time.Sleep(time.Second)
		}
	})
}

func TestRestart_DoesNotWaitForOwnLease(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux identifies a lock")
	}
	runBuckets(t, 3, tablet.Config{}, func(t *testing.T, g *group) {
		// The process is killed: the cluster learns nothing, and the file stays as it was.
		m := g.machine(1)
		synctest.Wait()
		path := filepath.Join(m.dir, "tablet.db")
		running := testkit.Must(os.ReadFile(path))(t)
		_ = m.conn.Close()
		_ = g.server(1).Close()
		testkit.NoError(t, os.WriteFile(path, running, 0o600))

		start := time.Now()
		g.boot(1)
		g.wantWritable(time.Second)
		if took := time.Since(start); took > time.Second {
			t.Errorf("appends resumed after %s", took)
		}
	})
}

func TestRestart_CopyDoesNotReplaceRunningServer(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		synctest.Wait()
		m := g.machine(1).image()
		_, err := replog.Start(t.Context(), g.Client(), tablet.Config{ID: 1, Addr: "s:2", Dir: m.dir}, m)
		if !errors.Is(err, catalog.ErrServerIDInUse) {
			t.Errorf("Start() = %v, want SERVER_ID_IN_USE", err)
		}
	})
}

func (g *group) elect(id catalog.ServerID, acceptDataLoss bool) {
	g.t.Helper()
	g.do(catalog.ElectLeaders{
		Reason: catalog.ElectReplica, Buckets: []catalog.BucketRef{{Table: g.table().ID}}, Server: catalog.Some(id),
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
					g.machine(id).slowDown("fetch", 40*time.Millisecond)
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

func TestMetrics(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		g.stop(2)
		g.boot(2)
		g.awaitISR(0, 1, 2)
		g.machine(2).cut.Store(true)
		g.write(2)
		_ = g.server(0).Check(routing.Request{Bucket: g.requests[0].Bucket, Count: 7})
		before := g.server(0).Metrics().RejectedRoutes
		_ = g.server(0).Check(routing.Request{Bucket: routing.TableBucket{Table: 99}, Count: 1})

		got := g.server(0).Metrics()
		want := tablet.Metrics{
			Registrations: 1, Replicas: 1, Leaders: 1, UnderReplicated: 1, MaxLagRecords: 2, ISRExpands: 1, ISRShrinks: 2,
			StaleRoutes: 1, RejectedRoutes: before + 1,
			LeaseRemaining: max(got.LeaseRemaining, ttl/2), MaxLagTime: max(got.MaxLagTime, ttl/2),
		}
		if !reflect.DeepEqual(got, want) {
			t.Errorf("Metrics() = %+v, want %+v", got, want)
		}
	})
}
