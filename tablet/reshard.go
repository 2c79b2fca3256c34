package tablet

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/routing"
)

// Resharder describes an application's rows, so that its tables can be resharded; see catalog.Reshard. The rows of a
// source bucket's log are appended unchanged to the logs of the successor, once and in their order. That includes rows
// that delete a key. Its methods are called concurrently, and Columns also by [Server.CheckRows]. After an error or a panic, the copy
// reports the cause, and tries again from its position.
type Resharder interface {
	// Columns returns one value per column for a row of the given bucket, as client.Router.Do takes them. Only the
	// columns of the bucket key are used. If they do not lead to that bucket, the copy waits. If the source has a single
	// bucket, all values lead to it, so an operator must confirm samples of them; see catalog.ReshardTable.KeysConfirmed.
	//
	// Return [ErrNoRow] for a record that must not be copied, such as a heartbeat.
	Columns(source Replica, row []byte) ([]routing.Value, error)

	// ReadState replaces the records that were trimmed from a bucket's log, and is not called if there are none. It passes
	// pages to emit whose rows recreate the derived state. If the application derives no state, it emits nothing, and the
	// copy starts with the first record that is left. A state that is empty needs one page without rows, for its Offset.
	//
	// The cursor is nil at first. Otherwise, it is a [StatePage.Cursor] of any replica of the bucket, and ReadState must
	// emit at least all rows that follow that page. The bucket is being written meanwhile.
	//
	// The emit function waits for the network, so do not hold a lock that writes need. It must not be called
	// concurrently. Return its error, which may only mean that another bucket has its turn.
	ReadState(ctx context.Context, source Replica, cursor []byte, emit func(StatePage) error) error
}

// ErrNoRow is returned by Resharder.Columns for a record that a reshard must skip.
var ErrNoRow = errors.New("tablet: the record is not a row")

// MaxCursorBytes limits StatePage.Cursor. A prefix of a longer key will do.
const MaxCursorBytes = syscmd.MaxCursorBytes

// StatePage is a part of a bucket's derived state; see Resharder.ReadState.
type StatePage struct {
	// Offset is that of the first record that the state does not reflect. After the state, the log is copied from the
	// Offset of the first page. Another replica can only continue the copy if it still has that record, so bring the
	// state up to date first.
	Offset catalog.LogOffset
	// Rows may be empty. The Server keeps them.
	Rows [][]byte
	// Cursor lets the copy continue after this page, also on another replica. Set it if copying a row twice is harmless,
	// and so is applying a record that the state reflects already, as for puts and deletes. Later pages may then have a
	// higher Offset.
	//
	// If the first page has no Cursor, all pages must be of one moment. If the copy of such a state is interrupted, the
	// whole reshard starts again.
	Cursor []byte
}

// Copier is implemented by a [LogStore] whose tables can be resharded. With package replog, implement only [Resharder].
//
// Unstable: like the methods for replication, this type may change.
type Copier interface {
	Resharder

	// ReadRecords returns consecutive records from the start of the range [from, end), which is not empty. It returns at
	// least one, and should stop near maxBytes. The caller keeps them. The rules of [Log] for callbacks apply.
	ReadRecords(log Log, from, end catalog.LogOffset, maxBytes int) ([]CopyRecord, error)

	// SendCopy passes a batch to [Server.AppendCopy] on the server at addr, which may be this one, and returns that
	// call's results. It must return when ctx is done. The Server retries.
	SendCopy(ctx context.Context, addr string, batch CopyBatch) (end catalog.LogOffset, err error)
}

// CopyRecord is a record of a log as a reshard sees it. At most one field is set, and none in a marker.
//
// Unstable: like the methods for replication, this type may change.
type CopyRecord struct {
	Row []byte
	// Note says where the copied rows that follow it come from. Store and replicate it like a row, and hide it from
	// readers like a marker.
	Note []byte
}

// CopyBatch has rows of one source bucket for one bucket of its successor. Send all of its fields.
//
// Unstable: like the methods for replication, this type may change.
type CopyBatch struct {
	Target routing.Request
	// Source is the ID of the source bucket.
	Source int32
	// Pass and Indexes order the rows of that bucket. Indexes has one increasing number for each row.
	Pass    int64
	Indexes []int64
	Rows    [][]byte
}

// resharder copies the source buckets that the server leads to their successors, and reports the progress.
type resharder struct {
	*core
	// pending has the buckets whose progress must be reported.
	pending *bucketSet
	slots   *copySlots
	views   *successorViews
	pacer   *pacer
	// statePasses counts the calls of ReadState, and so makes each CopyBatch.Pass higher than the last.
	statePasses atomic.Uint32
}

func newResharder(c *core, pending *bucketSet) *resharder {
	return &resharder{
		core: c, pending: pending, slots: newCopySlots(), views: newSuccessorViews(c), pacer: newPacer(),
	}
}

// copier returns the server's Copier, or nil.
func (c *core) copier() Copier {
	copier, _ := c.cfg.Logs.(Copier)
	return copier
}

// reconcileCopy starts or stops the copy of a source bucket. The caller must hold bucketTable.mu.
func (rs *resharder) reconcileCopy(b *bucket) {
	a := &b.latest
	mustCopy := b.assigned && a.Successor.Set && a.State.Leader == rs.cfg.ID

	isCurrent := mustCopy && b.outgoing != nil && b.outgoing.replica == b.replica && b.outgoing.isFor(a)
	if b.outgoing != nil && !isCurrent {
		b.outgoing.cancel()
		b.outgoing = nil
	}
	if !mustCopy || isCurrent {
		return
	}

	ctx, cancel := context.WithCancel(rs.ctx)
	next := newBucketCopy(rs, b.replica, b.describe(), a.Successor.V, cancel)
	b.outgoing = next
	rs.wg.Go(func() { next.run(ctx) })
}

// copyTrimLimit says how far the log of a source may be trimmed.
type copyTrimLimit struct {
	successor catalog.Opt[catalog.ObjectRef]
	offset    catalog.LogOffset
}

// trimLimitOf returns the recorded position of a bucket's copy, from which any replica may have to continue.
func (rs *resharder) trimLimitOf(ctx context.Context, r *replica) copyTrimLimit {
	limit := copyTrimLimit{successor: r.snapshot().latest.Successor}
	if !limit.successor.Set {
		return limit
	}

	// Without a response, nothing is trimmed, and a later call tries again.
	ctx, cancel := context.WithTimeout(ctx, viewLifetime)
	defer cancel()
	if view, err := rs.views.recent(ctx, limit.successor.V); err == nil {
		limit.offset = view.copies[r.id.Bucket].Copied
	}
	return limit
}

// firstNeeded returns the offset of the first record that a reshard needs. The caller must have read access.
func (limit copyTrimLimit) firstNeeded(state *replicaState, log *localLog) (catalog.LogOffset, error) {
	switch {
	case state.latest.Pending:
		return noteReader{log}.firstNeededNote(state.committed)
	case !state.latest.Successor.Set:
		return state.committed, nil
	case state.latest.Successor == limit.successor:
		return limit.offset, nil
	}
	return 0, nil // the reshard has just started
}

// queuedReport is the progress of a copy on its way to the cluster.
type queuedReport struct {
	copy   *bucketCopy
	report syscmd.CopyReport
	// ends has the ends of the successor's buckets that the cluster may not know.
	ends map[int32]catalog.LogOffset
}

// reportCopies reports the progress of the source buckets that this server leads.
func (rs *resharder) reportCopies(ctx context.Context, reg *registration, r round) error {
	var queue []queuedReport
	for _, m := range r.buckets {
		if m.outgoing == nil {
			continue
		}
		if queued, ok := m.outgoing.report(); ok {
			queue = append(queue, queued)
		}
	}

	// A command rewrites each partition that it touches.
	slices.SortFunc(queue, func(a, b queuedReport) int { return a.report.Bucket.Compare(b.report.Bucket) })
	for batch := range slices.Chunk(queue, catalog.MaxBucketChanges) {
		codes, err := rs.sendReports(ctx, reg, batch)
		if err != nil {
			return fmt.Errorf("report the progress of a reshard: %w", err)
		}
		for i, code := range codes {
			batch[i].copy.observeResult(&batch[i], code)
		}
	}
	return nil
}

// sendReports returns the result of each report. The ends go first, because they must cover each recorded position.
func (rs *resharder) sendReports(ctx context.Context, reg *registration, batch []queuedReport) ([]catalog.Code, error) {
	cmd := syscmd.ReportCopies{Server: reg.lease.ID, Incarnation: reg.lease.Incarnation}
	ends := mergeEnds(batch)
	for len(ends) > syscmd.MaxSuccessorEnds {
		cmd.Ends = ends[:syscmd.MaxSuccessorEnds]
		r, err := rs.client.Do(ctx, cmd)
		if err != nil {
			return nil, err
		}
		if !r.More {
			ends = ends[syscmd.MaxSuccessorEnds:]
		}
	}

	cmd.Ends = ends
	for i := range batch {
		cmd.Buckets = append(cmd.Buckets, batch[i].report)
	}
	r, err := rs.client.Do(ctx, cmd)
	return r.Buckets, err
}

func mergeEnds(batch []queuedReport) (ends []syscmd.SuccessorEnd) {
	highest := map[catalog.BucketRef]catalog.LogOffset{}
	for i := range batch {
		for bucket, end := range batch[i].ends {
			ref := batch[i].report.Successor.Bucket(catalog.BucketID(bucket))
			highest[ref] = max(highest[ref], end)
		}
	}

	for _, ref := range slices.SortedFunc(maps.Keys(highest), catalog.BucketRef.Compare) {
		ends = append(ends, syscmd.SuccessorEnd{Bucket: ref, End: highest[ref]})
	}
	return ends
}
