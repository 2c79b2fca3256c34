package tablet_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/tablet"
)

// After random faults under load, the ISR must recover, and every acknowledged row must be at its offset. The row
// simulation does not vary the minimum ISR or the number of replicas, cancel moves, request elections or delay feeds.
func TestReplication_RandomFaults(t *testing.T) {
	testkit.FullOnly(t)
	for seed := range uint64(3) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			minISR := catalog.Property{Key: catalog.PropMinISR, Value: fmt.Sprint(1 + seed%3)}
			runGroup(t, tablet.Config{MaxLag: time.Second}, func(t *testing.T, g *group) { injectFaults(t, g, seed) }, minISR)
		})
	}
}

func injectFaults(t *testing.T, g *group, seed uint64) {
	r := rand.New(rand.NewPCG(seed, 3))
	g.boot(3, 4)
	ctx, cancel := context.WithCancel(t.Context())
	var writers sync.WaitGroup
	var acked sync.Map
	defer writers.Wait()
	defer cancel()

	for id := range catalog.ServerID(5) {
		writers.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				time.Sleep(200 * time.Millisecond)
				if m := g.machine(id); m != nil && m.ts.Load() != nil {
					row := fmt.Sprint(id, "-", n)
					if offset, err := m.ts.Load().Append(ctx, g.requests[0], []byte(row)); err == nil {
						if old, twice := acked.Swap(offset, row); twice {
							t.Errorf("offset %d was acknowledged for %s and %s", offset, old, row)
						}
					}
				}
			}
		})
	}

	up := [5]bool{true, true, true, true, true}
	ref := catalog.BucketRef{Table: g.table().ID}
	try := func(c catalog.Command) { _, _ = g.admin.Do(ctx, c) }
	for range 50 {
		id := catalog.ServerID(r.IntN(5))
		n := r.IntN(100)
		t.Logf("%s step %d on %d: %+v", time.Now().Format("04:05.000"), n, id, g.table().Placement.Bucket(0))
		switch {
		case !up[id]:
			g.boot(id)
			up[id] = true
		case n < 12:
			_ = g.server(id).Close()
			up[id] = false
		case n < 24:
			g.powerOff(id)
			up[id] = false
		case n < 36:
			g.machine(id).cut.Store(!g.machine(id).cut.Load())
		case n < 46:
			g.machine(id).conn.feedDelay.Store(int64(r.IntN(2)) * int64(400*time.Millisecond))
		case n < 64:
			to := []catalog.ServerID{0, 1, 2, 3, 4}
			r.Shuffle(5, func(i, j int) { to[i], to[j] = to[j], to[i] })
			try(catalog.Reassign{Moves: []catalog.Move{{Bucket: ref, To: to[:1+r.IntN(5)]}}})
		case n < 72:
			try(catalog.CancelRebalance{})
		case n < 84:
			try(catalog.ElectLeaders{Reason: catalog.ElectReplica, Buckets: []catalog.BucketRef{ref}, Server: catalog.Some(id)})
		case n < 90:
			g.machine(id).conn.beforeISRChange.Store(new(func() { time.Sleep(1500 * time.Millisecond) }))
		case seed%2 == 0:
			_ = g.server(id).Trim(ctx, g.requests[0].Bucket, catalog.AtOffset(1<<40))
		}
		time.Sleep([]time.Duration{0, 3, 30, 500, 2000}[r.IntN(5)] * time.Millisecond)
	}

	for id := range catalog.ServerID(5) {
		if !up[id] {
			g.boot(id)
		}
		g.machine(id).cut.Store(false)
		g.machine(id).conn.feedDelay.Store(0)
		g.machine(id).conn.beforeISRChange.Store(nil)
	}

	time.Sleep(3 * ttl)
	cancel()
	writers.Wait()
	b := g.table().Placement.Bucket(0)
	g.awaitISR(slices.Sorted(slices.Values(b.Replicas))...)
	g.write(1)
	for _, id := range b.Replicas {
		l := g.logOf(id)
		for k, row := range acked.Range {
			at := k.(catalog.LogOffset)
			if at >= l.End() || string(l.Records[at].Data) != row {
				t.Errorf("server %d lacks row %s at offset %d", id, row, at)
				break
			}
		}
	}
}
