package tablet_test

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

func TestCost_AppendTakesOneSync(t *testing.T) {
	const syncTime = 100 * time.Millisecond
	runBuckets(t, 12, tablet.Config{}, func(t *testing.T, g *group) {
		for id := range catalog.ServerID(3) {
			g.machine(id).slowDown("sync", syncTime)
		}

		var writers sync.WaitGroup
		for _, req := range g.requests {
			time.Sleep(7 * time.Millisecond)
			writers.Go(func() {
				for range 5 {
					g.appendTo(req, syncTime*11/10, []byte("row"))
				}
			})
		}
		writers.Wait()
	})
}

func TestCost_IdleBucketsCauseNoWork(t *testing.T) {
	testkit.Slow(t)
	runBuckets(t, 300, tablet.Config{}, func(t *testing.T, g *group) {
		g.wantWritable(time.Second)
		time.Sleep(time.Second)

		var operations atomic.Int64
		g.machine(0).intercept(func(string, routing.TableBucket) error {
			operations.Add(1)
			return nil
		})
		time.Sleep(time.Minute)
		if got := operations.Load(); got > 60 {
			t.Errorf("a server made %d requests and log calls in a minute, want at most 60", got)
		}
	})
}

func TestCost_CatchingUpStaysWithinBudget(t *testing.T) {
	testkit.Slow(t)
	requireFetch(t)
	runBuckets(t, 60, tablet.Config{}, func(t *testing.T, g *group) {
		g.stop(2)
		for range 3 {
			for _, req := range g.requests {
				g.appendTo(req, time.Second, make([]byte, 250_000))
			}
		}

		m := g.machine(2)
		resume := m.hang("append")
		g.boot(2)
		time.Sleep(2 * time.Second)
		if mib := m.received.Load() >> 20; mib < 10 || mib > 18 {
			t.Errorf("the follower holds %d MiB, want its budget of 16 MiB and a response from each leader", mib)
		}

		resume()
		g.awaitHealthy()
	})
}
