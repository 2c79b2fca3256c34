package kv

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

// snapshotsDir is the directory for bucket snapshots. A snapshot's file name starts with its table
// and partition IDs, so that the file can be found when the table or partition is dropped. The name
// ends with the leader epoch, so that a former leader cannot overwrite its successor's file.
const snapshotsDir = "snapshots"

// runSnapshots periodically takes a snapshot of each bucket that this server leads and that has new
// rows. The interval is Config.Snapshots.
func (s *Server) runSnapshots(ctx context.Context) {
	if s.cfg.Snapshots <= 0 {
		return
	}
	for {
		select {
		case <-time.After(s.cfg.Snapshots):
		case <-ctx.Done():
			return
		}

		if err := s.takeSnapshots(ctx); err != nil && ctx.Err() == nil {
			s.cfg.Logger.Warn("failed to snapshot buckets", "error", err)
		}
	}
}

// takeSnapshots writes and commits bucket snapshots, and deletes obsolete snapshot files. Each commit
// includes the leader epoch in which the snapshot was taken. Failed work is retried by the next
// call.
func (s *Server) takeSnapshots(ctx context.Context) error {
	led := s.listGrown()
	lease, registered := s.tablet.Lease()
	if len(led) == 0 || !registered {
		return nil
	}

	commit := catalog.CommitSnapshots{Server: lease.ID, Incarnation: lease.Incarnation}
	for _, l := range led {
		copied, err := l.file.copyTo(s.cfg.Dir, refOf(l.Bucket))
		if err != nil {
			return err
		}
		commit.Snapshots = append(commit.Snapshots, catalog.SnapshotCommit{
			Bucket: refOf(l.Bucket), LeaderEpoch: l.LeaderEpoch, Snapshot: copied,
		})
	}

	r, err := s.cfg.Client.Do(ctx, commit)
	if err != nil {
		return err
	}

	tables := map[string]bool{}
	for i, code := range r.Buckets {
		switch code {
		case catalog.Done, catalog.ErrInvalidUpdateVersion: // on a version error, an existing snapshot already has all rows
			led[i].file.setSnapshotEnd(commit.Snapshots[i].Snapshot.Position.Offset)
			tables[led[i].Table] = true
		default:
			err = errors.Join(err, fmt.Errorf("%s: %w", led[i].Bucket, code))
		}
	}

	for table := range tables {
		err = errors.Join(err, s.prune(ctx, table))
	}
	return err
}

// prune deletes a table's obsolete snapshot files. A file is obsolete if it is older than its
// bucket's newest snapshot and the cluster no longer retains it.
func (s *Server) prune(ctx context.Context, table string) error {
	list, _, err := s.cfg.Client.Snapshots(ctx, table, "")
	if err != nil {
		return err
	}

	for _, p := range list {
		for bucket, kept := range p.Buckets {
			prefix := snapshotPrefix(p.Table, p.ID) + fmt.Sprint(bucket, "-")
			if err := s.pruneBucket(prefix, kept); err != nil {
				return err
			}
		}
	}
	return nil
}

// pruneBucket deletes the obsolete snapshots of the bucket whose file names start with prefix.
func (s *Server) pruneBucket(prefix string, kept []catalog.BucketSnapshot) error {
	if len(kept) == 0 {
		return nil
	}
	newestID := uint64(kept[len(kept)-1].ID)

	paths, err := glob(filepath.Join(s.cfg.Dir, snapshotsDir), prefix+"*")
	if err != nil {
		return err
	}

	for _, path := range paths {
		name := filepath.Base(path)
		idText, _, _ := strings.Cut(strings.TrimPrefix(name, prefix), "-")
		id, err := strconv.ParseUint(idText, 10, 64)
		if err != nil || id >= newestID {
			continue // not a snapshot, or one that may yet be committed
		}

		location := filepath.Join(snapshotsDir, name)
		retained := slices.ContainsFunc(kept, func(k catalog.BucketSnapshot) bool { return k.Location == location })
		if retained {
			continue
		}
		if err := os.Remove(path); err != nil {
			return err
		}
	}
	return nil
}

type ledBucket struct {
	tablet.Replica
	file *bucketFile
}

func refOf(b routing.TableBucket) catalog.BucketRef {
	ref := catalog.BucketRef{Table: b.Table, Bucket: catalog.BucketID(b.Bucket)}
	if b.Partition != routing.NoPartition {
		ref.Partition = catalog.Some(b.Partition)
	}
	return ref
}

// listGrown returns the buckets that have received rows since their last snapshot. The result is
// limited to the number of buckets that fit in one command. The next call returns the remaining
// buckets.
func (s *Server) listGrown() (out []ledBucket) {
	s.files.mu.Lock()
	defer s.files.mu.Unlock()
	for b, f := range s.files.open {
		replica, ok := s.tablet.Replica(b)
		stillLed := ok && replica.LeaderEpoch == f.epoch
		if stillLed && f.hasNewRows() && len(out) < catalog.MaxBucketChanges {
			out = append(out, ledBucket{Replica: replica, file: f})
		}
	}
	return out
}

func (b *bucketFile) hasNewRows() bool {
	b.mu.RLock()
	defer b.mu.RUnlock()
	return b.err == nil && catalog.LogOffset(len(b.positions)) > b.snapshotEnd
}

func (b *bucketFile) setSnapshotEnd(end catalog.LogOffset) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.snapshotEnd = end
}

// copyTo writes a snapshot of the bucket. Existing records never change, so puts can continue
// meanwhile. The snapshot ID combines the epoch and the offset of the log's end, so it increases even
// after the log has gone back.
func (b *bucketFile) copyTo(dir string, ref catalog.BucketRef) (catalog.BucketSnapshot, error) {
	b.mu.RLock()
	size := b.size
	end := b.logEnd()
	b.mu.RUnlock()

	id := catalog.SnapshotID(end.Epoch)<<32 + catalog.SnapshotID(end.Offset)
	location := filepath.Join(snapshotsDir,
		fmt.Sprintf("%s%d-%d-%d.log", snapshotPrefix(ref.Table, ref.Partition), ref.Bucket, id, b.epoch))
	if err := os.MkdirAll(filepath.Join(dir, snapshotsDir), 0o755); err != nil {
		return catalog.BucketSnapshot{}, err
	}
	if err := writeAtomic(filepath.Join(dir, location), io.NewSectionReader(b.file, 0, size)); err != nil {
		return catalog.BucketSnapshot{}, err
	}
	return catalog.BucketSnapshot{ID: id, Position: end, Location: location}, nil
}

// writeAtomic writes a file atomically.
func writeAtomic(path string, r io.Reader) error {
	f, err := os.CreateTemp(filepath.Dir(path), "new-*")
	if err != nil {
		return err
	}
	defer func() { _ = os.Remove(f.Name()) }() // fails harmlessly after the rename

	if _, err := io.Copy(f, r); err != nil {
		return errors.Join(err, f.Close())
	}
	if err := f.Sync(); err != nil {
		return errors.Join(err, f.Close())
	}
	if err := f.Close(); err != nil {
		return err
	}
	return os.Rename(f.Name(), path)
}

// snapshotPrefix returns the file name prefix of all snapshots of a table or partition.
func snapshotPrefix(t catalog.TableID, p catalog.Opt[catalog.PartitionID]) string {
	if !p.Set {
		return fmt.Sprintf("%d-", t)
	}
	return fmt.Sprintf("%d-%d-", t, p.V)
}

// removeSnapshots deletes the snapshots of a dropped table or partition.
func removeSnapshots(dir string, d tablet.Deletion) error {
	files, err := glob(filepath.Join(dir, snapshotsDir), snapshotPrefix(d.Table, d.Partition)+"*")
	for _, f := range files {
		if rerr := os.Remove(f); rerr != nil && !os.IsNotExist(rerr) { // another server may have deleted the file
			err = rerr
		}
	}
	return err
}

// glob returns the paths below dir that match the pattern. Wildcard characters in dir itself are
// treated literally.
func glob(dir, pattern string) (paths []string, err error) {
	names, err := fs.Glob(os.DirFS(dir), pattern)
	for _, name := range names {
		paths = append(paths, filepath.Join(dir, name))
	}
	return paths, err
}
