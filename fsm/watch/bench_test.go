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

// startReaders starts n subscriptions that read all their events.
func startReaders(b *testing.B, h *watch.History, n int, filter func(i int) watch.Filter) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	b.Cleanup(func() {
		cancel()
		wg.Wait()
	})

	for i := range n {
		sub := subscribe(b, h, watch.Options{Filter: filter(i)})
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
			startReaders(b, h, n, func(int) watch.Filter { return watch.Filter{} })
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

// BenchmarkPublish_Unrelated publishes changes to distinct keys into a full history, while subscriptions wait for
// other keys.
func BenchmarkPublish_Unrelated(b *testing.B) {
	for _, n := range []int{0, 5000, 15_000} {
		b.Run(fmt.Sprintf("waiting=%d", n), func(b *testing.B) {
			h := watch.New(watch.Config{MaxEvents: 10_000})
			startReaders(b, h, n, func(i int) watch.Filter { return watch.Filter{KeyPrefix: fmt.Sprintf("app/%d/idle", i)} })
			b.ReportAllocs()
			for rev := catalog.Revision(1); b.Loop(); rev++ {
				publishKey(h, rev, fmt.Sprintf("app/%d/busy", rev%100_000))
			}
		})
	}
}

// BenchmarkResume resumes a subscription after 100,000 events, of which one matches.
func BenchmarkResume(b *testing.B) {
	const events = 100_000
	h := watch.New(watch.Config{MaxBytes: 1 << 30})
	for rev := catalog.Revision(1); rev <= events; rev++ {
		publishKey(h, rev, fmt.Sprintf("app/%d/", rev))
	}

	for i := 0; b.Loop(); i++ {
		sub := subscribe(b, h, watch.Options{Filter: watch.Filter{KeyPrefix: fmt.Sprintf("app/%d/", 1+i*7919%events)}})
		if got := revisions(b, sub); len(got) != 1 {
			b.Fatalf("received revisions %d, want one", got)
		}
		sub.Close()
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
