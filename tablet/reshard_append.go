package tablet

import (
	"context"
	"errors"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/protocol/reserve"
	"github.com/stavedb/stave/routing"
)

// errRepeatedCopy rejects a batch that the log has already.
var errRepeatedCopy = errors.New("the batch was appended before")

// AppendCopy serves [Copier.SendCopy]. It is like [Server.Append], and write must add the given records in their order.
// Rows that are repeated or arrive late have no effect, so any error can be retried. AppendCopy returns an offset below
// which the log has committed the rows.
//
// The caller can add rows to a successor, so the transport must admit only the cluster's tablet servers.
//
// Unstable: like the methods for replication, this method may change.
func (s *Server) AppendCopy(
	ctx context.Context, batch CopyBatch, write func(Log, catalog.LeaderEpoch, []CopyRecord) error,
) (end catalog.LogOffset, err error) {
	if err := checkCopyBatch(batch); err != nil {
		return 0, err
	}
	r, epoch, err := s.findLeader(batch.Target, s.checkSuccessor)
	if err != nil {
		return 0, err
	}

	call := appendCall{replica: r, epoch: epoch}
	var received *receivedCopies
	writeNewRows := func(log Log, epoch catalog.LeaderEpoch) (err error) {
		if !r.holds(func() bool { return r.state.latest.Pending }) { // the log may have rows of its own by now
			return notPendingError(r.id)
		}
		received, err = call.leader.takeReceived()
		if err != nil {
			return err
		}

		first := r.log.end
		end = first
		rest := received.newRows(batch)
		if len(rest.Rows) == 0 {
			call.leader.received = received
			return errRepeatedCopy
		}

		records, err := recordsOf(received.add(rest, first), rest.Rows)
		if err != nil {
			return err
		}
		if err := write(log, epoch, records); err != nil {
			return err
		}

		end += catalog.LogOffset(len(records))
		if log.End() != end {
			return invalidArgument("the callback appended %d records to %s, want %d", log.End()-first, r.id, len(records))
		}
		return nil
	}

	_, err = call.run(ctx, writeNewRows, func() { call.leader.received = received })
	if errors.Is(err, errRepeatedCopy) { // a rejection is only returned once the earlier records are committed
		return end, nil
	}
	return end, err
}

func checkCopyBatch(b CopyBatch) error {
	if len(b.Indexes) != len(b.Rows) {
		return invalidArgument(
			"the batch has %d indexes for %d rows; send all fields of a CopyBatch",
			len(b.Indexes),
			len(b.Rows),
		)
	}
	if i := slices.IndexFunc(b.Rows, func(row []byte) bool { return len(row) == 0 }); i >= 0 {
		return invalidArgument("row %d of the batch is empty, want at least 1 byte; check Resharder.ReadState", i)
	}
	for i := 1; i < len(b.Indexes); i++ {
		if b.Indexes[i] <= b.Indexes[i-1] {
			return invalidArgument("row %d of the batch has index %d, want more than %d", i, b.Indexes[i], b.Indexes[i-1])
		}
	}
	return nil
}

func recordsOf(note *copyNote, rows [][]byte) ([]CopyRecord, error) {
	data, err := codec.Marshal(note)
	if err != nil {
		return nil, err
	}

	records := append(make([]CopyRecord, 0, 1+len(rows)), CopyRecord{Note: data})
	for _, row := range rows {
		records = append(records, CopyRecord{Row: row})
	}
	return records, nil
}

// checkSuccessor is the check of a CopyBatch.
func (s *Server) checkSuccessor(req routing.Request) (catalog.LeaderEpoch, error) {
	epoch, err := s.table.checkPending(req)
	if err != nil {
		return 0, err
	}
	if disk := s.space.disk(); !disk.HasRoomForReshard() {
		return 0, diskFullError(reserve.Describe(s.cfg.ID, disk))
	}
	return epoch, nil
}

func notPendingError(id routing.TableBucket) error {
	return invalidArgument("%s is not the successor of a reshard in progress", id)
}

// takeReceived returns the positions of the log, and forgets them, so that they are read again if a write fails. The
// caller must have exclusive access to the log.
func (l *leader) takeReceived() (*receivedCopies, error) {
	received := l.received
	l.received = nil
	if received != nil {
		return received, nil
	}
	return noteReader{l.log}.readReceived()
}
