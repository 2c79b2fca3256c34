package tablet

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sync/semaphore"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/routing"
)

// Resharder describes an application's rows, so that its tables can be resharded; see catalog.Reshard. The rows of a
// source bucket are appended unchanged to the logs of the successor, once and in their order. That includes rows that
// delete a key. Its methods are called concurrently for different buckets. After an error or a panic, the reshard
// starts again.
type Resharder interface {
	// Columns returns one value per column for a row of the given bucket, as client.Router.Do takes them. Only the
	// columns of the bucket key are used. If they do not lead to that bucket, the copy fails. If the source has a single
	// bucket, all values lead to it, so wrong values are not detected, and clients no longer find those rows.
	Columns(source Replica, row []byte) ([]routing.Value, error)

	// ReadState replaces the records that were trimmed from a bucket's log, and is not called if there are none. It passes
	// rows to emit that recreate the derived state, and returns the offset of the first record that the state does not
	// reflect. The log is copied from there on. If there is no derived state, it returns [FirstOffset].
	//
	// The bucket is being written meanwhile, but is not trimmed. If applying a record again is harmless, as for puts and
	// deletes, the state may advance during the call. Return the offset from before the first read in that case.
	//
	// The emit function copies the row, and waits for the network, so do not hold a lock that writes need. It must
	// not be called concurrently. Return its error.
	ReadState(ctx context.Context, source Replica, emit func(row []byte) error) (next catalog.LogOffset, err error)
}

// Copier is implemented by a [LogStore] whose tables can be resharded. With package replog, implement only [Resharder].
//
// Unstable: like the methods for replication, this type may change.
type Copier interface {
	Resharder

	// ReadRows returns the rows of consecutive records in the range [from, end), which is not empty, and the offset at which
	// to continue. It reads at least one record, skips markers, and should stop near maxBytes. The caller keeps the
	// rows. The rules of [Log] for callbacks apply.
	ReadRows(log Log, from, end catalog.LogOffset, maxBytes int) (rows [][]byte, next catalog.LogOffset, err error)

	// SendCopy passes a batch to [Server.AppendCopy] on the server at addr, which may be this one, and returns that
	// call's error with its catalog.Code; see routing.ParseError. It must return when ctx is done. The Server retries.
	SendCopy(ctx context.Context, addr string, batch CopyBatch) error
}

// CopyBatch has rows of one source bucket for one bucket of its successor. Send all of its fields.
//
// Unstable: like the methods for replication, this type may change.
type CopyBatch struct {
	Target routing.Request
	// Source is the ID of the source bucket. Sequence numbers its batches for this target, starting at 1.
	Source   int32
	Sequence uint64
	Rows     [][]byte
}

// resharder copies the source buckets that the server leads to their successors, and reports the progress.
type resharder struct {
	*core
	// pending has the buckets whose progress must be reported.
	pending *bucketSet
	// slots limits the buckets that copy their existing rows at a time, and so the memory of their batches.
	slots *semaphore.Weighted
}

func newResharder(c *core) *resharder {
	return &resharder{core: c, pending: newBucketSet(), slots: semaphore.NewWeighted(maxConcurrentResets)}
}

// copier returns the server's Copier, or nil.
func (rs *resharder) copier() Copier {
	copier, _ := rs.cfg.Logs.(Copier)
	return copier
}

// errRepeatedCopy rejects a batch that the log has already.
var errRepeatedCopy = errors.New("the batch was appended before")

// AppendCopy serves [Copier.SendCopy]. It is like [Server.Append], and write must add all rows of the batch in their order. A
// batch that is repeated or arrives late has no effect, so any error can be retried.
//
// The caller can add rows to a successor, so the transport must admit only the cluster's tablet servers.
//
// Unstable: like the methods for replication, this method may change.
func (s *Server) AppendCopy(ctx context.Context, batch CopyBatch, write func(Log, catalog.LeaderEpoch) error) error {
	l, epoch, err := s.findLeaderLog(batch.Target, s.checkSuccessor)
	if err != nil {
		return err
	}

	// The leaderState has the sequence numbers, because a successor is never committed after a change of its leader.
	var current *leaderState
	writeOnce := func(log Log, epoch catalog.LeaderEpoch) error {
		current = l.currentLeaderState()
		last := current.copied[batch.Source]
		switch {
		case batch.Sequence <= last:
			return errRepeatedCopy
		case batch.Sequence > last+1:
			return invalidArgument("%s has batch %d of source bucket %d, and received %d",
				l.id, last, batch.Source, batch.Sequence)
		}
		return write(log, epoch)
	}
	accepted := func() {
		if current.copied == nil {
			current.copied = map[int32]uint64{}
		}
		current.copied[batch.Source] = batch.Sequence
	}

	_, err = l.appendAndCommit(ctx, epoch, writeOnce, accepted)
	if errors.Is(err, errRepeatedCopy) { // a rejection is only returned once the earlier records are committed
		return nil
	}
	return err
}

func (l *replicaLog) currentLeaderState() *leaderState {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.leader
}

// checkSuccessor is the check of a CopyBatch.
func (s *Server) checkSuccessor(req routing.Request) (catalog.LeaderEpoch, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()

	epoch, err := s.checkLeader(req)
	if err != nil {
		return 0, err
	}
	if !s.mu.buckets.get(req.Bucket).latest.Pending {
		return 0, invalidArgument("%s is not the successor of a reshard in progress", req.Bucket)
	}
	return epoch, nil
}

// reconcileCopy starts or stops the copy of a source bucket. The caller must hold Server.mu.
func (rs *resharder) reconcileCopy(l *replicaLog, b *bucket) {
	a := &b.latest
	mustCopy := b.assigned && a.Successor.Set && a.State.Leader == rs.cfg.ID

	l.mu.Lock()
	defer l.mu.Unlock()

	// A copy that was stopped is kept, and reported as failed. A second one would send the same rows again.
	c := l.outgoing
	if c != nil && (!mustCopy || !c.isFor(a)) {
		c.stop(errCopyInterrupted)
	}
	isStarted := c != nil && c.isFor(a)
	if !mustCopy || isStarted {
		return
	}

	ctx, cancel := context.WithCancel(rs.ctx)
	next := &bucketCopy{resharder: rs, log: l, source: b.replica(), successor: a.Successor.V, cancel: cancel}
	l.outgoing = next
	rs.wg.Go(func() { next.run(ctx) })
}

// reportCopies reports the progress of the source buckets that this server leads.
func (rs *resharder) reportCopies(ctx context.Context, reg *registration, r round) error {
	var reports []syscmd.CopyReport
	for _, m := range r.buckets {
		if report, ok := m.log.copyReport(); ok {
			reports = append(reports, report)
		}
	}

	// A command rewrites each partition that it touches.
	slices.SortFunc(reports, func(a, b syscmd.CopyReport) int { return a.Bucket.Compare(b.Bucket) })
	for batch := range slices.Chunk(reports, catalog.MaxBucketChanges) {
		cmd := syscmd.ReportCopies{Server: reg.lease.ID, Incarnation: reg.lease.Incarnation, Buckets: batch}
		r, err := rs.client.Do(ctx, cmd)
		if err != nil {
			return fmt.Errorf("report the progress of a reshard: %w", err)
		}

		for i, code := range r.Buckets {
			if code == catalog.ErrBusy { // after any other rejection, the feed delivers a new state
				rs.pending.addUrgent(feed.TableBucket(batch[i].Bucket))
			}
		}
	}
	return nil
}

// copyReport returns the progress of the bucket's current copy, if it has one. The receiver may be nil.
func (l *replicaLog) copyReport() (syscmd.CopyReport, bool) {
	if l == nil {
		return syscmd.CopyReport{}, false
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	if l.outgoing == nil || !l.outgoing.isFor(&l.latest) {
		return syscmd.CopyReport{}, false
	}
	return l.outgoing.report(), true
}
