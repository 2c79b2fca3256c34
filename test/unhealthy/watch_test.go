package unhealthy_test

import (
	"sync"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// The responses to the writes are late, but they keep arriving.
func TestWatchLeavesNarrowLinkOfBusyClient(t *testing.T) {
	t.Parallel()
	run(t, "pipelined writes", func(t *testing.T, c *cluster) {
		leader := c.Leader()
		cl := c.clientAt(leader)
		w := testkit.Must(cl.Watch(t.Context(), client.WatchOptions{}))(t)
		defer w.Close()
		time.Sleep(2 * time.Second)

		var writers sync.WaitGroup
		t.Cleanup(writers.Wait)
		writers.Go(func() {
			for t.Context().Err() == nil {
				writers.Go(func() { _, _ = cl.Do(t.Context(), catalog.PutKV{Key: "k"}) }) // the last ones are canceled
				time.Sleep(200 * time.Millisecond)
			}
		})
		c.Network.Throttle(leader, "app", 100_000)
		c.keepWriting(leader, 2_500)

		for start := time.Now(); time.Since(start) < 4*guarantee; {
			batch := testkit.Must(w.Next(c.timeout(guarantee)))(t)
			if batch.Bookmark() {
				continue
			}
			if lag := time.Since(time.UnixMilli(int64(batch.Event.CommitTime))); lag > guarantee {
				t.Fatalf("an event arrived after %s", lag)
			}
		}
	})
}
