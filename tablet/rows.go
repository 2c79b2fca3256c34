package tablet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// Append checks a request, calls write to add one or more records with the given epoch to the bucket's log, and waits
// until they are committed: synced by every in-sync replica, of which there are at least the table's minimum. It
// returns the offset of the first record. It requires Config.Logs.
//
// To reject the rows, return an error from write. Append returns that error, and first removes whatever write has
// added, as it does if write panics. The error may rest on records that are not committed yet, so Append waits for
// those. Wrap a catalog.Code in it, such as catalog.ErrInvalidArgument, so that a client knows that nothing was written.
// Check in write or earlier that each row fits into a message to a follower. Do not sync in write: the Server syncs
// while the followers do, once for all concurrent calls. The rules of [Log] for callbacks apply.
//
// If the error is catalog.ErrOutcomeUnknown, the records or a prefix of them may still be committed. After any other
// error, they never will be, even if write was called. Those are the errors of [Server.Check], of ctx and of write,
// catalog.ErrNotEnoughReplicas if the ISR is below its minimum, catalog.ErrDiskWriteLocked if this server or too many
// followers have reached Config.ReserveBytes, and catalog.ErrInvalidArgument if write added nothing or gave its last
// record another epoch. Limit the rows in flight to a fraction of that reserve, because the Server does not see them.
func (s *Server) Append(
	ctx context.Context, req routing.Request, write func(Log, catalog.LeaderEpoch) error,
) (catalog.LogOffset, error) {
	l, epoch, err := s.findLeaderLog(req, s.CheckEpoch)
	if err != nil {
		return 0, err
	}
	return l.appendAndCommit(ctx, epoch, write, func() {})
}

// appendAndCommit implements Append. It calls accepted, with exclusive access, if the records stay in the log.
func (l *replicaLog) appendAndCommit(
	ctx context.Context, epoch catalog.LeaderEpoch, write func(Log, catalog.LeaderEpoch) error, accepted func(),
) (catalog.LogOffset, error) {
	l.mu.Lock()
	l.appends++
	l.writers++
	l.mu.Unlock()
	defer l.finishAppend()

	batch, err := l.append(ctx, epoch, write, accepted)
	if err != nil {
		return 0, err
	}
	if batch.rejection != nil {
		return 0, l.confirmRejection(ctx, &batch)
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
	rejection   error // if it is set, the batch is empty
}

var errPaused = errors.New("appends are paused")

// append writes a batch. The caller must have incremented l.writers.
func (l *replicaLog) append(
	ctx context.Context, epoch catalog.LeaderEpoch, write func(Log, catalog.LeaderEpoch) error, accepted func(),
) (batch, error) {
	defer l.finishWrite() // even if write panics, or the replica could never follow again

	b := batch{epoch: epoch}
	check := func() error {
		b.truncations = l.truncations
		return l.checkWritable(epoch)
	}
	writeBatch := func() error {
		l.host.space.measure()
		if _, err := l.admit(check); err != nil {
			return err
		}
		defer l.publish()

		b.first = l.end
		want := expectation{epoch: epoch, maxEnd: math.MaxInt64}
		rejection, failure := l.write(func(log Log) error { return write(log, epoch) }, want)
		if failure != nil {
			return outcomeUnknownError(l.id, failure)
		}
		if rejection == nil {
			accepted()
		}

		b.end = l.end
		b.writeTime = time.Now()
		b.rejection = rejection
		return nil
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

// awaitInEpoch waits until a batch is committed, or until there is an obstacle to that in the batch's leader epoch.
func (l *replicaLog) awaitInEpoch(ctx context.Context, b *batch) (obstacle, err error) {
	err = l.await(ctx, func() bool {
		if l.isCommitted(b) {
			return true
		}
		obstacle = l.checkCommits(b.epoch)
		return obstacle != nil
	})
	return obstacle, err
}

// confirmRejection returns a callback's rejection once the records that it could see are committed. A "duplicate key"
// must not name a row that a read cannot find, or that is lost later.
func (l *replicaLog) confirmRejection(ctx context.Context, b *batch) error {
	obstacle, err := l.awaitInEpoch(ctx, b)
	return cmp.Or(err, obstacle, b.rejection)
}

// awaitCommit waits for the outcome of a batch.
func (l *replicaLog) awaitCommit(ctx context.Context, b *batch) error {
	obstacle, err := l.awaitInEpoch(ctx, b)
	if err != nil {
		return outcomeUnknownError(l.id, err)
	}
	if obstacle == nil {
		return nil
	}

	// A follower may be about to join, or the next leader may decide.
	ctx, cancel := context.WithDeadline(ctx, b.writeTime.Add(l.host.cfg.MaxLag))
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

// Read checks a request, and calls read for the bucket's committed records from the given position on, unless there
// are none. They include every record whose Append had returned on any server. Appends to the bucket wait for read,
// so read a long range in several calls. The position after a record is its offset plus 1, with its leader epoch.
//
// It requires Config.Logs. The errors are those of [Server.CheckRead], of ctx and of read, a [*DivergedError] if the
// log has gone back since the position was read, catalog.ErrLogOffsetOutOfRange if the offset was trimmed or does not
// exist, catalog.ErrStorage, and catalog.ErrNotEnoughReplicas if a new leader cannot find out which records are
// committed because the ISR is below its minimum.
func (s *Server) Read(ctx context.Context, req routing.Request, from catalog.LogPosition, read ReadFunc) error {
	l, epoch, err := s.findLeaderLog(req, s.CheckRead)
	if err != nil {
		return err
	}
	return l.readAsLeader(ctx, epoch, from, read)
}

// readAsLeader implements Read once the request has been checked.
func (l *replicaLog) readAsLeader(
	ctx context.Context, epoch catalog.LeaderEpoch, from catalog.LogPosition, read ReadFunc,
) error {
	var failure error
	err := l.await(ctx, func() bool {
		// Until its high watermark reaches the start of its epoch, a new leader could miss committed rows.
		if l.leads(epoch) && l.committed >= l.leader.start {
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
	check := func() error { return l.checkLeads(epoch) }
	return l.withLog(ctx, scanAccess, check, func() error { return l.scan(from, l.highWatermark(), read) })
}

// ReadReplica is like Read, but reads this server's replica whether or not the server leads the bucket. It may omit
// the latest committed records, and finds none at a position that the replica has not reached. Use it to keep derived
// state up to date on followers. It returns catalog.ErrUnknownTableOrBucket if the server has no such replica, and
// catalog.ErrLeaderNotAvailable while the replica is being opened, reset or repaired.
func (s *Server) ReadReplica(
	ctx context.Context, id routing.TableBucket, from catalog.LogPosition, read ReadFunc,
) error {
	l, err := s.logs.find(id)
	if err != nil {
		return err
	}

	return l.withLog(ctx, scanAccess, inAnyRole, func() error {
		committed := l.highWatermark()
		if from.Offset > committed {
			return nil
		}
		return l.scan(from, committed, read)
	})
}

func (l *replicaLog) highWatermark() catalog.LogOffset {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.committed
}

// scan calls read for the committed records from a position on. The caller must have read access.
func (l *replicaLog) scan(from catalog.LogPosition, committed catalog.LogOffset, read ReadFunc) error {
	if from.Offset == FirstOffset {
		from = catalog.AtOffset(l.start)
	}
	if err := l.checkPosition(from, committed); err != nil {
		return err
	}

	if from.Offset == committed {
		return nil
	}
	return l.read(read, from.Offset, committed)
}

// Trim removes the records before the given position from this server's replica of a bucket, which must be a
// [Trimmer]. Each replica is trimmed separately. First make the state durable that is derived from those
// records. The errors are those of [Server.ReadReplica]. A position with an epoch, such as that of a lake, only takes
// effect if the replica has it, so that Trim never removes rows that have reused the offsets.
//
// It keeps the last committed record and all later ones. On a leader, it also keeps what a follower needs that is
// catching up or copying state, for up to Config.MaxTrimDelay. On every replica, it keeps what a reshard needs to
// continue. A later call removes those records.
func (s *Server) Trim(ctx context.Context, id routing.TableBucket, before catalog.LogPosition) error {
	l, err := s.logs.find(id)
	if err != nil {
		return err
	}

	copyLimit := s.resharder.trimLimitOf(ctx, l)
	return l.withLog(ctx, exclusiveAccess, inAnyRole, func() error {
		log, ok := l.log.(trimmableLog)
		if !ok {
			return fmt.Errorf("tablet: the log of %s cannot be trimmed; implement Trimmer", id)
		}

		neededByCopy, err := l.firstNeededByCopy(copyLimit)
		if err != nil {
			return err
		}

		start := min(before.Offset, l.firstNeeded(), neededByCopy)
		if start <= l.start {
			return nil
		}

		if before.Epoch != catalog.UnknownEpoch {
			committed := l.highWatermark()
			if before.Offset > committed {
				return nil // the replica is behind, or has gone back
			}
			if err := l.checkPosition(before, committed); err != nil {
				return err
			}
		}

		if err := l.sync(); err != nil { // a crash must not lose the records that remain
			return err
		}

		if err := log.Trim(start); err != nil {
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

	cfg := &l.host.cfg
	for id, p := range l.leader.followers {
		isResponsive := time.Since(p.contactTime) < 2*cfg.MaxLag && l.host.peers.verdictOn(id, &p.last) != departed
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
	l, err := s.logs.find(req.Bucket)
	return l, epoch, err
}
