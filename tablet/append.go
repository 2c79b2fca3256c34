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
//
// If the leader changes meanwhile, Append still succeeds if the next one commits the records, and returns
// catalog.ErrNotLeaderOrFollower if it discards them, or if a rejection by write cannot be confirmed. If ctx is done
// after write has added records, the outcome is unknown, and the error does not match that of ctx.
func (s *Server) Append(
	ctx context.Context, req routing.Request, write func(Log, catalog.LeaderEpoch) error,
) (catalog.LogOffset, error) {
	r, epoch, err := s.findLeader(req, s.CheckEpoch)
	if err != nil {
		return 0, err
	}

	call := appendCall{replica: r, epoch: epoch}
	return call.run(ctx, write, func() {})
}

// appendCall is one call of Append. It belongs to no role, because it can outlast its leader:
//
//  1. It writes its records, if the replica leads in its epoch. Any failure until then is final. During a planned
//     handover, it waits here, and fails once the leader has resigned; see rule 4 of decideISR.
//  2. It waits for the leader to commit them, for as long as its context allows.
//  3. If the leader is deposed or cannot commit, it waits until Config.MaxLag has passed since the write. As a follower,
//     the replica adopts the next leader's log. The call succeeds if that commits all of its records, and fails with
//     errDeposed if it commits others in their place.
//  4. Otherwise, the outcome is unknown: time is up, the replica has stopped, or only some records have survived.
type appendCall struct {
	replica *replica
	epoch   catalog.LeaderEpoch

	// These fields are set when the write is admitted.
	leader      *leader
	truncations int // replica.truncations at the time

	// These fields are set by the write.
	first, end catalog.LogOffset
	writeTime  time.Time
	rejection  error // if it is set, the call has no records
}

// run executes the call. It calls accepted, with exclusive access, if the records stay in the log.
func (c *appendCall) run(
	ctx context.Context, write func(Log, catalog.LeaderEpoch) error, accepted func(),
) (catalog.LogOffset, error) {
	r := c.replica
	r.withLock(func() {
		r.appends++
		r.writers++
	})
	defer r.withLock(func() {
		r.appends--
		if r.appends == 0 {
			r.notify()
		}
	})

	if err := c.write(ctx, write, accepted); err != nil {
		return 0, err
	}
	if c.rejection != nil {
		return 0, c.confirmRejection(ctx)
	}

	r.queueSync()
	if err := c.awaitCommit(ctx); err != nil {
		return 0, err
	}
	return c.first, nil
}

var errPaused = errors.New("appends are paused")

// checkWritable admits the write. The caller must hold replica.mu.
func (c *appendCall) checkWritable() error {
	r := c.replica
	if err := r.checkLeads(c.epoch); err != nil {
		return err
	}

	c.leader = r.leader
	c.truncations = r.truncations
	return c.leader.checkWritable()
}

// write adds the records to the log. The caller must have incremented replica.writers.
func (c *appendCall) write(ctx context.Context, write func(Log, catalog.LeaderEpoch) error, accepted func()) error {
	r := c.replica
	defer r.withLock(func() { r.writers-- }) // even if write panics, or the replica could never follow again

	writeRecords := func() error {
		r.host.space.measure()
		if _, err := r.admit(c.checkWritable); err != nil {
			return err
		}
		defer r.host.publish(r.id)

		c.first = r.log.end
		want := expectation{epoch: c.epoch, maxEnd: math.MaxInt64}
		rejection, failure := r.log.write(func(log Log) error { return write(log, c.epoch) }, want)
		if failure != nil {
			return outcomeUnknownError(r.id, failure)
		}
		if rejection == nil {
			accepted()
		}

		c.end = r.log.end
		c.writeTime = time.Now()
		c.rejection = rejection
		return nil
	}

	for {
		err := r.withLog(ctx, writeAccess, c.checkWritable, writeRecords)
		if !errors.Is(err, errPaused) {
			return err
		}
		if err := r.await(ctx, func() bool { return !errors.Is(c.checkWritable(), errPaused) }); err != nil {
			return err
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

// isCommitted reports whether the call is committed and was never truncated. The caller must hold replica.mu.
func (c *appendCall) isCommitted() bool {
	r := c.replica
	return r.truncations == c.truncations && r.state.committed >= c.end
}

// awaitInEpoch waits until the call is committed, or until there is an obstacle to that in the call's leader epoch.
func (c *appendCall) awaitInEpoch(ctx context.Context) (obstacle, err error) {
	r := c.replica
	err = r.await(ctx, func() bool {
		if c.isCommitted() {
			return true
		}
		obstacle = r.checkCommits(c.epoch)
		return obstacle != nil
	})
	return obstacle, err
}

// confirmRejection returns a callback's rejection once the records that it could see are committed. A "duplicate key"
// must not name a row that a read cannot find, or that is lost later.
func (c *appendCall) confirmRejection(ctx context.Context) error {
	obstacle, err := c.awaitInEpoch(ctx)
	return cmp.Or(err, obstacle, c.rejection)
}

// awaitCommit waits for the outcome of the call.
func (c *appendCall) awaitCommit(ctx context.Context) error {
	r := c.replica
	obstacle, err := c.awaitInEpoch(ctx)
	if err != nil {
		return outcomeUnknownError(r.id, err)
	}
	if obstacle == nil {
		return nil
	}

	// A follower may be about to join, or the next leader may decide.
	ctx, cancel := context.WithDeadline(ctx, c.writeTime.Add(r.host.cfg.MaxLag))
	defer cancel()

	committed, isKnown := c.awaitDecision(ctx)
	switch {
	case isKnown && committed >= c.end:
		return nil
	case isKnown && committed <= c.first:
		return errDeposed
	}
	return outcomeUnknownError(r.id, obstacle)
}

// awaitDecision returns the end of the committed records of the call's epoch, once that includes the call or is final.
// It is final when a record of a later epoch is committed.
func (c *appendCall) awaitDecision(ctx context.Context) (end catalog.LogOffset, isKnown bool) {
	r := c.replica
	for examined := unknownOffset; !isKnown; {
		var isCommitted, isStopped bool
		var committed catalog.LogOffset
		err := r.await(ctx, func() bool {
			isCommitted = c.isCommitted()
			isStopped = r.state.role.kind == stopped || r.state.phase != online
			committed = r.state.committed
			mayBeReplaced := r.truncations != c.truncations && committed > examined
			return isCommitted || isStopped || mayBeReplaced
		})
		if isCommitted {
			return c.end, true
		}
		if err != nil || isStopped {
			return 0, false
		}

		examined = committed
		err = r.withLog(ctx, readAccess, inAnyRole, func() error {
			epoch, epochEnd, err := r.log.endOfEpoch(c.epoch)
			isTrimmed := epoch == noEpoch && r.log.start > c.first
			end = 0
			if epoch == c.epoch {
				end = min(epochEnd, committed)
			}
			isFinal := committed > epochEnd && !isTrimmed
			isKnown = end >= c.end || isFinal
			return err
		})
		if err != nil {
			return 0, false
		}
	}
	return end, true
}
