package client_test

import (
	"context"
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

// Router.Do works with a real tablet server while the table is rescaled and a partition is
// recreated with a different bucket count. A server that is disconnected from the cluster rejects
// requests once its lease may have expired, and serves again after it re-registers.
func TestCluster_Examples(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		const ttl = 3 * time.Second
		s, err := tablet.Start(t.Context(), c.client(), tablet.Config{
			ID: 1, Addr: "h:1", Store: tablet.SharedStore{}, TTL: ttl,
		})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()

		cl := c.client()
		do := func(cmd catalog.Command) {
			t.Helper()
			if _, err := cl.Do(t.Context(), cmd); err != nil {
				t.Fatalf("%s: %v", cmd.Kind(), err)
			}
		}

		do(catalog.CreateDatabase{Name: "shop"})
		do(catalog.CreateTable{
			Table: "shop.orders", Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
			PrimaryKey: []string{"a", "dt"}, PartitionKeys: []string{"dt"}, BucketKeys: []string{"a"},
			Buckets: catalog.Some[int32](4),
		})

		router, err := cl.OpenRouter(t.Context(), "shop.orders")
		if err != nil {
			t.Fatal(err)
		}
		defer router.Close()

		put := func(dt string) (last routing.Route, err error) {
			err = router.Do(t.Context(),
				[]routing.Value{routing.Int(1), routing.String(dt)}, func(_ context.Context, r routing.Route) error {
					last = r
					return s.Check(r.Request())
				}, client.CreatePartition())
			return last, err
		}

		wantCount := func(dt string, count int32) routing.Route {
			t.Helper()
			r, err := put(dt)
			if err != nil || r.Count != count {
				t.Fatalf("write to partition %s: bucket count = %d, error = %v; want count %d", dt, r.Count, err, count)
			}
			return r
		}

		old := wantCount("monday", 4)
		do(catalog.RescaleTable{Table: "shop.orders", Buckets: 7})
		wantCount("tuesday", 7)
		wantCount("monday", 4)
		do(catalog.DropPartitions{Table: "shop.orders", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: "monday"}}}})
		time.Sleep(time.Second) // the server learns of the change from its feed
		if err := s.Check(old.Request()); !errors.Is(err, catalog.ErrPartitionNotExists) {
			t.Errorf("route to a dropped partition: error = %v, want %v", err, catalog.ErrPartitionNotExists)
		}

		now := wantCount("monday", 7)

		for _, id := range []string{"n1", "n2", "n3"} {
			c.net.CutBoth("client", id)
		}

		time.Sleep(2 * ttl)
		if err := s.Check(now.Request()); !errors.Is(err, catalog.ErrNotLeaderOrFollower) {
			t.Errorf("without a lease: error = %v, want %v", err, catalog.ErrNotLeaderOrFollower)
		}

		c.net.HealAll()
		time.Sleep(5 * ttl)
		wantCount("monday", 7)
	})
}

// A command is rejected permanently if it is sent on behalf of a tablet server that has no lease.
// The SESSION_EXPIRED error refers to the tablet server, so the client keeps its registration.
func TestCluster_TabletServerWithoutLease(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		for _, batching := range []bool{true, false} {
			cl := c.client(client.WithBatching(batching))
			ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
			defer cancel()
			if _, err := cl.Do(ctx, catalog.PutKV{Key: "k"}); err != nil {
				t.Fatal(err)
			}
			begin := time.Now()
			_, err := cl.Do(ctx, syscmd.AckDeletion{Server: 7, Incarnation: 3, Objects: []syscmd.DeletionAck{{Table: 1}}})
			if !errors.Is(err, catalog.ErrSessionExpired) || time.Since(begin) > 5*time.Second {
				t.Errorf("batching=%t: call returned %v after %s, want %v immediately", batching, err, time.Since(begin),
					catalog.ErrSessionExpired)
			}
		}
	})
}

// With a connect timeout, a client that never reached a node fails early. A client that has
// connected before waits until the call times out.
func TestCluster_ConnectTimeout(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		cl := c.client(client.WithConnectTimeout(2*time.Second), client.WithTimeout(20*time.Second))
		for _, id := range []string{"n1", "n2", "n3"} {
			c.net.CutBoth("client", id)
		}

		begin := time.Now()
		if _, _, err := cl.Databases(t.Context()); !errors.Is(err, client.ErrNoNode) ||
			time.Since(begin) > 2500*time.Millisecond {
			t.Errorf("with no reachable node: call returned %v after %s, want an error at the connect timeout",
				err, time.Since(begin))
		}

		c.net.HealAll()
		if _, _, err := cl.Databases(t.Context()); err != nil {
			t.Fatal(err)
		}

		for _, id := range []string{"n1", "n2", "n3"} {
			c.net.CutBoth("client", id)
		}

		time.AfterFunc(8*time.Second, c.net.HealAll)
		if _, _, err := cl.Databases(t.Context()); err != nil {
			t.Errorf("call during an 8s outage failed: %v", err)
		}
	})
}

// If the client cannot reach the leader but the other nodes can, writes go through a follower. Only
// the first write waits for a connection to the leader.
func TestCluster_LeaderOutOfReach(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		if _, err := c.client().Do(t.Context(), catalog.PutKV{Key: "k"}); err != nil {
			t.Fatal(err)
		}

		leader := c.node("n1").Leader()
		follower := "n1"
		if leader == follower {
			follower = "n2"
		}

		cl, err := client.New([]string{follower + ":7401"},
			client.WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
				if addr == leader+":7401" {
					<-ctx.Done()
					return nil, ctx.Err()
				}
				return c.net.Host("client").Dial(ctx, addr)
			}))
		if err != nil {
			t.Fatal(err)
		}
		defer cl.Close()

		begin := time.Now()
		if _, err := cl.Do(t.Context(), catalog.PutKV{Key: "k"}); err != nil || time.Since(begin) > 200*time.Millisecond {
			t.Errorf("first write returned %v after %s, want success within 200ms", err, time.Since(begin))
		}
	})
}
