package kv_test

import (
	"context"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/examples/bucketkv/kv"
)

// A bucket's leader takes and commits snapshots, and the next leader continues with higher snapshot
// IDs. Two snapshots are retained, both in the cluster and on disk. No snapshots are retained for a
// dropped partition.
func TestBucketKV_Snapshots(t *testing.T) {
	addr := newCluster(t)
	dir := t.TempDir()
	c := newClient(t, addr)
	start := func(id catalog.ServerID) (stop func()) {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(context.Background())
		done := make(chan error, 1)
		log := slog.New(slog.NewTextHandler(t.Output(), nil)).With("server", id)
		s := kv.New(kv.Config{
			ID: id, Dir: dir, TTL: 4 * time.Second, Snapshots: 50 * time.Millisecond, Client: newClient(t, addr), Logger: log,
		})
		go func() { done <- s.Run(ctx, l) }()
		return func() { cancel(); <-done }
	}

	stop := map[catalog.ServerID]func(){0: start(0), 1: start(1)}
	defer func() {
		for _, f := range stop {
			f()
		}
	}()

	awaitServers(t, c, 2)
	ctx, cancel := context.WithTimeout(t.Context(), 60*time.Second)
	defer cancel()

	table := openOrders(ctx, t, c, catalog.Property{Key: "table.replication.factor", Value: "2"})
	// put stores several rows under the same key, and waits for a snapshot that contains them.
	put := func(rows int, end catalog.LogOffset) (kept []catalog.BucketSnapshot) {
		t.Helper()
		var bucket int32
		for range rows {
			r, err := table.Put(ctx, rowOf(1, "p1"), []byte("v"))
			if err != nil {
				t.Fatal(err)
			}
			bucket = r.Bucket
		}

		for {
			var list []client.PartitionSnapshots
			list, _, err := c.Snapshots(ctx, orders, "p1")
			if err != nil {
				t.Fatal(err)
			}
			kept = list[0].Buckets[bucket]
			if len(list[0].Buckets) == 4 && len(kept) > 0 && kept[len(kept)-1].Position.Offset == end {
				return kept
			}
			time.Sleep(20 * time.Millisecond) // leave CPU time for the servers
		}
	}

	put(3, 3)
	l, err := c.CompleteLayout(ctx, orders)
	if err != nil {
		t.Fatal(err)
	}

	r, err := table.Put(ctx, rowOf(1, "p1"), []byte("v"))
	if err != nil {
		t.Fatal(err)
	}

	p, _ := l.Partition("p1")
	leader, _ := p.Leader(r.Bucket)
	put(0, 4)
	stop[leader.Server]()
	delete(stop, leader.Server)
	kept := put(2, 6)
	if len(kept) != 2 || kept[0].Position.Offset < 4 {
		t.Errorf("snapshots after the leader failed = %+v, want 2 with offsets of at least 4", kept)
	}

	if _, err := os.Stat(filepath.Join(dir, kept[1].Location)); err != nil {
		t.Error(err)
	}

	stop[leader.Server] = start(leader.Server) // restart the server so that it can delete its replica
	w := watchDeletions(ctx, t, c)
	mustDo(t, c, catalog.DropPartitions{Table: orders, Specs: specs("p1")})
	mustDo(t, c, catalog.Purge{Table: orders})
	awaitDeleted(ctx, t, w)
	if left, err := filepath.Glob(filepath.Join(dir, "snapshots", "*")); err != nil || len(left) > 0 {
		t.Errorf("snapshot files after the partition was dropped = %v (error %v), want none", left, err)
	}
}
