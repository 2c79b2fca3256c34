package rowcheck

import (
	"context"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/platform"
)

// leaderTracker follows the leaders of a table's buckets.
type leaderTracker struct {
	table      catalog.TableID
	origin     time.Time
	servers    map[catalog.ServerID]*catalog.Server
	placements map[string]*catalog.Placement // by partition name
	failovers  int
	// knownUntil is the time up to which the tracker has seen every change.
	knownUntil time.Duration
}

// recordHandovers watches the catalog until ctx is done. Events have the time of their commit, so it does not matter
// if a fault delays them.
func (l *Load) recordHandovers(ctx context.Context, table catalog.TableID) {
	t := leaderTracker{
		table: table, origin: l.cfg.Origin,
		servers: map[catalog.ServerID]*catalog.Server{}, placements: map[string]*catalog.Placement{},
	}
	kinds := []catalog.ObjectKind{catalog.ObjectServer, catalog.ObjectTable, catalog.ObjectPartition}
	options := client.WatchOptions{Snapshot: true, Filter: client.WatchFilter{Kinds: kinds}}

	for ; ctx.Err() == nil; _ = platform.Sleep(ctx, retryPause) {
		watcher, err := l.cfg.Client.Watch(ctx, options)
		if err != nil {
			continue
		}
		for {
			batch, err := watcher.Next(ctx)
			if err != nil {
				break
			}

			handovers := t.apply(&batch)
			l.mu.Lock()
			l.history.Handovers = append(l.history.Handovers, handovers...)
			l.history.Failovers = t.failovers
			l.mu.Unlock()
		}
		_ = watcher.Close() // it never fails
	}
}

// apply returns the planned handovers that a batch shows.
func (t *leaderTracker) apply(batch *client.Batch) (handovers []Handover) {
	rows := batch.Rows
	// A snapshot does not say when a leader changed, or why.
	changed := Interval{Start: t.knownUntil, End: time.Since(t.origin)}
	if batch.Event != nil {
		committed := time.UnixMilli(int64(batch.Event.CommitTime)).Sub(t.origin)
		changed = Interval{Start: committed, End: committed + time.Millisecond}
		t.knownUntil = committed
		for _, change := range batch.Event.Changes {
			rows = append(rows, change.After)
		}
	}

	// The event that expires a server can also replace it as a leader.
	for _, row := range rows {
		if server, ok := row.(*catalog.Server); ok {
			t.servers[server.ID] = server
		}
	}

	for _, row := range rows {
		partition, placement := t.placementOf(row)
		if placement == nil {
			continue
		}
		before := t.placements[partition]
		t.placements[partition] = placement
		if before == nil || before.Len() != placement.Len() {
			continue
		}

		for bucket := range placement.Len() {
			leader, epoch := before.Leader(bucket)
			_, newEpoch := placement.Leader(bucket)
			old := t.servers[leader]
			if newEpoch == epoch || old == nil {
				continue
			}
			if hadExpired := !old.Live && !batch.Snapshot; hadExpired {
				t.failovers++
				continue
			}

			overlap := Interval{Start: changed.Start, End: changed.End + time.Duration(old.TTL)*time.Millisecond}
			handovers = append(handovers, Handover{Interval: overlap, Partition: partition, Bucket: int32(bucket)})
		}
	}
	return handovers
}

// placementOf returns nil if a row is not the tracked table or one of its partitions. The partition of an
// unpartitioned table is "".
func (t *leaderTracker) placementOf(row catalog.Object) (partition string, _ *catalog.Placement) {
	switch row := row.(type) {
	case *catalog.Partition:
		if row.Table == t.table {
			return row.Name, row.Placement
		}
	case *catalog.Table:
		if row.ID == t.table {
			return "", row.Placement
		}
	}
	return "", nil
}
