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
// Each snapshot is first committed in the lake, together with the log positions that it covers. It is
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

	next, ended, err := planRound(l, last.Round)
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
	if err != nil || done.buckets == 0 {
		return 0, errors.Join(err, done.unread)
	}
	if err := s.lake.commit(dir, next); err != nil {
		return 0, err
	}

	s.step("snapshot committed")
	fmt.Printf("snapshot %d: %d rows from %d of %d buckets\n", last.ID+1, done.rows, done.buckets, len(next.Buckets))
	for _, o := range ended {
		fmt.Printf("%s was dropped; the lake has it up to offset %d\n", o.Bucket, o.Offset)
	}

	err = s.announce(ctx, l, snapshot{ID: last.ID + 1, Round: next})
	s.step("snapshot announced")
	return done.rows, errors.Join(done.unread, err)
}

// planRound returns the position at which to resume in each bucket, and the buckets that were dropped.
func planRound(l *routing.Layout, last round) (next round, ended []sink.BucketOffset, err error) {
	previous := sink.Round{Incarnation: last.Incarnation, Revision: last.Revision}
	reached := map[routing.TableBucket]catalog.LogPosition{}
	for _, b := range last.Buckets {
		previous.Offsets = append(previous.Offsets, sink.BucketOffset{Bucket: b.Bucket, Offset: b.Position.Offset})
		reached[b.Bucket] = b.Position
	}

	// A restored or imported table keeps its IDs, and its servers detect the positions that their logs have lost.
	isRestored := last.Incarnation != l.Incarnation() && last.TableCreateTime == l.Table().CreateTime
	if isRestored {
		previous.Incarnation = l.Incarnation()
		previous.Revision = 0
	}

	planned, ended, err := sink.NextRound(l, previous)
	if err != nil {
		return round{}, nil, err
	}

	next = round{Incarnation: planned.Incarnation, Revision: planned.Revision, TableCreateTime: l.Table().CreateTime}
	for _, o := range planned.Offsets {
		next.Buckets = append(next.Buckets, bucketPosition{Bucket: o.Bucket, Position: reached[o.Bucket]})
	}
	return next, ended, nil
}

// copyResult summarizes what one round has read.
type copyResult struct {
	rows int
	// buckets counts the positions that have changed. One that moves back needs no new row.
	buckets int
	// unread joins the errors for all buckets that could not be read to the end.
	unread error
}

// copy writes the new rows of each bucket to a separate file and updates the positions. It returns
// an error only if writing to the lake fails.
func (s *service) copy(ctx context.Context, l *routing.Layout, next *round, dir string) (copyResult, error) {
	var done copyResult
	for i := range next.Buckets {
		o := &next.Buckets[i]
		p, _ := l.PartitionByID(o.Bucket.Partition)
		f := file{path: filepath.Join(dir, partitionDir(p), fmt.Sprintf("%d.parquet", o.Bucket.Bucket))}
		reached, err := s.table.ReadLog(ctx, l.Table().ID, p, o.Bucket.Bucket, o.Position, f.write)
		if err := f.close(); err != nil {
			return done, err
		}
		if err != nil && !errors.Is(err, catalog.ErrPartitionNotExists) { // a dropped partition has nothing more to read
			done.unread = errors.Join(done.unread, fmt.Errorf("read %s at %s: %w", o.Bucket, reached, err))
		}
		if reached != o.Position {
			done.rows += f.rows
			done.buckets++
			o.Position = reached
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
// positions of partitions that still exist. If a partition was dropped after the layout was read, the
// next round announces the snapshot instead.
func (s *service) announce(ctx context.Context, l *routing.Layout, snap snapshot) error {
	if len(snap.Round.Buckets) == 0 {
		return nil
	}

	c := catalog.CommitLakeSnapshot{Table: s.path, TableID: catalog.Some(l.Table().ID), ID: snap.ID}
	for _, o := range snap.Round.Buckets {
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
			Bucket: catalog.BucketID(o.Bucket.Bucket), Position: o.Position,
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
