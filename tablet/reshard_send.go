package tablet

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/routing"
)

const (
	// copyRowBytes is what a row counts toward Config.MaxCopyBytes and the rate besides its length.
	copyRowBytes = 16
	// minRowCost is the least that a row counts toward the rate. Small rows take more CPU time than disk time.
	minRowCost = 1 << 10
	// copyBatchBytes is what a CopyBatch counts toward the rate besides its rows, because it takes a sync.
	copyBatchBytes = 4 << 10
	// piecesPerSecond divides the rate into pieces, each of which other writes may have to wait for.
	piecesPerSecond = 20
)

// copySender splits the rows of a bucketCopy by the new count, and sends them. Only that copy's goroutine uses it.
type copySender struct {
	copy *bucketCopy
	view *successorView
	// pass is the CopyBatch.Pass of the next rows.
	pass int64
	// batches has the unsent rows of each bucket of the successor, and rows and bytes their number and size.
	batches map[int32]*CopyBatch
	rows    int
	bytes   int
	key     []byte
	// callTime is the time.Duration of the slowest recent call that succeeded. A small batch lowers it only by a quarter.
	callTime atomic.Int64
}

// reset discards the rows that a failed step has left.
func (s *copySender) reset() {
	s.batches = map[int32]*CopyBatch{}
	s.rows = 0
	s.bytes = 0
}

// pieceBytes is the cost of the batches that are sent at once. A copy waits for their responses, so a slow link needs more.
func (s *copySender) pieceBytes() int64 {
	share := max(time.Second/piecesPerSecond, time.Duration(s.callTime.Load())/maxConcurrentResets)
	return max(int64(float64(s.view.rate/s.view.replicas())*share.Seconds()), 4*copyBatchBytes)
}

// maxBytes limits the rows of one flush.
func (s *copySender) maxBytes() int {
	return int(min(int64(s.copy.resharder.cfg.MaxCopyBytes), s.pieceBytes()))
}

// add puts a row into the batch of its new bucket. It first sends the batches if they are full.
func (s *copySender) add(ctx context.Context, row []byte, index int64) error {
	bucket, err := s.bucketOf(row, index)
	if errors.Is(err, ErrNoRow) {
		return nil
	}
	if err != nil {
		return err
	}

	size := copyRowBytes + len(row)
	isBatchFull := s.batches[bucket] != nil && int64(len(s.batches[bucket].Rows))*minRowCost >= s.pieceBytes()
	if isBatchFull || s.bytes+size > s.maxBytes() {
		if err := s.flush(ctx); err != nil {
			return err
		}
	}

	b := s.batches[bucket]
	if b == nil {
		target := s.view.target
		id := routing.TableBucket{Table: s.copy.successor.Table, Partition: target.ID, Bucket: bucket}
		b = &CopyBatch{
			Target: routing.Request{Bucket: id, Count: target.Count}, Source: s.copy.source.Bucket.Bucket, Pass: s.pass,
		}
		s.batches[bucket] = b
	}

	b.Indexes = append(b.Indexes, index)
	b.Rows = append(b.Rows, row)
	s.rows++
	s.bytes += size
	return nil
}

// bucketOf returns a row's bucket in the successor. It is the same whenever the row is sent.
func (s *copySender) bucketOf(row []byte, index int64) (int32, error) {
	source := s.copy.source
	count := s.view.target.Count
	columns, err := s.copy.resharder.copier().Columns(source, row)

	encoder := s.view.layout.Keys().BucketKey()
	switch {
	case errors.Is(err, ErrNoRow):
		return 0, err
	case encoder == nil: // any bucket will do
		return int32((index + int64(source.Bucket.Bucket)) % int64(count)), nil
	case err != nil:
		return 0, fmt.Errorf("decode a row: %w", err)
	}

	var before, after int32
	before, s.key, err = encoder.Bucket(s.key[:0], columns, source.Count)
	if err != nil {
		return 0, fmt.Errorf("route the result of Resharder.Columns: %w", err)
	}
	if before != source.Bucket.Bucket {
		return 0, fmt.Errorf(
			"a row belongs to bucket %d of %d; Resharder.Columns must return the values that clients route by",
			before, source.Count)
	}

	after, s.key, err = encoder.Bucket(s.key[:0], columns, count)
	return after, err
}

// flush sends all batches, and waits until they are committed. The next rows of a key can therefore not overtake them.
func (s *copySender) flush(ctx context.Context) error {
	if len(s.batches) == 0 {
		return nil
	}

	view, err := s.copy.resharder.views.recent(ctx, s.copy.successor)
	if err != nil {
		return err
	}
	s.view = view

	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxConcurrentSteps)
	for rest := slices.Collect(maps.Values(s.batches)); len(rest) > 0; {
		n, cost := s.nextPiece(rest)
		s.awaitRate(ctx, cost)

		view := s.view
		for _, batch := range rest[:n] {
			group.Go(func() error { return s.send(ctx, view, *batch) })
		}
		rest = rest[n:]
	}
	if err := group.Wait(); err != nil {
		return err
	}

	s.reset()
	return nil
}

// nextPiece returns the number and the cost of the first batches, which are sent at once.
func (s *copySender) nextPiece(batches []*CopyBatch) (n int, cost int64) {
	for ; n < len(batches) && cost < s.pieceBytes(); n++ {
		cost += copyBatchBytes
		for _, row := range batches[n].Rows {
			cost += int64(max(copyRowBytes+len(row), minRowCost))
		}
	}
	return n, cost
}

// awaitRate waits until the server's limit allows a piece. It does not prolong the pause of a sealed source.
func (s *copySender) awaitRate(ctx context.Context, cost int64) {
	r := s.copy.replica
	isSealed := func() bool { return r.state.latest.Seal != 0 }
	if r.holds(isSealed) {
		return
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	rs := s.copy.resharder
	rs.wg.Go(func() {
		defer cancel()
		_ = r.await(ctx, isSealed) // the end of the wait for the pacer is the usual cause
	})

	currentRate := func() int64 {
		if latest, err := rs.views.recent(ctx, s.copy.successor); err == nil { // otherwise, the last rate applies
			s.view = latest
		}
		return s.view.rate
	}
	_ = rs.pacer.admit(ctx, cost*s.view.replicas(), currentRate) // send reports a cancellation
}

// send repeats a batch until it is committed, or ctx is done. The time limit follows from callTime, and doubles
// whenever it expires, so that any link makes progress and few bytes are sent twice.
func (s *copySender) send(ctx context.Context, view *successorView, batch CopyBatch) error {
	c := s.copy
	limit := max(c.resharder.cfg.MaxLag, 2*time.Duration(s.callTime.Load()))
	for failures := 0; ; failures++ {
		start := time.Now()
		end, err := s.sendOnce(ctx, view, batch, limit)
		elapsed := time.Since(start)
		if err == nil {
			s.callTime.Store(max(int64(elapsed), s.callTime.Load()/4*3))
			c.recordEnd(batch.Target.Bucket.Bucket, end)
			return nil
		}
		if ctx.Err() != nil {
			return err
		}

		limit = max(limit, 2*elapsed)
		c.reportObstacle(err)
		if err := platform.Sleep(ctx, backoff(failures)); err != nil {
			return err
		}

		// The bucket may have another leader. Without a response, the old one is the best guess.
		if latest, err := c.resharder.views.recent(ctx, c.successor); err == nil {
			view = latest
		}
	}
}

func (s *copySender) sendOnce(
	ctx context.Context, view *successorView, batch CopyBatch, limit time.Duration,
) (catalog.LogOffset, error) {
	leader, ok := view.target.Leader(batch.Target.Bucket.Bucket)
	if !ok {
		return 0, fmt.Errorf("bucket %d of the successor has no leader", batch.Target.Bucket.Bucket)
	}

	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()

	end, err := s.copy.resharder.copier().SendCopy(ctx, leader.Addr(), batch)
	if err != nil {
		return 0, fmt.Errorf("send rows to tablet server %d: %w", leader.Server, err)
	}
	return end, nil
}
