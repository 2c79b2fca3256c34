package client_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testcluster"
)

// If a node is partitioned or removed, its watches resume on another node and deliver every event
// exactly once. Watches that the client opens later also use another node. A tablet server's feed
// is closed, and the next feed uses another node.
func TestWatch_NodePartitioned(t *testing.T) {
	for name, cut := range map[string]func(context.Context, *testcluster.Cluster, string) error{
		"isolated": func(_ context.Context, c *testcluster.Cluster, id string) error {
			c.Isolate(id, false)
			return nil
		},
		"removed": func(ctx context.Context, c *testcluster.Cluster, id string) error {
			cl, err := c.Client(nil)
			if err != nil {
				return err
			}
			defer cl.Close() //nolint:errcheck // Close never fails
			_, err = pb.NewClusterClient(cl).RemoveMember(ctx, &pb.RemoveMemberRequest{NodeId: id})
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
				defer cancel()
				c := testcluster.NewSim(testcluster.Config{Dir: t.TempDir(), Nodes: 3})
				defer func() {
					if err := c.Finish(); err != nil {
						t.Error(err)
					}
				}()
				if err := c.Open(ctx); err != nil {
					t.Fatal(err)
				}
				leader, err := c.AwaitLeader(ctx, "")
				if err != nil {
					t.Fatal(err)
				}
				node := ""
				for _, id := range c.Nodes() {
					if id != leader {
						node = id
					}
				}
				time.Sleep(5 * time.Second) // wait until all members have advertised their addresses
				writer := newClient(t, c, leader)
				follower := newClient(t, c, node)
				w, err := follower.Watch(ctx, client.WatchOptions{
					From: catalog.Some(catalog.Revision(0)), Filter: client.WatchFilter{KeyPrefix: "k"},
				})
				if err != nil {
					t.Fatal(err)
				}
				defer w.Close() //nolint:errcheck // Close never fails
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

func newClient(t *testing.T, c *testcluster.Cluster, node string) *client.Client {
	t.Helper()
	cl, err := c.Client([]string{node})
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
