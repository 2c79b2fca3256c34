package kv_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/examples/bucketkv/kv"
	"github.com/stavedb/stave/routing"
)

// Offsets, row counts, sample rows and prefix lookups are read from the leaders of all buckets,
// even after a server is stopped. One partition has 2 buckets and the other has 4. Each request
// carries its partition's bucket count.
func TestBucketKV_QueryLeaders(t *testing.T) {
	addr := newCluster(t)
	dir := t.TempDir()
	c := newClient(t, addr)
	stop := map[catalog.ServerID]func(){}
	for id := range catalog.ServerID(2) {
		stop[id] = startKV(t, addr, id, dir)
	}

	awaitServers(t, c, 2)
	mustDo(t, c, catalog.CreateDatabase{Name: "shop"}, catalog.CreateTable{
		Table: orders, Columns: []catalog.NewColumn{
			{Name: "a", Type: "INT"}, {Name: "b", Type: "INT"}, {Name: "dt", Type: "STRING"},
		},
		PrimaryKey: []string{"a", "b", "dt"}, PartitionKeys: []string{"dt"}, BucketKeys: []string{"a"},
		Buckets:    catalog.Some[int32](2),
		Properties: []catalog.Property{{Key: "table.replication.factor", Value: "2"}},
	}, catalog.CreatePartitions{Table: orders, Specs: specs("p1")}, catalog.RescaleTable{Table: orders, Buckets: 4})

	ctx, cancel := context.WithTimeout(t.Context(), 90*time.Second)
	defer cancel()

	table, err := kv.OpenTable(ctx, c, orders)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = table.Close() })

	rowOf := func(a, b int32, dt string) []routing.Value {
		return []routing.Value{routing.Int(a), routing.Int(b), routing.String(dt)}
	}
	for i := range int32(60) {
		for range 2 { // the log keeps both writes, but the table keeps only the last
			if _, err := table.Put(ctx, rowOf(i%10, i, []string{"p1", "p2"}[i%2]), fmt.Append(nil, i)); err != nil {
				t.Fatal(err)
			}
		}
	}

	check := func() {
		t.Helper()
		stats, err := table.Stats(ctx)
		if err != nil {
			t.Fatal(err)
		}

		buckets := map[catalog.PartitionID]int32{}
		rows := int64(0)
		end := int64(0)
		for _, b := range stats {
			if b.Bucket.Bucket != buckets[b.Bucket.Partition] {
				t.Errorf("%s is out of order: want bucket %d", b.Bucket, buckets[b.Bucket.Partition])
			}
			buckets[b.Bucket.Partition]++
			rows += b.Rows
			end += b.LogEnd
		}

		if len(buckets) != 2 || buckets[0] != 2 || buckets[1] != 4 || rows != 60 || end != 120 {
			t.Errorf("got bucket counts %v, %d rows and %d log records; want counts [2 4], 60 rows and 120 records", buckets,
				rows, end)
		}

		for limit, want := range map[int]int{7: 7, 1000: 60} {
			if got, err := table.Sample(ctx, limit); err != nil || len(got) != want {
				t.Errorf("Sample(%d) returned the wrong number of rows (%d) or an error: %v", limit, len(got), err)
			}
		}
	}

	check()
	// The row has only the columns of the partition key and the bucket key.
	got, r, err := table.Lookup(ctx, []routing.Value{routing.Int(4), {}, routing.String("p1")})
	if err != nil || len(got) != 6 || r.Count != 2 {
		t.Errorf("lookup of a = 4 in p1 returned %d rows, bucket count %d and error %v; want 6 rows and count 2",
			len(got), r.Count, err)
	}

	stop[0]()
	check()
}

// If a request carries another partition's bucket count, the server rejects it and responds with
// the correct count.
func TestBucketKV_QueryWithWrongCount(t *testing.T) {
	addr := newCluster(t)
	c := newClient(t, addr)
	startKV(t, addr, 0, t.TempDir())
	awaitServers(t, c, 1)
	table := openOrders(t.Context(), t, c)
	if _, err := table.Put(t.Context(), rowOf(1, "p1"), nil); err != nil {
		t.Fatal(err)
	}
	err := table.QueryWithCount(t.Context(), 6)
	if api.CodeOf(err) != catalog.ErrStaleMetadata {
		t.Errorf("%v", err)
	}
}
