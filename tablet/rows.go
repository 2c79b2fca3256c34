package tablet

import (
	"bytes"
	"context"
	"fmt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// Append adds rows to the log of the requested bucket, and waits until they are committed: stored
// by every in-sync replica, of which there are at least the table's minimum. The rows get
// consecutive offsets, and Append returns the first. It requires Config.Logs, and at least one row.
// Rows must not be empty. Append copies them.
//
// If the error is catalog.ErrOutcomeUnknown, the rows or a prefix of them may still be committed.
// After any other error, nothing was written. Those are the errors of [Server.Check], the error of
// ctx, catalog.ErrNotEnoughReplicas if the ISR is below its minimum, catalog.ErrInvalidArgument and
// catalog.ErrStorage.
func (s *Server) Append(ctx context.Context, req routing.Request, rows ...[]byte) (catalog.LogOffset, error) {
	l, epoch, err := s.findLeaderLog(req)
	if err != nil {
		return 0, err
	}
	if len(rows) == 0 {
		return 0, &catalog.Error{Code: catalog.ErrInvalidArgument, Message: "Append has 0 rows, want at least 1"}
	}

	records := make([]Record, len(rows))
	for i, row := range rows {
		if len(row) == 0 {
			return 0, &catalog.Error{
				Code: catalog.ErrInvalidArgument, Message: fmt.Sprintf("row %d is empty, want at least 1 byte", i),
			}
		}
		records[i] = Record{Epoch: epoch, Data: bytes.Clone(row)}
	}

	var first catalog.LogOffset
	var interruptions int
	started := false
	err = l.withLog(ctx, func() error {
		l.mu.Lock()
		err := l.checkWritable(epoch)
		first = l.end
		interruptions = l.interruptions
		l.mu.Unlock()
		if err != nil {
			return err
		}

		started = true
		return l.write(records)
	})
	if !started {
		return 0, err
	}
	if err != nil {
		return 0, outcomeUnknownError(l.id, err)
	}

	end := first + catalog.LogOffset(len(records))
	if err := l.awaitCommit(ctx, end, interruptions); err != nil {
		return 0, outcomeUnknownError(l.id, err)
	}
	return first, nil
}

// outcomeUnknownError returns the error for rows that may be in the log. It does not wrap the cause, which
// may suggest that a retry is safe.
func outcomeUnknownError(id routing.TableBucket, cause error) error {
	return &catalog.Error{
		Code: catalog.ErrOutcomeUnknown, Message: fmt.Sprintf("the rows may or may not be committed in %s: %s", id, cause),
	}
}

// awaitCommit waits until the records before the given offset are committed. A leader that becomes a
// follower keeps waiting, because its successor usually commits them.
func (l *replicaLog) awaitCommit(ctx context.Context, end catalog.LogOffset, interruptions int) (failure error) {
	// Concurrent callers queue for the log in the meantime, and share the next sync.
	err := l.withLog(ctx, func() error {
		if l.synced >= end {
			return nil
		}
		return l.syncIfRequired()
	})
	if err != nil {
		return err
	}

	err = l.await(ctx, func() bool {
		// This comes first, because other records may be committed at the same offsets after a truncation.
		if l.interruptions != interruptions {
			failure = errDeposed
			return true
		}
		if l.committed >= end {
			return true
		}
		failure = l.checkISR()
		return failure != nil
	})
	if err != nil {
		return err
	}
	return failure
}

// Read calls f for each committed row of the requested bucket, starting at the given offset, until
// f returns false. It includes every row whose Append had returned on this server or an earlier
// leader. It returns the offset at which to continue. Offsets increase, but can have gaps. The
// function f runs without any lock of the Server, and must not modify a row.
//
// It requires Config.Logs. The errors are those of [Server.Check], the error of ctx,
// catalog.ErrLogOffsetOutOfRange if the offset is beyond the committed rows or was trimmed,
// catalog.ErrStorage, and catalog.ErrNotEnoughReplicas if a new leader cannot find out which rows
// are committed because the ISR is below its minimum.
func (s *Server) Read(
	ctx context.Context, req routing.Request, from catalog.LogOffset, f func(catalog.LogOffset, []byte) bool,
) (next catalog.LogOffset, err error) {
	l, epoch, err := s.findLeaderLog(req)
	if err != nil {
		return from, err
	}

	var end catalog.LogOffset
	var failure error
	err = l.await(ctx, func() bool {
		// Until its high watermark reaches the start of its term, a new leader could miss committed rows.
		end = l.committed
		if l.leads(epoch) && end >= l.term.start {
			return true
		}
		failure = l.checkWritable(epoch)
		return failure != nil
	})
	if err != nil {
		return from, err
	}
	if failure != nil {
		return from, failure
	}
	if from > end {
		return from, &catalog.Error{Code: catalog.ErrLogOffsetOutOfRange, Message: fmt.Sprintf(
			"offset %d of %s is beyond the end of the committed rows, %d", from, l.id, end)}
	}
	return l.scan(ctx, from, end, f)
}

// ReadReplica is like Read, but reads this server's replica whether or not the server leads the
// bucket. It may omit the latest committed rows. Use it to keep derived state up to date on
// followers. It returns catalog.ErrUnknownTableOrBucket if the server has no such replica.
func (s *Server) ReadReplica(
	ctx context.Context, id routing.TableBucket, from catalog.LogOffset, f func(catalog.LogOffset, []byte) bool,
) (next catalog.LogOffset, err error) {
	l, err := s.findLog(id)
	if err != nil {
		return from, err
	}
	l.mu.Lock()
	end := l.committed
	l.mu.Unlock()
	return l.scan(ctx, from, end, f)
}

// scan calls f for the rows in a range of committed records. It does not hold the log during f.
func (l *replicaLog) scan(
	ctx context.Context, from, end catalog.LogOffset, f func(catalog.LogOffset, []byte) bool,
) (catalog.LogOffset, error) {
	for from < end {
		var records []Record
		err := l.withLog(ctx, func() (err error) {
			if from < l.start || end > l.end {
				return &catalog.Error{Code: catalog.ErrLogOffsetOutOfRange, Message: fmt.Sprintf(
					"offset %d of %s is not in the log, which has offsets %d to %d", from, l.id, l.start, l.end)}
			}
			records, err = l.read(from, batchBytes)
			return err
		})
		if err != nil {
			return from, err
		}

		for _, r := range records[:min(catalog.LogOffset(len(records)), end-from)] {
			offset := from
			from++
			if len(r.Data) == 0 {
				continue // a new leader's empty record is not a row
			}
			if !f(offset, r.Data) {
				return from, nil
			}
		}
	}
	return from, nil
}

// Trim removes the records before the given offset from this server's replica of a bucket, which
// must be a [TrimmableLog]. It keeps the last committed record and all later ones. Each replica is
// trimmed separately. It returns catalog.ErrUnknownTableOrBucket if the server has no such replica.
func (s *Server) Trim(ctx context.Context, id routing.TableBucket, before catalog.LogOffset) error {
	l, err := s.findLog(id)
	if err != nil {
		return err
	}

	return l.withLog(ctx, func() error {
		log, ok := l.log.(TrimmableLog)
		if !ok {
			return fmt.Errorf("tablet: log type %T does not implement TrimmableLog", l.log)
		}

		l.mu.Lock()
		before = min(before, l.committed-1) // elections and followers need the epoch of that record
		l.mu.Unlock()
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

// findLeaderLog checks a request, and returns the log of its bucket and the leader epoch.
func (s *Server) findLeaderLog(req routing.Request) (*replicaLog, catalog.LeaderEpoch, error) {
	epoch, err := s.CheckEpoch(req)
	if err != nil {
		return nil, 0, err
	}
	l, err := s.findLog(req.Bucket)
	return l, epoch, err
}
