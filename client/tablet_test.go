package client_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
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
