package kv_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/examples/bucketkv/kv"
	pb "github.com/stavedb/stave/examples/bucketkv/v1"
	"github.com/stavedb/stave/routing"
)

// One request covers three buckets. The first two are rejected, one for a stale bucket count and
// one for a dropped partition, but the rows for the third are still stored. PutAll stores all rows
// even if the Table's cache still contains the dropped partition.
func TestBucketKV_ManyBuckets(t *testing.T) {
	addr := newCluster(t)
	dir := t.TempDir()
	c := newClient(t, addr)
	startKV(t, addr, 0, dir)
	awaitServers(t, c, 1)
	ctx, cancel := context.WithTimeout(t.Context(), 60*time.Second)
	defer cancel()

	table := openOrders(ctx, t, c)
	h := history{rows: map[string]acked{}, home: map[string]int32{}}
	h.putAll(ctx, t, table, "first", "p1", "p2")
	router, err := c.OpenRouter(ctx, orders)
	if err != nil {
		t.Fatal(err)
	}
	defer router.Close()

	route := func(partition string) routing.Route {
		r, err := router.Route(ctx, rowOf(3, partition))
		if err != nil {
			t.Fatal(err)
		}
		return r
	}

	good := route("p2")
	stale := route("p2")
	dropped := route("p1")
	stale.Count = 6
	h.drop(ctx, t, c, "p1")
	mustDo(t, c, catalog.RescaleTable{Table: orders, Buckets: 6}, catalog.CreatePartitions{
		Table: orders, Specs: specs("p1"),
	})

	h.putAll(ctx, t, table, "second", "p1", "p2")
	h.check(ctx, t, table)
	if len(h.counts) != 2 || !h.counts[4] || !h.counts[6] {
		t.Errorf("observed bucket counts = %v, want 4 and 6", h.counts)
	}

	conn, err := grpc.NewClient("passthrough:///"+good.Addr(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	req := &pb.PutManyRequest{}
	for _, r := range []routing.Route{good, stale, dropped} {
		id := uint64(r.Partition)
		req.Buckets = append(req.Buckets, &pb.PutRequest{
			Bucket: &pb.Bucket{TableId: uint64(r.Table), PartitionId: &id, Bucket: r.Bucket, BucketCount: r.Count},
			Rows:   []*pb.Row{{Key: []byte("key"), Value: []byte("value")}},
		})
	}

	res, err := pb.NewBucketKVClient(conn).PutMany(ctx, req)
	if err != nil {
		t.Fatal(err)
	}

	var codes []catalog.Code
	for _, o := range res.GetOutcomes() {
		codes = append(codes, catalog.Code(o.GetCode()))
	}

	if want := []catalog.Code{
		catalog.Done, catalog.ErrStaleMetadata, catalog.ErrPartitionNotExists,
	}; !slices.Equal(codes, want) {
		t.Errorf("outcomes %v, want %v", codes, want)
	}
}

// putAll puts twenty rows into each partition with one call.
func (h *history) putAll(ctx context.Context, t *testing.T, table *kv.Table, name string, partitions ...string) {
	t.Helper()
	var rows [][]routing.Value
	var values [][]byte
	for _, p := range partitions {
		for key := range int32(20) {
			value := fmt.Sprint(name, key)
			rows = append(rows, rowOf(key, p))
			values = append(values, []byte(value))
			h.rows[fmt.Sprint(p, "/", key)] = acked{key, p, value}
		}
	}

	if _, errs := table.PutAll(ctx, rows, values); errs != nil {
		t.Fatal(errs)
	}
}
