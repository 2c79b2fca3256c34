package tablet_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/tabletserver"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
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
	testkit.Slow(t)
	for name, inject := range map[string]func(*machine) (heal func()){
		"hung syncs":     func(m *machine) func() { return m.hang("sync") },
		"hung appends":   func(m *machine) func() { return m.hang("append") },
		"hung reads":     func(m *machine) func() { return m.hang("read") },
		"hung exchanges": func(m *machine) func() { return m.hang("exchange") },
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
	testkit.Slow(t)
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

// repeat calls f in the background, with a pause after each call, until the result is called.
func (g *group) repeat(pause time.Duration, f func()) (stop func()) {
	ctx, cancel := context.WithCancel(g.t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		for ctx.Err() == nil {
			f()
			time.Sleep(pause)
		}
	})
	return func() {
		cancel()
		wg.Wait()
	}
}

// All logs are equal, so the unhealthy server wins the tie. The others are intact, but not known to be complete.
func TestPowerFailure_OneUnhealthyServerDoesNotBlockRecovery(t *testing.T) {
	testkit.Slow(t)
	for name, inject := range map[string]func(*machine){
		"healthy":           func(*machine) {},
		"firewall":          func(m *machine) { m.firewalled.Store(true) },
		"hung appends":      func(m *machine) { m.hang("append") },
		"hung syncs":        func(m *machine) { m.hang("sync") },
		"full disk":         func(m *machine) { m.fail(syscall.ENOSPC, "append") },
		"log does not open": func(m *machine) { m.fail(errDisk, "open") },
	} {
		t.Run(name, func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
				// Server 2 fails first, so that servers 0 and 1 become the suspects.
				g.powerOff(2)
				time.Sleep(ttl / 2)
				g.powerOff(0, 1)
				time.Sleep(2 * ttl)

				inject(g.machine(0))
				g.boot(0, 1, 2)
				if took := g.wantWritable(6 * ttl); took > ttl {
					t.Errorf("the bucket was unwritable for %s, want at most %s", took, ttl)
				}
			})
		})
	}
}

// The other logs of server 2 work, but are idle when the hang is detected.
func TestHealth_HungLogGoesOfflineAlone(t *testing.T) {
	testkit.Slow(t)
	runBuckets(t, 6, tablet.Config{}, func(t *testing.T, g *group) {
		g.machine(2).hangLog("sync", g.requests[0].Bucket)
		g.write(1)
		for range 60 {
			g.wantWritable(ttl)
			time.Sleep(time.Second)
		}

		if offline := g.server(2).Metrics().OfflineReplicas; offline != 1 {
			t.Errorf("%d replicas are offline, want 1", offline)
		}
	})
}

// Server 1 cannot create files, but keeps syncing those that are open.
func TestHealth_HungOpensDoNotBlockNewLeader(t *testing.T) {
	runBuckets(t, 2, tablet.Config{}, func(t *testing.T, g *group) {
		g.wantWritable(time.Second)
		stop := g.repeat(time.Second, func() { g.appendTo(g.requests[1], ttl, []byte("row")) })
		defer stop()

		g.machine(1).hang("open")
		g.do(catalog.CreateTable{
			Table: "db.other", Columns: []catalog.NewColumn{{Name: "k", Type: "INT"}}, PrimaryKey: []string{"k"},
			Buckets: catalog.Some[int32](40), ReplicationFactor: 3,
		})
		time.Sleep(time.Second)
		g.move(1, 2, 0) // only the leader changes
		time.Sleep(time.Second)
		if took := g.wantWritable(6 * ttl); took > ttl {
			t.Errorf("the bucket was unwritable for %s, want at most %s", took, ttl)
		}
	})
}

// Each sync of server 2 takes longer than Config.MaxLag, but does return. With push replication, it reports several
// times that it is offline, which must not make the leader forget how long it has waited.
func TestHealth_SlowFollowerDoesNotKeepRejoining(t *testing.T) {
	testkit.Slow(t)
	runBuckets(t, 12, tablet.Config{}, func(t *testing.T, g *group) {
		g.wantWritable(time.Second)
		g.machine(2).slowDown("sync", 6*time.Second)

		var waited time.Duration
		for _, req := range g.requests {
			start := time.Now()
			g.appendTo(req, ttl, []byte("row"))
			waited += time.Since(start)
			time.Sleep(3 * time.Second)
		}
		if waited > 2*ttl {
			t.Errorf("%d appends took %s, want at most %s", len(g.requests), waited, 2*ttl)
		}
	})
}

// After a crash of all servers, the longest log wins, and the other replicas are only suspects.
func TestHealth_LeaderElectedByLogStepsDown(t *testing.T) {
	testkit.Slow(t)
	for name, inject := range map[string]func(*group){
		"firewall":          func(g *group) { g.machine(0).firewalled.Store(true) },
		"unreadable record": func(g *group) { g.edit(0, corruptFirst) },
	} {
		t.Run(name, func(t *testing.T) {
			runGroup(t, tablet.Config{}, func(_ *testing.T, g *group) {
				g.powerOff(0, 1, 2)
				time.Sleep(2 * ttl)
				// The log starts with the last committed record, which the leader must compare with its followers'.
				last := g.logOf(0).Records[2:]
				g.edit(0, func(l *tabletserver.Log) error { return l.Append(last) })
				g.edit(0, func(l *tabletserver.Log) error { return l.Trim(2) })
				g.edit(0, (*tabletserver.Log).Sync)
				inject(g)

				g.boot(0, 1)
				g.awaitISR(0)
				g.boot(2)
				g.await(ttl, "another server leads", func() bool { return g.state().Leader > 0 })
				g.awaitISR(0, 1, 2)
				g.write(1)
				g.wantRows()
			})
		})
	}
}

func TestHealth_ReturningFollowerGetsTimeToConnect(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		g.stop(2, 1)
		time.Sleep(ttl)
		g.machine(1).slowDown("exchange", time.Second)
		g.boot(1)
		g.awaitISR(0, 1)
		if stalls := g.server(0).Metrics().Stalls; stalls > 0 {
			t.Errorf("the leader reported %d stalls", stalls)
		}
	})
}

// No other bucket shows progress, because all are idle.
func TestHealth_HungLogSparesIdleBuckets(t *testing.T) {
	testkit.Slow(t)
	runBuckets(t, 6, tablet.Config{}, func(t *testing.T, g *group) {
		g.machine(2).hangLog("sync", g.requests[0].Bucket)
		g.write(1)
		time.Sleep(12 * ttl)

		for i, b := range g.table().Placement.Buckets() {
			if i > 0 && len(b.ISR) < len(b.Replicas) {
				t.Errorf("bucket %d has ISR %v, want all of %v", i, b.ISR, b.Replicas)
			}
		}
	})
}

// Without syncs, an election after a power failure needs a report of every log, which must be synced first.
func TestPowerFailure_HungLogDelaysNoOtherReport(t *testing.T) {
	testkit.Slow(t)
	runBuckets(t, 6, tablet.Config{NoSync: true}, func(_ *testing.T, g *group) {
		g.wantWritable(time.Second)
		g.stop(0, 1, 2) // the logs are then not empty after the power failure
		g.boot(0, 1, 2)
		g.awaitHealthy()
		g.powerOff(0, 1, 2)
		time.Sleep(2 * ttl)

		g.machine(2).hangLog("sync", g.requests[0].Bucket)
		g.boot(0, 1, 2)
		for _, req := range g.requests[1:] {
			g.appendTo(req, ttl, []byte("row"))
		}
	})
}

// A server cannot follow the feed without its directory, although its logs work and its lease is valid.
func TestHealth_LeaderThatCannotStoreMoveStepsDown(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		g.boot(3)
		g.stop(2)
		testkit.NoError(t, g.server(0).BreakDirectory())
		g.move(0, 1, 3)
		g.stop(1)
		g.boot(1)
		g.wantWritable(ttl)
	})
}

// Only one follower acknowledges the append in flight.
func TestHealth_LeaderIsolatedDuringAppendStepsDown(t *testing.T) {
	runGroup(t, tablet.Config{}, func(t *testing.T, g *group) {
		g.machine(2).cut.Store(true)
		var appends sync.WaitGroup
		defer appends.Wait()
		appends.Go(func() { g.appendTo(g.requests[0], ttl, []byte("row")) })

		time.Sleep(120 * time.Millisecond)
		g.machine(0).cut.Store(true)
		g.machine(2).cut.Store(false)
		g.await(ttl, "another server leads", func() bool { return g.state().Leader > 0 })
		appends.Wait()

		g.machine(0).cut.Store(false)
		g.awaitISR(0, 1, 2)
		for id := range catalog.ServerID(3) {
			if !g.stores(id, "row") {
				t.Errorf("server %d lacks the acknowledged row", id)
			}
		}
	})
}

// callLossily loses 2% of the requests and of the responses. It delivers 5% of the requests again, up to one TTL later.
func (m *machine) callLossily(ctx context.Context, addr, path string, request []byte) ([]byte, error) {
	if path == tabletserver.PositionPath { // tablet.Change.NewPosition says that it is optional
		return nil, errUnreachable
	}

	if rand.N(100) < 5 {
		m.g.calls.Go(func() {
			time.Sleep(rand.N(ttl))
			ctx, cancel := context.WithTimeout(m.g.t.Context(), 20*time.Millisecond)
			defer cancel()
			_, _ = m.call(ctx, addr, path, request) // only its effect on the receiver matters
		})
	}

	time.Sleep(rand.N(10 * time.Millisecond))
	if rand.N(100) < 2 {
		return nil, errUnreachable
	}
	response, err := m.call(ctx, addr, path, request)
	if rand.N(100) < 2 {
		return nil, errUnreachable
	}
	return response, err
}

func (g *group) bootLossy(ids ...catalog.ServerID) {
	g.t.Helper()
	for _, id := range ids {
		g.bootWith(id, g.machine(id).callLossily)
	}
}

// On a lossy network, no bucket is unwritable for longer than the limit, and all replicas end up with exactly the
// acknowledged rows, apart from those with an unknown outcome.
func TestLoad_OutageIsLimited(t *testing.T) {
	testkit.Slow(t)
	// Config.TTL documents a failover within 1.5 TTLs.
	const failoverTime = ttl*3/2 + time.Second

	// A server that can identify its previous lock does not wait for its old lease.
	restartTime := failoverTime
	if runtime.GOOS == "linux" {
		restartTime = ttl
	}

	for name, tt := range map[string]struct {
		maxOutage time.Duration
		inject    func(*group)
	}{
		"hung disk": {ttl, func(g *group) {
			resume := g.machine(0).hang("sync")
			time.Sleep(3 * ttl)
			resume()
		}},
		"firewall": {ttl, func(g *group) {
			g.machine(0).firewalled.Store(true)
			time.Sleep(3 * ttl)
			g.machine(0).firewalled.Store(false)
		}},
		"one server loses power": {failoverTime, func(g *group) {
			g.powerOff(0)
			time.Sleep(2 * ttl)
			g.bootLossy(0)
		}},
		"all servers lose power": {failoverTime, func(g *group) {
			g.powerOff(0, 1, 2)
			g.bootLossy(0, 1, 2)
		}},
		"all servers restart with their locks": {restartTime, func(g *group) {
			for id := range catalog.ServerID(3) {
				g.kill(id)
			}
			g.dropUnsynced(0, 1, 2)
			g.bootLossy(0, 1, 2)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			runBuckets(t, 3, tablet.Config{}, func(t *testing.T, g *group) {
				for id := range catalog.ServerID(3) {
					g.stop(id)
					g.bootLossy(id)
				}
				g.awaitHealthy()

				load, stopLoad := context.WithCancel(t.Context())
				var writers sync.WaitGroup
				t.Cleanup(writers.Wait)
				defer stopLoad()
				for _, req := range g.requests {
					w := &writer{g: g, req: req, maxOutage: tt.maxOutage, unknown: map[string]bool{}}
					writers.Go(func() { w.run(load) })
				}

				time.Sleep(2*time.Second + rand.N(time.Second))
				tt.inject(g)
				g.await(6*ttl, "all ISRs are full", g.hasFullISRs)
				stopLoad()
				writers.Wait()
			})
		})
	}
}

func (g *group) hasFullISRs() bool {
	t, _ := g.catalog().Table(table)
	for _, b := range t.Placement.Buckets() {
		if len(b.ISR) < len(b.Replicas) {
			return false
		}
	}
	return true
}

// writer appends distinct rows to one bucket.
type writer struct {
	g         *group
	req       routing.Request
	maxOutage time.Duration
	acked     []string
	unknown   map[string]bool
}

// run writes until an append succeeds after load is done, and then checks the replicas.
func (w *writer) run(load context.Context) {
	t := w.g.t
	lastSuccess := time.Now()
	first := catalog.LogOffset(-1)
	for n := 0; t.Context().Err() == nil; n++ {
		time.Sleep(200 * time.Millisecond)
		offset, err := w.append(fmt.Sprint("load", n), lastSuccess.Add(w.maxOutage))
		if err != nil && time.Since(lastSuccess) >= w.maxOutage {
			t.Errorf("%s was unwritable for %s: %v", w.req.Bucket, w.maxOutage, err)
			return
		}
		if err != nil {
			continue
		}

		lastSuccess = time.Now()
		if first < 0 {
			first = offset
		}
		if load.Err() != nil {
			w.checkReplicas(first)
			return
		}
	}
}

func (w *writer) append(row string, deadline time.Time) (catalog.LogOffset, error) {
	leader := w.g.leaderOf(w.req)
	if leader == nil {
		return 0, catalog.ErrLeaderNotAvailable
	}

	ctx, cancel := context.WithDeadline(w.g.t.Context(), deadline)
	defer cancel()
	offset, err := leader.Append(ctx, w.req, []byte(row))
	if err != nil {
		w.unknown[row] = errors.Is(err, catalog.ErrOutcomeUnknown)
		return 0, err
	}

	w.acked = append(w.acked, row)
	if copies := w.countSyncedCopies(offset, row); copies < 2 {
		w.g.t.Errorf("row %q of %s was acknowledged with %d synced copies", row, w.req.Bucket, copies)
	}
	return offset, nil
}

func (w *writer) countSyncedCopies(offset catalog.LogOffset, row string) (copies int) {
	for id := range catalog.ServerID(3) {
		l, err := w.g.machine(id).store.Inspect(w.req.Bucket)
		if err == nil && offset < l.Synced && string(l.Records[offset].Data) == row {
			copies++
		}
	}
	return copies
}

// checkReplicas compares the committed rows of each replica with the acknowledged ones.
func (w *writer) checkReplicas(from catalog.LogOffset) {
	t := w.g.t
	deadline := time.Now().Add(time.Minute)
	for id := range catalog.ServerID(3) {
		for {
			rows, err := w.readReplica(id, from)
			if err == nil && slices.Equal(rows, w.acked) {
				break
			}
			if time.Now().After(deadline) {
				t.Errorf("%s on server %d: error %v, rows (-want +got):\n%s", w.req.Bucket, id, err, cmp.Diff(w.acked, rows))
				break
			}
			time.Sleep(100 * time.Millisecond)
		}
	}
}

func (w *writer) readReplica(id catalog.ServerID, from catalog.LogOffset) (rows []string, err error) {
	collect := func(_ catalog.LogOffset, row []byte) bool {
		if !w.unknown[string(row)] {
			rows = append(rows, string(row))
		}
		return true
	}
	_, err = w.g.server(id).ReadReplica(w.g.t.Context(), w.req.Bucket, catalog.AtOffset(from), collect)
	return rows, err
}
