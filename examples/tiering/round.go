package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/examples/bucketkv/kv"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/routing/sink"
)

// service copies a table to a lake. The lake is the source of truth for how much has been copied.
// Each snapshot is first committed in the lake, together with the log offsets that it covers. It is
// then announced in Stave, where readers look it up. If the process is killed between the two
// steps, the next process announces the snapshot.
type service struct {
	client *client.Client
	path   string
	table  *kv.Table
	lake   *lake
	step   func(name string)
}

// runRound copies the new rows of all buckets into one snapshot and returns the number of rows. If a
// bucket cannot be read to the end, the snapshot contains the rows read so far, and the method
// returns an error. The next round resumes after those rows.
func (s *service) runRound(ctx context.Context) (int, error) {
	l, err := s.client.CompleteLayout(ctx, s.path)
	if err != nil {
		return 0, err
	}

	last, err := s.findNewest(ctx, l.Table().ID)
	if err != nil {
		return 0, err
	}

	next, ended, err := sink.NextRound(l, last.Round)
	if err != nil {
		return 0, err
	}
	if err := s.announce(ctx, l, last); err != nil {
		return 0, err
	}

	dir, err := s.lake.stage(l.Table().ID, last.ID+1)
	if err != nil {
		return 0, err
	}
	defer func() { _ = os.RemoveAll(dir) }() // does nothing once the snapshot is committed

	s.step("staged")
	done, err := s.copy(ctx, l, &next, dir)
	if err != nil || done.rows == 0 {
		return 0, errors.Join(err, done.unread)
	}
	if err := s.lake.commit(dir, next); err != nil {
		return 0, err
	}

	s.step("snapshot committed")
	fmt.Printf("snapshot %d: %d rows from %d of %d buckets\n", last.ID+1, done.rows, done.buckets, len(next.Offsets))
	for _, o := range ended {
		fmt.Printf("%s was dropped; the lake has it up to offset %d\n", o.Bucket, o.Offset)
	}

	err = s.announce(ctx, l, snapshot{ID: last.ID + 1, Round: next})
	s.step("snapshot announced")
	return done.rows, errors.Join(done.unread, err)
}

// copyResult summarizes what one round has read.
type copyResult struct {
	rows    int
	buckets int
	// unread joins the errors for all buckets that could not be read to the end.
	unread error
}

// copy writes the new rows of each bucket to a separate file and advances the offsets. It returns
// an error only if writing to the lake fails.
func (s *service) copy(ctx context.Context, l *routing.Layout, next *sink.Round, dir string) (copyResult, error) {
	var done copyResult
	for i := range next.Offsets {
		o := &next.Offsets[i]
		p, _ := l.PartitionByID(o.Bucket.Partition)
		f := file{path: filepath.Join(dir, partitionDir(p), fmt.Sprintf("%d.parquet", o.Bucket.Bucket))}
		from := int64(o.Offset)
		reached, err := s.table.ReadLog(ctx, l.Table().ID, p, o.Bucket.Bucket, from, f.write)
		if err := f.close(); err != nil {
			return done, err
		}
		if err != nil && !errors.Is(err, catalog.ErrPartitionNotExists) { // a dropped partition has nothing more to read
			done.unread = errors.Join(done.unread, fmt.Errorf("read %s at offset %d: %w", o.Bucket, reached, err))
		}
		if reached > from {
			done.rows += int(reached - from)
			done.buckets++
			o.Offset = catalog.LogOffset(reached)
			s.step("bucket copied")
		}
	}
	return done, nil
}

// findNewest returns the newest snapshot in the lake. If the lake is empty, copying starts from the
// beginning, and snapshot IDs continue after the last ID that was announced in Stave.
func (s *service) findNewest(ctx context.Context, t catalog.TableID) (snapshot, error) {
	last, err := s.lake.recoverNewest(t)
	if err != nil || last.ID > 0 {
		return last, err
	}
	known, _, err := s.client.LakeSnapshot(ctx, s.path)
	if errors.Is(err, catalog.ErrLakeSnapshotNotExist) {
		err = nil
	}
	return snapshot{ID: known.ID}, err
}

func partitionDir(p *routing.LayoutPartition) string {
	if p.ID == routing.NoPartition {
		return "all"
	}
	return p.Name
}

// announce records a lake snapshot in Stave as the table's newest snapshot. It only includes the
// offsets of partitions that still exist. If a partition was dropped after the layout was read, the
// next round announces the snapshot instead.
func (s *service) announce(ctx context.Context, l *routing.Layout, snap snapshot) error {
	if len(snap.Round.Offsets) == 0 {
		return nil
	}

	c := catalog.CommitLakeSnapshot{Table: s.path, TableID: catalog.Some(l.Table().ID), ID: snap.ID}
	for _, o := range snap.Round.Offsets {
		if _, live := l.PartitionByID(o.Bucket.Partition); !live {
			continue
		}

		var id catalog.Opt[catalog.PartitionID]
		if o.Bucket.Partition != routing.NoPartition {
			id = catalog.Some(o.Bucket.Partition)
		}
		if n := len(c.Offsets); n == 0 || c.Offsets[n-1].Partition != id {
			c.Offsets = append(c.Offsets, catalog.LakeOffsets{Partition: id})
		}

		at := &c.Offsets[len(c.Offsets)-1]
		at.Buckets = append(at.Buckets, catalog.BucketOffset{
			Bucket: catalog.BucketID(o.Bucket.Bucket), Offset: o.Offset,
		})
	}

	_, err := s.client.Do(ctx, c)
	if errors.Is(err, catalog.ErrPartitionNotExists) || isAlreadyAnnounced(err, snap.ID) {
		return nil
	}
	return err
}

func isAlreadyAnnounced(err error, id catalog.SnapshotID) bool {
	rejected, ok := errors.AsType[*catalog.Error](err)
	return ok && rejected.Code == catalog.ErrVersionConflict && rejected.Current == uint64(id)
}
