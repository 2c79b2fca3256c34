package tablet

import (
	"context"
	"fmt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// Read checks a request, and calls read for the bucket's committed records from the given position on, unless there
// are none. They include every record whose Append had returned on any server. Appends to the bucket wait for read,
// so read a long range in several calls. The position after a record is its offset plus 1, with its leader epoch.
//
// It requires Config.Logs. The errors are those of [Server.CheckRead], of ctx and of read, a [*DivergedError] if the
// log has gone back since the position was read, catalog.ErrLogOffsetOutOfRange if the offset was trimmed or does not
// exist, catalog.ErrStorage, and catalog.ErrNotEnoughReplicas if a new leader cannot find out which records are
// committed because the ISR is below its minimum.
func (s *Server) Read(ctx context.Context, req routing.Request, from catalog.LogPosition, read ReadFunc) error {
	r, epoch, err := s.findLeader(req, s.CheckRead)
	if err != nil {
		return err
	}
	return r.readAsLeader(ctx, epoch, from, read)
}

// readAsLeader implements Read once the request has been checked.
func (r *replica) readAsLeader(
	ctx context.Context, epoch catalog.LeaderEpoch, from catalog.LogPosition, read ReadFunc,
) error {
	var failure error
	err := r.await(ctx, func() bool {
		if r.knowsCommits(epoch) {
			return true
		}
		failure = r.checkCommits(epoch)
		return failure != nil
	})
	if err != nil {
		return err
	}
	if failure != nil {
		return failure
	}
	check := func() error { return r.checkLeads(epoch) }
	return r.withLog(ctx, scanAccess, check, func() error { return r.log.scan(from, r.highWatermark(), read) })
}

// ReadReplica is like Read, but reads this server's replica whether or not the server leads the bucket. It may omit
// the latest committed records, and finds none at a position that the replica has not reached. Use it to keep derived
// state up to date on followers. It returns catalog.ErrUnknownTableOrBucket if the server has no such replica, and
// catalog.ErrLeaderNotAvailable while the replica is being opened, reset or repaired.
func (s *Server) ReadReplica(
	ctx context.Context, id routing.TableBucket, from catalog.LogPosition, read ReadFunc,
) error {
	r, err := s.replicas.find(id)
	if err != nil {
		return err
	}

	return r.withLog(ctx, scanAccess, inAnyRole, func() error {
		committed := r.highWatermark()
		if from.Offset > committed {
			return nil
		}
		return r.log.scan(from, committed, read)
	})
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
	r, err := s.replicas.find(id)
	if err != nil {
		return err
	}

	copyLimit := s.resharder.trimLimitOf(ctx, r)
	return r.withLog(ctx, exclusiveAccess, inAnyRole, func() error { return r.trim(before, copyLimit) })
}

// trim implements Trim. The caller must have exclusive access.
func (r *replica) trim(before catalog.LogPosition, copyLimit copyTrimLimit) error {
	if r.log.trimmer() == nil {
		return fmt.Errorf("tablet: the log of %s cannot be trimmed; implement Trimmer", r.id)
	}

	state := r.snapshot()
	neededByCopy, err := copyLimit.firstNeeded(&state, &r.log)
	if err != nil {
		return err
	}

	start := min(before.Offset, neededByCopy, state.committed-1) // elections and followers need the epoch of that record
	r.withLeader(func(l *leader) { start = l.limitTrim(start) })
	if start <= r.log.start {
		return nil
	}

	if before.Epoch != catalog.UnknownEpoch {
		if before.Offset > state.committed {
			return nil // the replica is behind, or has gone back
		}
		if err := r.log.checkPosition(before, state.committed); err != nil {
			return err
		}
	}
	return r.log.trim(start)
}

// findLeader checks a request, and returns the replica of its bucket and the leader epoch.
func (s *Server) findLeader(
	req routing.Request, check func(routing.Request) (catalog.LeaderEpoch, error),
) (*replica, catalog.LeaderEpoch, error) {
	epoch, err := check(req)
	if err != nil {
		return nil, 0, err
	}
	r, err := s.replicas.find(req.Bucket)
	return r, epoch, err
}
