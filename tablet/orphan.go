package tablet

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/routing"
)

// orphanPoll is how often DeleteOrphans checks whether its deletions have finished.
const orphanPoll = 50 * time.Millisecond

// DeleteOrphans permanently deletes this server's local data of the tables and partitions that the cluster does not
// know; see catalog.Server.Orphans. That includes those whose ID the cluster has issued again after it went back. Call
// it only on an operator's request, because restoring a newer snapshot would make their rows readable again. It has no
// effect on shared storage.
func (s *Server) DeleteOrphans(ctx context.Context) error { return s.deleter.deleteOrphans(ctx) }

func (dl *deleter) deleteOrphans(ctx context.Context) error {
	dl.mu.RLock()
	reg := dl.mu.reg
	active := dl.mu.active
	dl.mu.RUnlock()
	if !active {
		return ErrLeaseExpired
	}

	for {
		orphans, err := dl.confirmOrphans(ctx, reg)
		if err != nil {
			return fmt.Errorf("list orphans: %w", err)
		}
		if len(orphans) == 0 {
			return dl.awaitDeletions(ctx, dl.deleteForeignLogs())
		}
		if err := dl.deleteAndWait(ctx, reg, orphans); err != nil {
			return fmt.Errorf("delete orphans: %w", err)
		}
	}
}

// confirmOrphans returns some of the tables and partitions that the cluster confirms to be unknown.
func (dl *deleter) confirmOrphans(ctx context.Context, reg *registration) (orphans []feed.Deletion, err error) {
	if _, err := dl.sendInventory(ctx, reg, func([]catalog.BucketRef) bool { return true }); err != nil {
		return nil, err
	}
	record, err := dl.readRegistration(ctx)
	if err != nil {
		return nil, err
	}
	if !record.Live || record.Incarnation != reg.lease.Incarnation {
		return nil, ErrLeaseExpired
	}

	for _, ref := range record.Orphans {
		orphans = append(orphans, feed.Deletion{Table: ref.Table, Partition: ref.Partition})
	}
	return orphans, nil
}

// deleteAndWait runs deletions like those of the feed, so that a restore withdraws them.
func (dl *deleter) deleteAndWait(ctx context.Context, reg *registration, list []feed.Deletion) error {
	dl.mu.Lock()
	if dl.mu.reg != reg || !dl.mu.active {
		dl.mu.Unlock()
		return ErrLeaseExpired
	}
	dl.startDeletions(list)
	dl.mu.Unlock()

	return dl.awaitDeletions(ctx, list)
}

// deleteForeignLogs starts to delete the logs that occupy the ID of another table or partition.
func (dl *deleter) deleteForeignLogs() (started []feed.Deletion) {
	logs := dl.logs.all()

	dl.mu.Lock()
	defer dl.mu.Unlock()
	for _, l := range logs {
		if l.holds(func() bool { return l.phase == foreign }) {
			d := bucketDeletion(l.id)
			dl.forceDeletion(d)
			started = append(started, feed.Deletion(d))
		}
	}
	return started
}

func (dl *deleter) awaitDeletions(ctx context.Context, list []feed.Deletion) error {
	isRunning := func(d feed.Deletion) bool {
		dl.mu.RLock()
		defer dl.mu.RUnlock()
		return dl.mu.deletions[Deletion(d)] != nil
	}
	for slices.ContainsFunc(list, isRunning) {
		if err := platform.Sleep(ctx, orphanPoll); err != nil {
			return err
		}
	}
	return nil
}

// reportOrphans keeps the cluster informed until there is no unassigned data. More can only appear while the server
// is not registered, because the feed delivers a deletion for everything that it removes.
func (dl *deleter) reportOrphans(ctx context.Context, reg *registration) {
	var reported []catalog.BucketRef
	var failed bool // the last report may or may not have taken effect
	isNews := func(list []catalog.BucketRef) bool { return failed || !slices.Equal(list, reported) }

	for wait := dl.cfg.TTL / 10; platform.Sleep(ctx, wait) == nil; {
		dl.mu.RLock()
		knowsBuckets := dl.mu.reg == reg && dl.mu.active
		dl.mu.RUnlock()
		if !knowsBuckets {
			continue
		}

		list, err := dl.sendInventory(ctx, reg, isNews)
		failed = err != nil
		if !failed && len(list) == 0 {
			return
		}
		if failed && ctx.Err() == nil {
			dl.cfg.Logger.Warn("reporting unassigned replicas failed, retrying", "error", err)
		}
		reported = list
		wait = dl.cfg.TTL
	}
}

// sendInventory returns the unassigned replicas, and reports them to the cluster if isNews accepts them.
func (dl *deleter) sendInventory(
	ctx context.Context, reg *registration, isNews func([]catalog.BucketRef) bool,
) ([]catalog.BucketRef, error) {
	list, err := dl.listUnassigned()
	if err != nil || !isNews(list) {
		return list, err
	}
	_, err = dl.client.Do(ctx, syscmd.ReportUnassigned{
		Server: reg.lease.ID, Incarnation: reg.lease.Incarnation, Replicas: list,
	})
	return list, err
}

// listUnassigned returns one stored replica of each table or partition that the feed does not account for.
func (dl *deleter) listUnassigned() (list []catalog.BucketRef, err error) {
	// Read the deletions before the data. Otherwise, one that finishes in between would look like an orphan.
	covered := map[Deletion]bool{}
	dl.mu.RLock()
	for d := range dl.mu.deletions {
		covered[Deletion{Table: d.Table, Partition: d.Partition}] = true
	}
	for b := range dl.mu.buckets.all() {
		if b.assigned {
			covered[partitionDeletion(b.id)] = true
		}
	}
	dl.mu.RUnlock()

	stored, err := dl.listStored()
	if err != nil {
		return nil, err
	}

	// If there are too many, report the highest IDs, which an old snapshot is most likely to lack.
	stored = slices.DeleteFunc(stored, func(id routing.TableBucket) bool {
		return covered[partitionDeletion(id)] || covered[tableDeletion(id)]
	})
	slices.SortFunc(stored, func(a, b routing.TableBucket) int { return compareKeys(b, a) })
	stored = slices.CompactFunc(stored, func(a, b routing.TableBucket) bool { return partitionDeletion(a).Covers(b) })
	for _, id := range stored[:min(len(stored), catalog.MaxBucketChanges)] {
		d := bucketDeletion(id)
		list = append(list, catalog.BucketRef{Table: d.Table, Partition: d.Partition, Bucket: d.Bucket.V})
	}
	return list, nil
}

// listStored returns the buckets that are known to have local data, possibly with duplicates.
func (dl *deleter) listStored() ([]routing.TableBucket, error) {
	if dl.dir == nil {
		return nil, nil
	}
	checkpoints, err := dl.dir.offsets()
	if err != nil {
		return nil, err
	}

	stored := slices.Collect(maps.Keys(checkpoints))
	for _, l := range dl.logs.all() {
		l.mu.Lock()
		if l.end > 0 {
			stored = append(stored, l.id)
		}
		l.mu.Unlock()
	}
	return stored, nil
}
