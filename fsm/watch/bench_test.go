package watch_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/fsm/watch"
)

// startReaders starts n filtered subscriptions that read all their events. It also starts one
// subscription that never reads.
func startReaders(b *testing.B, h *watch.History, n int, f watch.Filter) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	b.Cleanup(func() {
		cancel()
		wg.Wait()
	})

	subscribe(b, h, watch.Options{})
	for range n {
		sub := subscribe(b, h, watch.Options{Filter: f})
		wg.Go(func() {
			for {
				if _, err := sub.Next(ctx); err != nil {
					return
				}
			}
		})
	}
}

// BenchmarkPublish publishes one event per batch while no subscription reads. The time per publish
// must not depend on the number of subscriptions.
func BenchmarkPublish(b *testing.B) {
	for _, n := range []int{1, 1000, 10_000} {
		b.Run(fmt.Sprintf("stopped=%d", n), func(b *testing.B) {
			h := watch.New(watch.Config{})
			for range n {
				subscribe(b, h, watch.Options{})
			}
			batch := make([]*catalog.Event, 1)
			b.ReportAllocs()
			for rev := catalog.Revision(1); b.Loop(); rev++ {
				batch[0] = keyEvent(rev, 10)
				h.Publish(rev, batch)
			}
		})
	}
}

// BenchmarkPublish_Waiting measures the time spent in Publish at 1,000 batches per second, when
// every batch wakes all subscriptions.
func BenchmarkPublish_Waiting(b *testing.B) {
	for _, n := range []int{1, 1000, 10_000} {
		b.Run(fmt.Sprintf("waiting=%d", n), func(b *testing.B) {
			h := watch.New(watch.Config{})
			startReaders(b, h, n, watch.Filter{Tables: []string{"shop.quiet"}})
			tick := time.NewTicker(time.Millisecond)
			defer tick.Stop()

			batch := make([]*catalog.Event, 1)
			var inside, worst time.Duration
			for rev := catalog.Revision(1); b.Loop(); rev++ {
				<-tick.C
				batch[0] = keyEvent(rev, 10)
				start := time.Now()
				h.Publish(rev, batch)
				took := time.Since(start)
				inside += took
				worst = max(worst, took)
			}

			b.ReportMetric(float64(inside.Nanoseconds())/float64(b.N), "ns/publish")
			b.ReportMetric(float64(worst.Nanoseconds()), "ns-worst")
		})
	}
}

// BenchmarkNext measures the delivery of one event that is already available to the subscription.
func BenchmarkNext(b *testing.B) {
	h := watch.New(watch.Config{})
	put(h, 0, 10_000)
	ctx := context.Background()
	sub := subscribe(b, h, watch.Options{})
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		if i%10_000 == 0 {
			sub = subscribe(b, h, watch.Options{})
		}
		if _, err := sub.Next(ctx); err != nil {
			b.Fatal(err)
		}
	}
}
