package tablet

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// Append checks a request, calls write to add one or more records with the given epoch to the bucket's log, and waits
// until they are committed: synced by every in-sync replica, of which there are at least the table's minimum. It
// returns the offset of the first record. It requires Config.Logs.
//
// Validate the rows first, because an error from write takes the replica offline, with an unknown outcome. To reject a
// row in write, add nothing and return nil. Do not sync in write: the Server syncs while the followers do, once for
// all concurrent calls.
//
// If the error is catalog.ErrOutcomeUnknown, the records or a prefix of them may still be committed. After any other
// error, they never will be, even if write was called. Those are the errors of [Server.Check], the error of ctx,
// catalog.ErrNotEnoughReplicas if the ISR is below its minimum, and catalog.ErrInvalidArgument if write added nothing.
func (s *Server) Append(
	ctx context.Context, req routing.Request, write func(Log, catalog.LeaderEpoch) error,
) (catalog.LogOffset, error) {
	l, epoch, err := s.findLeaderLog(req, s.CheckEpoch)
	if err != nil {
		return 0, err
	}

	l.mu.Lock()
	l.appends++
	l.writers++
	l.mu.Unlock()
	defer l.finishAppend()

	batch, err := l.append(ctx, epoch, write)
	if err != nil {
		return 0, err
	}
	l.queueSync()
	if err := l.awaitCommit(ctx, &batch); err != nil {
		return 0, err
	}
	return batch.first, nil
}

func (l *replicaLog) finishAppend() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.appends--
	if l.appends == 0 {
		l.notify()
	}
}

func (l *replicaLog) finishWrite() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.writers--
}

// batch identifies the records of one Append call.
type batch struct {
	epoch       catalog.LeaderEpoch
	first, end  catalog.LogOffset
	truncations int // replicaLog.truncations at the time
	writeTime   time.Time
}

var errPaused = errors.New("appends are paused")

// append writes a batch. The caller must have incremented l.writers.
func (l *replicaLog) append(
	ctx context.Context, epoch catalog.LeaderEpoch, write func(Log, catalog.LeaderEpoch) error,
) (batch, error) {
	defer l.finishWrite() // even if write panics, or the replica could never follow again

	b := batch{epoch: epoch}
	check := func() error {
		b.truncations = l.truncations
		return l.checkWritable(epoch)
	}
	writeBatch := func() error {
		b.first = l.end
		err := l.appendInEpoch(epoch, write)
		b.end = l.end
		b.writeTime = time.Now()
		if errors.Is(err, catalog.ErrStorage) {
			return outcomeUnknownError(l.id, err)
		}
		return err
	}

	for {
		err := l.withLog(ctx, writeAccess, check, writeBatch)
		if !errors.Is(err, errPaused) {
			return b, err
		}
		if err := l.await(ctx, func() bool { return !errors.Is(check(), errPaused) }); err != nil {
			return b, err
		}
	}
}

// outcomeUnknownError returns the error for rows that may be in the log. It does not wrap the cause, which
// may suggest that a retry is safe.
func outcomeUnknownError(id routing.TableBucket, cause error) error {
	return &catalog.Error{
		Code: catalog.ErrOutcomeUnknown, Message: fmt.Sprintf("the rows may or may not be committed in %s: %s", id, cause),
	}
}

// isCommitted reports whether a batch is committed and was never truncated. The caller must hold l.mu.
func (l *replicaLog) isCommitted(b *batch) bool {
	return l.truncations == b.truncations && l.committed >= b.end
}

// awaitCommit waits for the outcome of a batch.
func (l *replicaLog) awaitCommit(ctx context.Context, b *batch) error {
	var obstacle error
	err := l.await(ctx, func() bool {
		if l.isCommitted(b) {
			return true
		}
		obstacle = l.checkCommits(b.epoch)
		return obstacle != nil
	})
	if err != nil {
		return outcomeUnknownError(l.id, err)
	}
	if obstacle == nil {
		return nil
	}

	// A follower may be about to join, or the next leader may decide.
	ctx, cancel := context.WithDeadline(ctx, b.writeTime.Add(l.server.cfg.MaxLag))
	defer cancel()

	committed, isKnown := l.awaitDecision(ctx, b)
	switch {
	case isKnown && committed >= b.end:
		return nil
	case isKnown && committed <= b.first:
		return errDeposed
	}
	return outcomeUnknownError(l.id, obstacle)
}

// awaitDecision returns the end of the committed records of a batch's epoch, once that includes the batch or is final.
// It is final when a record of a later epoch is committed.
func (l *replicaLog) awaitDecision(ctx context.Context, b *batch) (end catalog.LogOffset, isKnown bool) {
	for examined := unknownOffset; !isKnown; {
		var isCommitted, isStopped bool
		var committed catalog.LogOffset
		err := l.await(ctx, func() bool {
			isCommitted = l.isCommitted(b)
			isStopped = l.role.kind == stopped || l.phase != online
			committed = l.committed
			mayBeReplaced := l.truncations != b.truncations && committed > examined
			return isCommitted || isStopped || mayBeReplaced
		})
		if isCommitted {
			return b.end, true
		}
		if err != nil || isStopped {
			return 0, false
		}

		examined = committed
		err = l.withLog(ctx, readAccess, inAnyRole, func() error {
			epoch, epochEnd, err := l.endOfEpoch(b.epoch)
			isTrimmed := epoch == noEpoch && l.start > b.first
			end = 0
			if epoch == b.epoch {
				end = min(epochEnd, committed)
			}
			isFinal := committed > epochEnd && !isTrimmed
			isKnown = end >= b.end || isFinal
			return err
		})
		if err != nil {
			return 0, false
		}
	}
	return end, true
}

// Read checks a request, and calls read for the bucket's committed records from the given offset on, unless there are
// none. They include every record whose Append had returned on this server or an earlier leader. Appends to the
// bucket wait for read, so read a long range in several calls. An error from read means that the log is damaged;
// see [ReadFunc].
//
// It requires Config.Logs. The errors are those of [Server.CheckRead], the error of ctx,
// catalog.ErrLogOffsetOutOfRange if the offset is beyond the committed records or was trimmed,
// catalog.ErrStorage, and catalog.ErrNotEnoughReplicas if a new leader cannot find out which records
// are committed because the ISR is below its minimum.
func (s *Server) Read(ctx context.Context, req routing.Request, from catalog.LogOffset, read ReadFunc) error {
	l, epoch, err := s.findLeaderLog(req, s.CheckRead)
	if err != nil {
		return err
	}

	var end catalog.LogOffset
	var failure error
	err = l.await(ctx, func() bool {
		// Until its high watermark reaches the start of its term, a new leader could miss committed rows.
		end = l.committed
		if l.leads(epoch) && end >= l.term.start {
			return true
		}
		failure = l.checkCommits(epoch)
		return failure != nil
	})
	if err != nil {
		return err
	}
	if failure != nil {
		return failure
	}
	if from > end {
		return &catalog.Error{Code: catalog.ErrLogOffsetOutOfRange, Message: fmt.Sprintf(
			"offset %d of %s is beyond the end of the committed rows, %d", from, l.id, end)}
	}
	return l.readCommitted(ctx, from, func() error { return l.checkLeads(epoch) }, read)
}

// ReadReplica is like Read, but reads this server's replica whether or not the server leads the
// bucket. It may omit the latest committed records. Use it to keep derived state up to date on
// followers. It returns catalog.ErrUnknownTableOrBucket if the server has no such replica, and
// catalog.ErrLeaderNotAvailable while the replica is being opened, reset or repaired.
func (s *Server) ReadReplica(ctx context.Context, id routing.TableBucket, from catalog.LogOffset, read ReadFunc) error {
	l, err := s.findLog(id)
	if err != nil {
		return err
	}
	return l.readCommitted(ctx, from, inAnyRole, read)
}

func (l *replicaLog) readCommitted(
	ctx context.Context, from catalog.LogOffset, check func() error, read ReadFunc,
) error {
	return l.withLog(ctx, readAccess, check, func() error {
		l.mu.Lock()
		end := l.committed
		l.mu.Unlock()
		if from >= end {
			return nil
		}
		if from < l.start {
			return &catalog.Error{Code: catalog.ErrLogOffsetOutOfRange, Message: fmt.Sprintf(
				"offset %d of %s is not in the log, which has offsets %d to %d", from, l.id, l.start, l.end)}
		}
		return l.read(ctx, read, from, end)
	})
}

// Trim removes the records before the given offset from this server's replica of a bucket, which must be a
// [TrimmableLog]. Each replica is trimmed separately. First make the state durable that is derived from those
// records. The errors are those of [Server.ReadReplica].
//
// It keeps the last committed record and all later ones. On a leader, it also keeps what a follower needs that is
// catching up or copying state, for up to Config.MaxTrimDelay. A later call removes those records.
func (s *Server) Trim(ctx context.Context, id routing.TableBucket, before catalog.LogOffset) error {
	l, err := s.findLog(id)
	if err != nil {
		return err
	}

	return l.withLog(ctx, exclusiveAccess, inAnyRole, func() error {
		log, ok := l.log.(TrimmableLog)
		if !ok {
			return fmt.Errorf("tablet: log type %T does not implement TrimmableLog", l.original)
		}

		before = min(before, l.firstNeeded())
		if before <= l.start {
			return nil
		}
		if err := l.sync(); err != nil { // a crash must not lose the records that remain
			return err
		}

		if err := log.Trim(before); err != nil {
			return l.fail("trim", err)
		}
		return l.reload()
	})
}

// firstNeeded returns the offset of the first record that must not be trimmed.
func (l *replicaLog) firstNeeded() catalog.LogOffset {
	l.mu.Lock()
	defer l.mu.Unlock()

	first := l.committed - 1 // elections and followers need the epoch of that record
	if !l.isLeading() {
		return first
	}

	cfg := &l.server.cfg
	for _, p := range l.term.followers {
		isResponsive := time.Since(p.contactTime) < 2*cfg.MaxLag
		if isResponsive && time.Since(p.catchUpTime) < cfg.MaxTrimDelay {
			first = min(first, p.firstNeeded)
		}
	}
	return first
}

// findLeaderLog checks a request, and returns the log of its bucket and the leader epoch.
func (s *Server) findLeaderLog(
	req routing.Request, check func(routing.Request) (catalog.LeaderEpoch, error),
) (*replicaLog, catalog.LeaderEpoch, error) {
	epoch, err := check(req)
	if err != nil {
		return nil, 0, err
	}
	l, err := s.findLog(req.Bucket)
	return l, epoch, err
}
