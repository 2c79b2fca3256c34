package tablet_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/tabletserver"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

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
