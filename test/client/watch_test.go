package client_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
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
	"github.com/stavedb/stave/stavetest"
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

// If a caller does not read its watch for minutes, the server ends the stream. The watch continues
// without a gap when the caller reads again.
func TestCluster_WatchUnread(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		cl := c.client()
		w, err := cl.Watch(t.Context(), client.WatchOptions{
			From: catalog.Some(catalog.Revision(0)), Filter: client.WatchFilter{KeyPrefix: "k"},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer w.Close() // Close never fails

		const keys = 60
		for i := range keys {
			if _, err := cl.Do(t.Context(), catalog.PutKV{
				Key: fmt.Sprintf("k%02d", i), Value: make([]byte, 100_000),
			}); err != nil {
				t.Fatal(err)
			}
		}

		cut := 0.0
		for began := time.Now(); cut == 0 && time.Since(began) < 5*time.Minute; time.Sleep(5 * time.Second) {
			cut = c.total("stave_server_streams_cut_total", "")
		}

		if cut == 0 {
			t.Error("no server closed the stream, so the test is ineffective")
		}

		for got := 0; got < keys; {
			b, err := w.Next(t.Context())
			if err != nil {
				t.Fatalf("watch failed after %d keys: %v", got, err)
			}
			if b.Bookmark() {
				continue
			}

			for _, change := range b.Event.Changes {
				if kv := change.After.(*catalog.KeyValue); kv.Key != fmt.Sprintf("k%02d", got) {
					t.Fatalf("got key %s, want key number %d", kv.Key, got)
				}
				got++
			}
		}
	})
}

// If a node is partitioned or removed, its watches resume on another node and deliver every event
// exactly once. Watches that the client opens later also use another node. A tablet server's feed
// is closed, and the next feed uses another node.
func TestWatch_NodePartitioned(t *testing.T) {
	testkit.Slow(t)
	for name, cut := range map[string]func(context.Context, *stavetest.Cluster, string) error{
		"isolated": func(_ context.Context, c *stavetest.Cluster, id string) error {
			c.Isolate(id)
			return nil
		},
		"removed": func(ctx context.Context, c *stavetest.Cluster, id string) error {
			_, err := pb.NewClusterClient(c.Client()).RemoveMember(ctx, &pb.RemoveMemberRequest{NodeId: id})
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
				defer cancel()

				c := stavetest.NewCluster(t, 3)
				leader := c.Leader()
				node := c.Followers()[0]
				time.Sleep(5 * time.Second) // wait until all members have advertised their addresses
				writer := newClient(t, c, leader)
				follower := newClient(t, c, node)
				w, err := follower.Watch(ctx, client.WatchOptions{
					From: catalog.Some(catalog.Revision(0)), Filter: client.WatchFilter{KeyPrefix: "k"},
				})
				if err != nil {
					t.Fatal(err)
				}
				defer w.Close() // Close never fails

				put(ctx, t, writer, 0)
				next(ctx, t, w, 0)
				reg, err := pb.NewPlacementClient(writer).RegisterServer(ctx, &pb.RegisterServerRequest{
					ServerId: 1, DirectoryId: "d", Listeners: []string{"h:1"}, TtlMs: 600_000,
				})
				if err != nil {
					t.Fatal(err)
				}

				feed := func() pb.Placement_FeedClient {
					f, err := pb.NewPlacementClient(follower).Feed(ctx, &pb.FeedRequest{
						ServerId: 1, Incarnation: reg.GetServer().GetIncarnation(),
					})
					if err == nil {
						_, err = f.Recv()
					}
					if err != nil {
						t.Fatalf("feed: %v", err)
					}
					return f
				}

				f := feed()

				if err := cut(ctx, c, node); err != nil {
					t.Fatal(err)
				}

				for i := 1; i <= 20; i++ {
					put(ctx, t, writer, i)
					time.Sleep(200 * time.Millisecond)
				}

				within, stop := context.WithTimeout(ctx, 5*time.Second)
				defer stop()

				for i := 1; i <= 20; i++ {
					next(within, t, w, i)
				}

				for err == nil {
					_, err = f.Recv()
				}

				feed()
				for i := 21; i < 25; i++ {
					w, err := follower.Watch(ctx, client.WatchOptions{Filter: client.WatchFilter{KeyPrefix: "k"}, Snapshot: true})
					if err != nil {
						t.Fatal(err)
					}
					if b, err := w.Next(ctx); err != nil || len(b.Rows) != i {
						t.Fatalf("snapshot of a new watch has %d rows, want %d (error %v)", len(b.Rows), i, err)
					}
					put(ctx, t, writer, i)
					next(within, t, w, i)
					if err := w.Close(); err != nil {
						t.Fatal(err)
					}
				}
			})
		})
	}
}

// newClient returns a client that starts with the given node, and still reaches it after Isolate.
func newClient(t *testing.T, c *stavetest.Cluster, node string) *client.Client {
	t.Helper()
	endpoint := c.Endpoints()[slices.Index(c.IDs(), node)]
	cl, err := client.New([]string{endpoint}, client.WithDialer(c.Dial))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cl.Close() })
	return cl
}

func put(ctx context.Context, t *testing.T, c *client.Client, i int) {
	t.Helper()
	if _, err := pb.NewKVClient(c).Put(ctx, &pb.PutRequest{Key: fmt.Sprintf("k%02d", i)}); err != nil {
		t.Fatal(err)
	}
}

// next checks that the next event is for the expected key.
func next(ctx context.Context, t *testing.T, w *client.Watcher, i int) {
	t.Helper()
	for {
		b, err := w.Next(ctx)
		switch {
		case err != nil:
			t.Fatalf("event %d: %v", i, err)
		case b.Bookmark():
			continue
		}
		if kv, ok := b.Event.Changes[0].After.(*catalog.KeyValue); !ok || kv.Key != fmt.Sprintf("k%02d", i) {
			t.Fatalf("got row %+v, want key k%02d", b.Event.Changes[0].After, i)
		}
		return
	}
}
