package tablet

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/routing"
)

// copyRowBytes is what a row counts toward Config.MaxCopyBytes besides its length.
const copyRowBytes = 8

// maxBatchTime is the longest batch of a copy that keeps up. A switch takes two batches and a report, and the cluster
// lifts a seal after at most 16 s.
const maxBatchTime = 5 * time.Second

var errCopyInterrupted = errors.New("the server lost its registration")

// bucketCopy copies the rows of one source bucket to one successor, in one leader epoch. Its position is only in
// memory, because the cluster replaces the successor if the bucket gets another leader.
type bucketCopy struct {
	resharder *resharder
	log       *replicaLog
	source    Replica
	successor catalog.ObjectRef
	cancel    context.CancelFunc

	// callTime is the time.Duration of the last call that succeeded.
	callTime atomic.Int64

	// replicaLog.mu protects this group. The failure field is set once the copy has stopped.
	next        catalog.LogOffset // the successor has committed the rows of all earlier records
	sentRows    int64             // the rows that it has committed, which measure the progress within the state
	keepsUp     bool              // whether the rest is likely to be copied within a seal
	queuedStage catalog.CopyStage // the stage for which a report was last queued
	failure     error

	// Only the goroutine of run uses this group.
	layout *routing.Layout
	target *routing.LayoutPartition
	// batches has the unsent rows of each bucket of the successor, and sequences the number of batches so far.
	batches    map[int32][][]byte
	sequences  map[int32]uint64
	batchBytes int
	rows       int64 // the number of rows that were added
	key        []byte
}

// isFor reports whether the copy belongs to the successor and the leader epoch of an activation.
func (c *bucketCopy) isFor(a *feed.Activation) bool {
	return a.Successor == catalog.Some(c.successor) && a.State.LeaderEpoch == c.source.LeaderEpoch
}

// isRunning reports whether the copy still needs its records. The caller must hold replicaLog.mu.
func (c *bucketCopy) isRunning() bool { return c.failure == nil }

// stop ends the copy for good. The caller must hold replicaLog.mu.
func (c *bucketCopy) stop(cause error) {
	if c.isRunning() {
		c.failure = cause
		c.cancel()
	}
}

// recordPace records whether the copy has proved fast enough for a seal. Without a backlog, it needs no proof, and
// would get no batch with which to give one. The caller must hold replicaLog.mu.
func (c *bucketCopy) recordPace(isFastEnough bool) {
	c.keepsUp = isFastEnough || c.next == c.log.committed
}

// observeUnseal withdraws the proof of a copy when a seal is lifted. A copy that hangs would otherwise have its source
// sealed again at once. The caller must hold replicaLog.mu.
func (c *bucketCopy) observeUnseal() {
	if c.keepsUp {
		c.recordPace(false)
	}
}

// stage returns how far the copy is. The caller must hold replicaLog.mu.
func (c *bucketCopy) stage() catalog.CopyStage {
	l := c.log
	epoch := c.source.LeaderEpoch
	switch {
	case !c.isRunning() || !c.keepsUp:
		return catalog.CopyBehind
	case l.isFinal(epoch) && c.next == l.end:
		return catalog.CopyFinished
	case l.checkCommits(epoch) != nil: // a seal could not become final
		return catalog.CopyBehind
	}
	return catalog.CopyCaughtUp
}

// report returns the progress. The caller must hold replicaLog.mu.
func (c *bucketCopy) report() syscmd.CopyReport {
	l := c.log
	copied := max(c.next, min(catalog.LogOffset(c.sentRows), l.start))
	r := syscmd.CopyReport{
		Bucket: l.latest.Bucket, LeaderEpoch: c.source.LeaderEpoch, Successor: c.successor, Seal: l.latest.Seal,
		Stage: c.stage(), Copied: min(copied, l.end), End: l.end,
	}
	if c.failure != nil {
		text := fmt.Sprintf("tablet server %d, bucket %d: %s", c.resharder.cfg.ID, c.source.Bucket.Bucket, c.failure)
		r.Failure = strings.ToValidUTF8(text[:min(len(text), syscmd.MaxCopyFailureBytes)], "")
	}
	return r
}

// update changes the progress, and queues its report.
func (c *bucketCopy) update(change func()) {
	l := c.log
	l.mu.Lock()
	defer l.mu.Unlock()

	change()
	c.resharder.pending.add(l.id)
	c.queueNewStage()
}

// queueNewStage reports a new stage at once, because the switch waits for it. The caller must hold replicaLog.mu.
func (c *bucketCopy) queueNewStage() {
	if stage := c.stage(); stage != c.queuedStage {
		c.queuedStage = stage
		c.resharder.pending.addUrgent(c.log.id)
	}
}

// run copies until it is stopped or fails.
func (c *bucketCopy) run(ctx context.Context) {
	err := c.copyRows(ctx)
	if ctx.Err() != nil {
		return
	}
	c.resharder.cfg.Logger.Warn("copying rows for a reshard failed", "bucket", c.log.id.String(), "error", err)
	c.update(func() { c.stop(err) })
}

// copyRows always returns an error, because only the feed knows when the reshard has ended.
func (c *bucketCopy) copyRows(ctx context.Context) (err error) {
	// The application cannot recover on this goroutine, and the same row would crash each next leader too.
	defer func() {
		if cause := recover(); cause != nil {
			c.resharder.cfg.Logger.Error("copying rows for a reshard panicked", "stack", string(debug.Stack()))
			err = fmt.Errorf("panic: %v", cause)
		}
	}()

	if err := c.copyExistingRows(ctx); err != nil {
		return err
	}

	for {
		if err := c.awaitRecords(ctx); err != nil {
			return err
		}
		if err := c.copyBatch(ctx); err != nil {
			return err
		}
	}
}

// copyExistingRows copies the rows that the bucket has at the start. Only later rows can be urgent, so this part waits
// for its turn.
func (c *bucketCopy) copyExistingRows(ctx context.Context) error {
	l := c.log
	if c.resharder.copier() == nil {
		return errors.New("its store cannot copy rows")
	}

	if err := c.resharder.slots.Acquire(ctx, 1); err != nil {
		return err
	}
	defer c.resharder.slots.Release(1)

	if err := c.retry(ctx, c.readSuccessor); err != nil {
		return err
	}

	// A Trim that started before the copy has finished by the time that the log can be read.
	var start, committed catalog.LogOffset
	err := c.withLog(ctx, func() error {
		start = l.start
		committed = l.highWatermark()
		return nil
	})
	if err != nil {
		return err
	}

	if start > 0 {
		if err := c.copyState(ctx, start); err != nil {
			return fmt.Errorf("copy the state: %w", err)
		}
	}

	for {
		if err := c.copyBatch(ctx); err != nil {
			return err
		}
		if l.holds(func() bool { return c.next >= committed }) {
			return nil
		}
	}
}

// readSuccessor reads the keys of the table, and the leaders of the successor.
func (c *bucketCopy) readSuccessor(ctx context.Context) error {
	req := &pb.GetSuccessorRequest{TableId: uint64(c.successor.Table)}
	if c.successor.Partition.Set {
		req.PartitionId = new(uint64(c.successor.Partition.V))
	}
	res, err := pb.NewPlacementClient(c.resharder.client).GetSuccessor(ctx, req)
	if err != nil {
		return err
	}

	table, err := wire.TableFromProto(res.GetTable())
	if err != nil {
		return err
	}
	var partitions []*catalog.Partition
	if res.GetPartition() != nil {
		partitions = append(partitions, wire.PartitionFromProto(res.GetPartition()))
	}
	var servers []*catalog.Server
	for _, message := range res.GetServers() {
		server, err := wire.ServerFromProto(message)
		if err != nil {
			return err
		}
		servers = append(servers, server)
	}

	c.layout, err = routing.NewLayout(catalog.Incarnation{}, 0, table, partitions, servers)
	if err != nil {
		return invalidArgument("%s", err)
	}
	c.target = c.layout.Known()[0]
	c.batches = map[int32][][]byte{}
	c.sequences = map[int32]uint64{}
	return nil
}

// withLog calls f with read access, once the server knows which records are committed. It outlasts a late renewal of
// the lease.
func (c *bucketCopy) withLog(ctx context.Context, f func() error) error {
	l := c.log
	epoch := c.source.LeaderEpoch
	for {
		if err := l.await(ctx, func() bool { return l.leads(epoch) && l.committed >= l.leader.start }); err != nil {
			return err
		}

		wasCalled := false
		err := l.withLog(ctx, scanAccess, func() error { return l.checkLeads(epoch) }, func() error {
			wasCalled = true
			return f()
		})
		if wasCalled || ctx.Err() != nil {
			return err
		}
	}
}

// copyState copies the rows that replace the records before the start of the log.
func (c *bucketCopy) copyState(ctx context.Context, start catalog.LogOffset) error {
	l := c.log
	var emitErr error // a row is lost if the application ignores it
	emit := func(row []byte) error {
		if emitErr == nil {
			emitErr = c.add(ctx, bytes.Clone(row))
		}
		return emitErr
	}

	next, err := c.resharder.copier().ReadState(ctx, c.source, emit)
	if err := cmp.Or(emitErr, err); err != nil {
		return err
	}
	if err := c.flush(ctx); err != nil {
		return err
	}

	if next == FirstOffset {
		next = start
	}
	if committed := l.highWatermark(); next < start || next > committed {
		return fmt.Errorf("ReadState returned offset %d, want %d to %d", next, start, committed)
	}
	c.update(func() { c.next = next })
	return nil
}

// awaitRecords waits until there are committed records to copy. Meanwhile, the stage can change with the seal, the ISR
// and the appends in flight.
func (c *bucketCopy) awaitRecords(ctx context.Context) error {
	l := c.log
	return l.await(ctx, func() bool {
		c.queueNewStage()
		return c.next < l.committed
	})
}

// copyBatch copies some of the committed records that follow c.next, if there are any.
func (c *bucketCopy) copyBatch(ctx context.Context) error {
	l := c.log
	start := time.Now()
	var rows [][]byte
	var next, committed catalog.LogOffset
	read := func(log Log, from, end catalog.LogOffset) (err error) {
		rows, next, err = c.resharder.copier().ReadRows(log, from, end, c.resharder.cfg.MaxCopyBytes)
		if err == nil && (next <= from || next > end) {
			return fmt.Errorf("ReadRows returned offset %d, want %d to %d", next, from+1, end)
		}
		return err
	}

	err := c.withLog(ctx, func() error {
		next = c.next // only this goroutine changes it
		committed = l.highWatermark()
		return l.scan(catalog.AtOffset(next), committed, read)
	})
	if err != nil {
		return fmt.Errorf("read the log: %w", err)
	}

	for _, row := range rows {
		if err := c.add(ctx, row); err != nil {
			return err
		}
	}
	if err := c.flush(ctx); err != nil {
		return err
	}

	c.update(func() {
		c.next = next
		c.recordPace(next == committed && time.Since(start) <= maxBatchTime)
	})
	return nil
}

// add puts a row into the batch of its new bucket. It first sends the batches if they are full.
func (c *bucketCopy) add(ctx context.Context, row []byte) error {
	bucket, err := c.bucketOf(row)
	if err != nil {
		return err
	}

	size := copyRowBytes + len(row)
	if c.batchBytes+size > c.resharder.cfg.MaxCopyBytes {
		if err := c.flush(ctx); err != nil {
			return err
		}
	}

	c.batches[bucket] = append(c.batches[bucket], row)
	c.batchBytes += size
	c.rows++
	return nil
}

// bucketOf returns a row's bucket in the successor.
func (c *bucketCopy) bucketOf(row []byte) (int32, error) {
	encoder := c.layout.Keys().BucketKey()
	if encoder == nil { // any bucket will do
		return int32((c.rows + int64(c.source.Bucket.Bucket)) % int64(c.target.Count)), nil
	}

	columns, err := c.resharder.copier().Columns(c.source, row)
	if err != nil {
		return 0, fmt.Errorf("decode a row: %w", err)
	}

	var before, after int32
	before, c.key, err = encoder.Bucket(c.key[:0], columns, c.source.Count)
	if err != nil {
		return 0, fmt.Errorf("route the result of Resharder.Columns: %w", err)
	}
	if before != c.source.Bucket.Bucket {
		return 0, fmt.Errorf(
			"a row belongs to bucket %d of %d; Resharder.Columns must return the values that clients route by",
			before,
			c.source.Count,
		)
	}

	after, c.key, err = encoder.Bucket(c.key[:0], columns, c.target.Count)
	return after, err
}

// flush sends all batches, and waits until they are committed. The next rows of a key can therefore not overtake them.
func (c *bucketCopy) flush(ctx context.Context) error {
	if len(c.batches) == 0 {
		return nil
	}

	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxConcurrentSteps)
	for bucket, rows := range c.batches {
		c.sequences[bucket]++
		id := routing.TableBucket{Table: c.successor.Table, Partition: c.target.ID, Bucket: bucket}
		batch := CopyBatch{
			Target: routing.Request{Bucket: id, Count: c.target.Count}, Source: c.source.Bucket.Bucket,
			Sequence: c.sequences[bucket], Rows: rows,
		}
		group.Go(func() error { return c.send(ctx, batch) })
	}
	if err := group.Wait(); err != nil {
		return err
	}

	clear(c.batches)
	c.batchBytes = 0
	c.update(func() { c.sentRows = c.rows })
	return nil
}

func (c *bucketCopy) send(ctx context.Context, batch CopyBatch) error {
	leader, ok := c.target.Leader(batch.Target.Bucket.Bucket)
	if !ok {
		return fmt.Errorf("%s has no leader", batch.Target.Bucket)
	}

	return c.retry(ctx, func(ctx context.Context) error {
		if err := c.resharder.copier().SendCopy(ctx, leader.Addr(), batch); err != nil {
			return fmt.Errorf("send rows to tablet server %d: %w", leader.Server, err)
		}
		return nil
	})
}

// retry repeats a call until it succeeds or is rejected for good. The time limit follows from the last call, and
// doubles whenever it expires, so that any link makes progress and few bytes are sent twice.
func (c *bucketCopy) retry(ctx context.Context, call func(context.Context) error) error {
	cfg := &c.resharder.cfg
	limit := max(cfg.MaxLag, 2*time.Duration(c.callTime.Load()))
	for failures := 0; ; failures++ {
		start := time.Now()
		attempt, cancel := context.WithTimeout(ctx, limit)
		err := call(attempt)
		cancel()

		elapsed := time.Since(start)
		if err == nil {
			c.callTime.Store(int64(elapsed))
			return nil
		}

		isPermanent := errors.Is(err, catalog.ErrInvalidArgument) || errors.Is(err, catalog.ErrTooLarge)
		if isPermanent || ctx.Err() != nil {
			return err
		}
		limit = max(limit, 2*elapsed)

		c.update(func() { c.keepsUp = false })
		cfg.Logger.Warn("copying rows for a reshard failed, retrying", "bucket", c.log.id.String(), "error", err)
		if err := platform.Sleep(ctx, backoff(failures)); err != nil {
			return err
		}
	}
}
