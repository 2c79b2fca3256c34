package rowcheck

import (
	"context"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/platform"
)

// leaderTracker follows the leaders of a table's buckets.
type leaderTracker struct {
	path       string
	table      catalog.TableID // changes if a table without partitions is resharded
	servers    map[catalog.ServerID]*catalog.Server
	placements map[string]*catalog.Placement // by partition name
	failovers  int
}

// countFailovers watches the catalog until ctx is done.
func (l *Load) countFailovers(ctx context.Context, table *catalog.Table) {
	t := leaderTracker{
		path: table.Path, table: table.ID,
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

			t.apply(&batch)
			l.mu.Lock()
			l.history.Failovers = t.failovers
			l.mu.Unlock()
		}
		_ = watcher.Close() // it never fails
	}
}

// apply counts the failovers that a batch shows.
func (t *leaderTracker) apply(batch *client.Batch) {
	rows := batch.Rows
	if batch.Event != nil {
		for _, change := range batch.Event.Changes {
			rows = append(rows, change.After)
		}
	}

	// The event that expires a server can also replace it as a leader.
	for _, row := range rows {
		if server, ok := row.(*catalog.Server); ok {
			t.servers[server.ID] = server
		}
		if table, ok := row.(*catalog.Table); ok && table.Path == t.path {
			t.table = table.ID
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
			// A snapshot does not say why a leader changed.
			if hadExpired := !old.Live && !batch.Snapshot; hadExpired {
				t.failovers++
			}
		}
	}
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
