package client_test

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/stavedb/stave"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// total returns the sum of a counter or gauge over all nodes. If method is not empty, it includes
// only the calls of that method.
func (c *cluster) total(name, method string) (sum float64) {
	c.t.Helper()
	families, err := c.metrics.Gather()
	if err != nil {
		c.t.Fatal(err)
	}

	for _, f := range families {
		for _, m := range f.GetMetric() {
			if f.GetName() == name && strings.Contains(m.String(), method) {
				sum += m.GetCounter().GetValue() + m.GetGauge().GetValue()
			}
		}
	}
	return sum
}

// watchKeys starts a watch of the keys that start with "k".
func watchKeys(t *testing.T, cl *client.Client) *client.Watcher {
	t.Helper()
	w, err := cl.Watch(t.Context(), client.WatchOptions{Filter: client.WatchFilter{KeyPrefix: "k"}})
	if err != nil {
		t.Fatal(err)
	}
	return w
}

// putKeys writes the keys k<from> to k<to-1>.
func putKeys(t *testing.T, cl *client.Client, from, to, size int) {
	t.Helper()
	for i := from; i < to; i++ {
		if _, err := cl.Do(t.Context(), catalog.PutKV{Key: fmt.Sprint("k", i), Value: make([]byte, size)}); err != nil {
			t.Fatal(err)
		}
	}
}

// wantKeys checks that the next events of a watch are the keys k0 to k<n-1>, in order.
func wantKeys(t *testing.T, w *client.Watcher, n int) {
	for i := 0; i < n; {
		b, err := w.Next(t.Context())
		if err != nil {
			t.Errorf("watch failed after %d keys: %v", i, err)
			return
		}
		if b.Bookmark() {
			continue
		}

		if key := b.Event.Changes[0].After.(*catalog.KeyValue).Key; key != fmt.Sprint("k", i) {
			t.Errorf("got key %s, want k%d", key, i)
			return
		}
		i++
	}
}

func TestCluster_WatchesFailIndividually(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		cl := c.client()
		first := watchKeys(t, cl)
		for range 20 {
			_ = watchKeys(t, cl).Close()
		}

		for _, o := range []client.WatchOptions{
			{Filter: client.WatchFilter{Table: "no dot"}}, // only the node detects this error
			{Filter: client.WatchFilter{KeyPrefix: strings.Repeat("k", 5<<20)}},
		} {
			w, err := cl.Watch(t.Context(), o)
			if err != nil {
				t.Fatal(err)
			}
			var rejection *catalog.Error
			if _, err := w.Next(t.Context()); !errors.As(err, &rejection) {
				t.Errorf("got %v, want a rejection", err)
			}
		}

		if _, err := cl.Watch(metadata.AppendToOutgoingContext(t.Context(), "a", "b"), client.WatchOptions{}); err != nil {
			t.Fatal(err)
		}

		putKeys(t, c.client(), 0, 3, 1)
		wantKeys(t, first, 3)
		synctest.Wait()
		if n := c.total("stave_server_watches", ""); n != 2 {
			t.Errorf("the nodes serve %v watches, want 2", n)
		}
	})
}

// Unread watches receive only their window, and do not delay the client's other watches. All
// watches resume without gaps or duplicates when their node fails.
func TestCluster_WatchesAreIndependent(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		cl := c.client()
		writer := c.client(client.WithTimeout(time.Minute))
		const keys, size, each = 150, 60_000, 5
		var unread []*client.Watcher
		var readers sync.WaitGroup
		for range each {
			unread = append(unread, watchKeys(t, cl))
			w := watchKeys(t, cl)
			readers.Go(func() { wantKeys(t, w, keys) })
		}

		readers.Go(func() { // close watches while their events are being delivered
			for range 30 {
				w, err := cl.Watch(t.Context(), client.WatchOptions{
					From: catalog.Some[catalog.Revision](0), Filter: client.WatchFilter{KeyPrefix: "k0"},
				})
				if err != nil {
					t.Error(err)
					return
				}
				wantKeys(t, w, 1)
				_ = w.Close()
			}
		})

		putKeys(t, writer, 0, keys, size)
		readers.Wait()
		if n := c.total("stave_server_watch_events_total", ""); n > each*keys*3/2 {
			t.Errorf("the nodes sent %v events, want %d for the readers and few for the unread watches", n, each*keys)
		}

		for _, w := range unread {
			readers.Go(func() { wantKeys(t, w, keys+30) })
		}

		for i, id := range []string{"n1", "n2", "n3"} {
			c.Stop(id)
			putKeys(t, writer, keys+10*i, keys+10*(i+1), 1)
			c.Restart(id)
		}
		readers.Wait()
	})
}

// Watches that fill the client's share of the request budget, and are not read, leave room for its other calls.
func TestCluster_WatchesDoNotStarveCalls(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, func(cfg *stave.Config) { cfg.MemoryBytes = 256 << 20 })
		c.net.SetLatency(time.Millisecond)
		cl := c.client()
		putKeys(t, cl, 0, 1, 1)

		const watches = 3000
		for range watches {
			o := client.WatchOptions{From: catalog.Some[catalog.Revision](0), Filter: client.WatchFilter{KeyPrefix: "k"}}
			testkit.Must(cl.Watch(t.Context(), o))(t)
		}

		for i := range 20 {
			start := time.Now()
			putKeys(t, cl, i, i+1, 1)
			_, _, getErr := cl.Get(t.Context(), "k0")
			_, statusErr := pb.NewClusterClient(cl).Status(t.Context(), &pb.StatusRequest{})
			if err := errors.Join(getErr, statusErr); err != nil || time.Since(start) > 100*time.Millisecond {
				t.Fatalf("three calls returned %v after %s, want success within 100ms", err, time.Since(start))
			}
		}

		synctest.Wait()
		if n := c.total("stave_server_watches", ""); n < 800 || n >= watches {
			t.Errorf("the nodes serve %v watches, want their budgets to be full", n)
		}
	})
}

// The stream window limits what an unread watch buffers, but must not make a distant client slow.
func TestCluster_DistantWatchCatchesUp(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		cl := c.client()
		const keys, size, bitsPerSecond = 100, 100_000, 100_000_000
		putKeys(t, cl, 0, keys, size)
		for _, id := range c.IDs() {
			// A delay in the other direction would make the network's own buffer the limit.
			c.net.Delay("client", id, 100*time.Millisecond)
			c.net.Throttle(id, "client", bitsPerSecond)
		}

		start := time.Now()
		o := client.WatchOptions{From: catalog.Some[catalog.Revision](0), Filter: client.WatchFilter{KeyPrefix: "k"}}
		wantKeys(t, testkit.Must(cl.Watch(t.Context(), o))(t), keys)
		transferTime := keys * size * 8 * time.Second / bitsPerSecond
		if took := time.Since(start); took > transferTime*5/4 {
			t.Errorf("catching up took %s, but the link needs only %s", took, transferTime)
		}
	})
}
