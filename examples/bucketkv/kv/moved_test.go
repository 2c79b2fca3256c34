package kv_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/examples/bucketkv/kv"
)

// When a bucket moves to another server, the old server drops the replica but deletes no data. The
// moved bucket's rows and the partition's other buckets still exist.
func TestBucketKV_ReplicaMoved(t *testing.T) {
	addr := newCluster(t)
	dir := t.TempDir()
	c := newClient(t, addr)
	for id := range catalog.ServerID(2) {
		startKV(t, addr, id, dir)
	}

	awaitServers(t, c, 2)
	ctx, cancel := context.WithTimeout(t.Context(), 60*time.Second)
	defer cancel()

	table := openOrders(ctx, t, c)
	h := history{rows: map[string]acked{}, home: map[string]int32{}}
	for i := range int32(40) {
		h.put(ctx, t, table, i, "p1", fmt.Sprint("value ", i))
	}

	w := watchDeletions(ctx, t, c)
	row, _, err := c.Partition(ctx, orders, "p1")
	if err != nil {
		t.Fatal(err)
	}

	from := row.Partition.Placement.Bucket(0).Replicas
	mustDo(t, c, catalog.Reassign{Moves: []catalog.Move{{
		Bucket: catalog.BucketRef{Table: row.Table.ID, Partition: catalog.Some(row.Partition.ID)}, From: from,
		To: []catalog.ServerID{1 - from[0]},
	}}})

	awaitDeleted(ctx, t, w)
	h.check(ctx, t, table)
	for i := range int32(40) {
		h.put(ctx, t, table, i, "p1", fmt.Sprint("new value ", i))
	}

	h.check(ctx, t, table)
	if found, err := kv.CheckDir(dir); err != nil || found.Buckets != 4 || found.Rows != 40 {
		t.Errorf("CheckDir() = %+v, %v; want 4 buckets and 40 rows", found, err)
	}
}

// watchDeletions starts a watch on the pending deletions of the tablet servers.
func watchDeletions(ctx context.Context, t *testing.T, c *client.Client) *client.Watcher {
	t.Helper()
	_, now, err := c.Table(ctx, orders)
	if err != nil {
		t.Fatal(err)
	}

	w, err := c.Watch(ctx, client.WatchOptions{
		From: catalog.Some(now.Revision), Incarnation: now.Incarnation, Filter: client.WatchFilter{
			Kinds: []catalog.ObjectKind{catalog.ObjectDropped},
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = w.Close() })
	return w
}

// awaitDeleted waits until every server has acknowledged its deletions.
func awaitDeleted(ctx context.Context, t *testing.T, w *client.Watcher) {
	t.Helper()
	for {
		b, err := w.Next(ctx)
		if err != nil {
			t.Fatal(err)
		}
		if b.Event == nil {
			continue
		}
		for _, ch := range b.Event.Changes {
			if d, ok := ch.After.(*catalog.DroppedObject); ch.Kind() == catalog.ObjectDropped && (!ok || len(d.Pending) == 0) {
				return
			}
		}
	}
}
