package client_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/stavetest"
)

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
