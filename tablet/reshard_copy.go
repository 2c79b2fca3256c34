package tablet

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"strings"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/syscmd"
)

const (
	// maxBatchTime is the longest batch of a copy that keeps up. A switch takes two batches and a report, and the cluster
	// lifts a seal after at most 16 s.
	maxBatchTime = 5 * time.Second
	// stateTurn is how long a state with a cursor keeps its slot, while other buckets may be waiting for one.
	stateTurn = 5 * time.Second
)

var (
	errTurnEnded        = errors.New("the copy of another bucket has its turn")
	errPositionRejected = errors.New("the cluster has rejected the position of the copy")
)

// bucketCopy copies the rows of one source bucket to one successor, in one leader epoch. It starts at the position that
// the cluster has recorded, and the successor skips the rows that it got after that.
type bucketCopy struct {
	resharder *resharder
	replica   *replica
	source    Replica
	successor catalog.ObjectRef
	cancel    context.CancelFunc

	// mu protects progress, and is acquired before replica.mu. Only the goroutine of run changes the position, so it reads
	// that without the lock.
	mu       sync.Mutex
	progress copyProgress
	// gotResult has a capacity of one, and is signaled when the cluster has responded to a report.
	gotResult chan struct{}

	// Only the goroutine of run uses this group.
	sender   *copySender // nil until the recorded position has been read
	slot     *copySlot   // the latest one, or nil
	failures int         // since the last progress
	hasPage  bool        // whether this replica's state has shown that it reflects the records before position.next
}

func newBucketCopy(
	rs *resharder, r *replica, source Replica, successor catalog.ObjectRef, cancel context.CancelFunc,
) *bucketCopy {
	return &bucketCopy{
		resharder: rs, replica: r, source: source, successor: successor, cancel: cancel,
		progress: copyProgress{unreportedEnds: map[int32]catalog.LogOffset{}}, gotResult: make(chan struct{}, 1),
	}
}

// isFor reports whether the copy belongs to the successor and the leader epoch of an activation.
func (c *bucketCopy) isFor(a *feed.Activation) bool {
	return a.Successor == catalog.Some(c.successor) && a.State.LeaderEpoch == c.source.LeaderEpoch
}

// reportObstacle makes the cluster show why the copy waits. It keeps that wait from holding up other reshards. It is safe
// for concurrent use within a step.
func (c *bucketCopy) reportObstacle(err error) {
	if c.slot != nil {
		c.slot.stepAside()
	}

	cfg := &c.resharder.cfg
	text := fmt.Sprintf("the copy of bucket %d on tablet server %d waits: %s", c.source.Bucket.Bucket, cfg.ID, err)
	text = strings.ToValidUTF8(text[:min(len(text), syscmd.MaxObstacleBytes)], "")

	isNew := false
	c.update(func() {
		isNew = c.progress.obstacle != text
		c.progress.obstacle = text
		c.progress.keepsUp = false
	})
	if isNew {
		cfg.Logger.Warn("copying rows for a reshard failed, retrying", "bucket", c.replica.id.String(), "error", err)
	}
}

// run copies until ctx is done, because only the feed knows when the reshard has ended.
func (c *bucketCopy) run(ctx context.Context) {
	for ctx.Err() == nil {
		if err := c.step(ctx); err != nil && ctx.Err() == nil {
			c.waitAfter(ctx, err)
		}
	}
}

// waitAfter reports an obstacle, and waits until the next attempt is due or ctx is done.
func (c *bucketCopy) waitAfter(ctx context.Context, obstacle error) {
	c.reportObstacle(obstacle)
	_ = platform.Sleep(ctx, backoff(c.failures)) // the next attempt reports a cancellation
	c.failures++
}

// step does the next piece of work that the position calls for.
func (c *bucketCopy) step(ctx context.Context) (err error) {
	// The application cannot recover on this goroutine, and the same row would crash each next leader too.
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("panic: %v", cause)
			if c.failures == 0 {
				c.resharder.cfg.Logger.Error("copying rows for a reshard panicked", "stack", string(debug.Stack()))
			}
		}
	}()

	if c.sender == nil {
		return c.resume(ctx)
	}

	switch c.progress.position.part {
	case catalog.CopyStateOnce:
		return c.requestRestart(ctx, catalog.RestartStateInterrupted)
	case catalog.CopyLog:
		return c.copyLog(ctx)
	default:
		return c.copyState(ctx)
	}
}

// resume continues at the position that the cluster has recorded.
func (c *bucketCopy) resume(ctx context.Context) error {
	if c.resharder.copier() == nil {
		return errors.New("its store cannot copy rows")
	}

	view, err := c.resharder.views.after(ctx, c.successor, time.Now())
	if err != nil {
		return err
	}

	if view.samplesOnly {
		return c.reportSamples(ctx, view)
	}

	recorded := view.copies[c.source.Bucket.Bucket]
	c.sender = &copySender{copy: c, view: view}
	c.update(func() {
		c.progress.recordedPart = recorded.Part
		c.progress.position = copyPosition{
			part: recorded.Part, next: recorded.Copied, cursor: recorded.Cursor, stateRows: recorded.StateRows,
		}
	})
	return nil
}

// enterPart records the start of a part in the cluster, so that every later leader knows which rows may have been sent.
func (c *bucketCopy) enterPart(ctx context.Context, part catalog.CopyPart, next catalog.LogOffset) error {
	c.advance(func() {
		c.progress.position = copyPosition{part: part, next: next, stateRows: c.progress.position.stateRows}
		c.progress.wasRejected = false
		c.resharder.pending.addUrgent(c.replica.id)
	})

	isRecorded, err := c.awaitRecorded(ctx, part)
	if err != nil || isRecorded {
		return err
	}

	c.sender = nil
	c.hasPage = false
	c.update(func() { c.progress.position = copyPosition{} })
	return errPositionRejected
}

// requestRestart reports that the successor's rows are of no use, until the feed ends the copy.
func (c *bucketCopy) requestRestart(ctx context.Context, cause catalog.RestartCause) error {
	c.update(func() {
		c.progress.restart = cause
		c.resharder.pending.addUrgent(c.replica.id)
	})
	return platform.Sleep(ctx, viewLifetime)
}

// withLog calls f with read access, once the server knows which records are committed. It outlasts a late renewal of
// the lease.
func (c *bucketCopy) withLog(ctx context.Context, f func() error) error {
	r := c.replica
	epoch := c.source.LeaderEpoch
	for {
		if err := r.await(ctx, func() bool { return r.knowsCommits(epoch) }); err != nil {
			return err
		}

		wasCalled := false
		err := r.withLog(ctx, scanAccess, func() error { return r.checkLeads(epoch) }, func() error {
			wasCalled = true
			return f()
		})
		if wasCalled || ctx.Err() != nil {
			return err
		}
	}
}

// logStart returns the start of the log. A Trim that started before the copy has finished by then.
func (c *bucketCopy) logStart(ctx context.Context) (start catalog.LogOffset, err error) {
	err = c.withLog(ctx, func() error {
		start = c.replica.log.start
		return nil
	})
	return start, err
}

func (c *bucketCopy) acquireSlot(ctx context.Context) (err error) {
	c.slot, err = c.resharder.slots.acquire(ctx, c.successor)
	return err
}

// copyState copies rows that replace the records before the start of the log, for one turn.
func (c *bucketCopy) copyState(ctx context.Context) error {
	start, err := c.logStart(ctx)
	if err != nil {
		return err
	}

	hasStarted := c.progress.position.part != catalog.CopyNothing
	switch {
	case !hasStarted && start == 0:
		return c.enterPart(ctx, catalog.CopyLog, 0)
	case hasStarted && start > c.progress.position.next:
		return c.requestRestart(ctx, catalog.RestartLogTrimmed)
	}

	err = c.readStatePages(ctx, start)
	if errors.Is(err, errTurnEnded) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("copy the state: %w", err)
	}

	// Without a page, the state is only known to reflect the trimmed records.
	if !c.hasPage {
		return c.enterPart(ctx, catalog.CopyLog, start)
	}
	return c.enterPart(ctx, catalog.CopyLog, c.progress.position.next)
}

func (c *bucketCopy) readStatePages(ctx context.Context, logStart catalog.LogOffset) error {
	rs := c.resharder
	if err := c.acquireSlot(ctx); err != nil {
		return err
	}
	defer c.slot.release()

	c.sender.pass = int64(c.source.LeaderEpoch)<<32 | int64(rs.statePasses.Add(1))
	turnEnd := time.Now().Add(stateTurn)

	cursor := c.progress.position.cursor

	var emitErr error // a row is lost if the application ignores it
	emit := func(page StatePage) error {
		if emitErr == nil {
			emitErr = c.copyPage(ctx, page, logStart)
		}

		// A cursor can stay the same for several pages, and a turn must get past them.
		hasNewCursor := !bytes.Equal(c.progress.position.cursor, cursor)
		if emitErr == nil && hasNewCursor && time.Now().After(turnEnd) {
			emitErr = errTurnEnded
		}
		return emitErr
	}

	err := rs.copier().ReadState(ctx, c.source, bytes.Clone(cursor), emit)
	return cmp.Or(emitErr, err)
}

func (c *bucketCopy) copyPage(ctx context.Context, page StatePage, logStart catalog.LogOffset) error {
	if n := len(page.Cursor); n > MaxCursorBytes {
		return fmt.Errorf("a page has a cursor of %d bytes, limit %d", n, MaxCursorBytes)
	}
	if err := c.checkPageOffset(page.Offset, logStart); err != nil {
		return err
	}
	c.hasPage = true

	if c.progress.position.part == catalog.CopyNothing {
		part := catalog.CopyStateOnce
		if len(page.Cursor) > 0 {
			part = catalog.CopyState
		}
		if err := c.enterPart(ctx, part, page.Offset); err != nil {
			return err
		}
	}

	for {
		err := c.sendPage(ctx, page)
		if err == nil {
			break
		}

		canReadAgain := c.progress.position.part == catalog.CopyState
		if canReadAgain || ctx.Err() != nil {
			return err
		}
		c.waitAfter(ctx, fmt.Errorf("copy the state: %w", err))
	}

	c.advance(func() {
		c.progress.position.stateRows += int64(len(page.Rows))
		c.progress.pageRows = 0
		if c.progress.position.part == catalog.CopyState && len(page.Cursor) > 0 {
			c.progress.position.cursor = bytes.Clone(page.Cursor)
		}
	})
	return nil
}

// sendPage reports its progress, because the rate can spread one page over minutes.
func (c *bucketCopy) sendPage(ctx context.Context, page StatePage) error {
	c.sender.reset()
	for i, row := range page.Rows {
		if err := c.sender.add(ctx, row, c.progress.position.stateRows+int64(i)); err != nil {
			return err
		}
		if sent := int64(i + 1 - c.sender.rows); sent > c.progress.pageRows {
			c.advance(func() { c.progress.pageRows = sent })
		}
	}
	return c.sender.flush(ctx)
}

// checkPageOffset returns an error unless the log that is copied afterward completes a page of the state.
func (c *bucketCopy) checkPageOffset(offset, logStart catalog.LogOffset) error {
	lowest := logStart
	highest := c.replica.highWatermark()
	switch c.progress.position.part {
	case catalog.CopyState:
		lowest = c.progress.position.next
	case catalog.CopyStateOnce:
		lowest = c.progress.position.next
		highest = c.progress.position.next
	default:
	}

	if offset < lowest || offset > highest {
		return fmt.Errorf("a page has offset %d, want %d to %d", offset, lowest, highest)
	}
	return nil
}

// copyLog copies one batch of committed records. Only a copy that keeps up can be urgent, so any other waits for its turn.
func (c *bucketCopy) copyLog(ctx context.Context) error {
	isUrgent, err := c.awaitBatch(ctx)
	if err != nil {
		return err
	}

	start, err := c.logStart(ctx)
	if err != nil {
		return err
	}
	if start > c.progress.position.next {
		return c.requestRestart(ctx, catalog.RestartLogTrimmed)
	}

	if !isUrgent {
		if err := c.acquireSlot(ctx); err != nil {
			return err
		}
		defer c.slot.release()
	}
	return c.copyBatch(ctx)
}

// copyBatch copies some of the committed records that follow the position, if there are any.
func (c *bucketCopy) copyBatch(ctx context.Context) error {
	r := c.replica
	startTime := time.Now()
	from := c.progress.position.next

	var records []CopyRecord
	var committed catalog.LogOffset
	err := c.withLog(ctx, func() (err error) {
		committed = r.highWatermark()
		if err := r.log.checkPosition(catalog.AtOffset(from), committed); err != nil || from == committed {
			return err
		}
		records, err = r.log.readRecords(from, committed, c.sender.maxBytes())
		return err
	})
	if err != nil {
		return fmt.Errorf("read the log: %w", err)
	}

	c.sender.reset()
	c.sender.pass = logPass
	for i, r := range records {
		if len(r.Row) == 0 {
			continue
		}
		if err := c.sender.add(ctx, r.Row, int64(from)+int64(i)); err != nil {
			return err
		}
	}
	if err := c.sender.flush(ctx); err != nil {
		return err
	}

	c.advance(func() {
		c.progress.position.next = from + catalog.LogOffset(len(records))
		isFastEnough := c.progress.position.next == committed && time.Since(startTime) <= maxBatchTime
		c.progress.recordPace(isFastEnough, r.highWatermark())
	})
	return nil
}
