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
func (s *Server) DeleteOrphans(ctx context.Context) error {
	s.mu.RLock()
	reg := s.mu.reg
	active := s.mu.active
	s.mu.RUnlock()
	if !active {
		return ErrLeaseExpired
	}

	for {
		orphans, err := s.confirmOrphans(ctx, reg)
		if err != nil {
			return fmt.Errorf("list orphans: %w", err)
		}
		if len(orphans) == 0 {
			return s.awaitDeletions(ctx, s.deleteForeignLogs())
		}
		if err := s.deleteAndWait(ctx, reg, orphans); err != nil {
			return fmt.Errorf("delete orphans: %w", err)
		}
	}
}

// confirmOrphans returns some of the tables and partitions that the cluster confirms to be unknown.
func (s *Server) confirmOrphans(ctx context.Context, reg *registration) (orphans []feed.Deletion, err error) {
	if _, err := s.sendInventory(ctx, reg, func([]catalog.BucketRef) bool { return true }); err != nil {
		return nil, err
	}
	record, err := s.readRegistration(ctx)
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
func (s *Server) deleteAndWait(ctx context.Context, reg *registration, list []feed.Deletion) error {
	s.mu.Lock()
	if s.mu.reg != reg || !s.mu.active {
		s.mu.Unlock()
		return ErrLeaseExpired
	}
	s.startDeletions(list)
	s.mu.Unlock()

	return s.awaitDeletions(ctx, list)
}

// deleteForeignLogs starts to delete the logs that occupy the ID of another table or partition.
func (s *Server) deleteForeignLogs() (started []feed.Deletion) {
	logs := s.logs.all()

	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range logs {
		if l.holds(func() bool { return l.phase == foreign }) {
			d := bucketDeletion(l.id)
			s.forceDeletion(d)
			started = append(started, feed.Deletion(d))
		}
	}
	return started
}

func (s *Server) awaitDeletions(ctx context.Context, list []feed.Deletion) error {
	isRunning := func(d feed.Deletion) bool {
		s.mu.RLock()
		defer s.mu.RUnlock()
		return s.mu.deletions[Deletion(d)] != nil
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
func (s *Server) reportOrphans(ctx context.Context, reg *registration) {
	var reported []catalog.BucketRef
	var failed bool // the last report may or may not have taken effect
	isNews := func(list []catalog.BucketRef) bool { return failed || !slices.Equal(list, reported) }

	for wait := s.cfg.TTL / 10; platform.Sleep(ctx, wait) == nil; {
		s.mu.RLock()
		knowsBuckets := s.mu.reg == reg && s.mu.active
		s.mu.RUnlock()
		if !knowsBuckets {
			continue
		}

		list, err := s.sendInventory(ctx, reg, isNews)
		failed = err != nil
		if !failed && len(list) == 0 {
			return
		}
		if failed && ctx.Err() == nil {
			s.cfg.Logger.Warn("reporting unassigned replicas failed, retrying", "error", err)
		}
		reported = list
		wait = s.cfg.TTL
	}
}

// sendInventory returns the unassigned replicas, and reports them to the cluster if isNews accepts them.
func (s *Server) sendInventory(
	ctx context.Context, reg *registration, isNews func([]catalog.BucketRef) bool,
) ([]catalog.BucketRef, error) {
	list, err := s.listUnassigned()
	if err != nil || !isNews(list) {
		return list, err
	}
	_, err = s.client.Do(ctx, syscmd.ReportUnassigned{
		Server: reg.lease.ID, Incarnation: reg.lease.Incarnation, Replicas: list,
	})
	return list, err
}

// listUnassigned returns one stored replica of each table or partition that the feed does not account for.
func (s *Server) listUnassigned() (list []catalog.BucketRef, err error) {
	// Read the deletions before the data. Otherwise, one that finishes in between would look like an orphan.
	covered := map[Deletion]bool{}
	s.mu.RLock()
	for d := range s.mu.deletions {
		covered[Deletion{Table: d.Table, Partition: d.Partition}] = true
	}
	for b := range s.mu.buckets.all() {
		if b.assigned {
			covered[partitionDeletion(b.id)] = true
		}
	}
	s.mu.RUnlock()

	stored, err := s.listStored()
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
func (s *Server) listStored() ([]routing.TableBucket, error) {
	if s.dir == nil {
		return nil, nil
	}
	checkpoints, err := s.dir.offsets()
	if err != nil {
		return nil, err
	}

	stored := slices.Collect(maps.Keys(checkpoints))
	for _, l := range s.logs.all() {
		l.mu.Lock()
		if l.end > 0 {
			stored = append(stored, l.id)
		}
		l.mu.Unlock()
	}
	return stored, nil
}
