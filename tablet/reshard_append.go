package tablet

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sort"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/protocol/reserve"
	"github.com/stavedb/stave/routing"
)

// A successor's log has the position of every copy: each batch starts with a note that says where its rows come from.
// Whatever prefix of the log a new leader has, it therefore knows which rows to skip when they are sent again.

// logPass is the CopyBatch.Pass of the rows of a log, whose indexes are their offsets. All passes over the state are lower.
const logPass = math.MaxInt64

// rowPosition is the position of a row among those of its source bucket.
type rowPosition struct {
	Source      int32
	Pass, Index int64
}

func (p rowPosition) isBefore(other rowPosition) bool {
	if p.Pass != other.Pass {
		return p.Pass < other.Pass
	}
	return p.Index < other.Index
}

// copyNote is the contents of CopyRecord.Note.
type copyNote struct {
	// Previous is the offset of the previous note, or -1. The notes from the offset Oldest up to this one have the last
	// positions of all sources in Settled, so the records before it can be trimmed.
	Previous, Oldest catalog.LogOffset
	// Settled has the last row of the previous batch's source, which may have lost a suffix. It also repeats the position
	// that has not been mentioned for the longest time.
	Settled []rowPosition

	// These fields describe the rows that follow. Each step is the difference from the index of the row before.
	Source int32
	Pass   int64
	Steps  []int64
}

// positionAfter returns the position of the n-th row of the note's batch, counting from 1.
func (n *copyNote) positionAfter(rows int) rowPosition {
	p := rowPosition{Source: n.Source, Pass: n.Pass}
	for _, step := range n.Steps[:rows] {
		p.Index += step
	}
	return p
}

// receivedCopies is what the notes of a successor's log say.
type receivedCopies struct {
	// last has the position of the last row of each source, and settledAt the offset of the last note that has settled
	// one of its positions.
	last      map[int32]rowPosition
	settledAt map[int32]catalog.LogOffset
	// lastNote is the offset of the last note or -1, and lastSource is the source of its batch.
	lastNote   catalog.LogOffset
	lastSource int32
}

// newRows returns the part of a batch that the log lacks.
func (r *receivedCopies) newRows(b CopyBatch) CopyBatch {
	last, hasRows := r.last[b.Source]
	if !hasRows {
		return b
	}

	first := sort.Search(len(b.Rows), func(i int) bool {
		return last.isBefore(rowPosition{Pass: b.Pass, Index: b.Indexes[i]})
	})
	b.Indexes = b.Indexes[first:]
	b.Rows = b.Rows[first:]
	return b
}

// add records a batch whose note will be at the given offset, and returns that note.
func (r *receivedCopies) add(b CopyBatch, offset catalog.LogOffset) *copyNote {
	note := &copyNote{Previous: r.lastNote, Oldest: offset, Source: b.Source, Pass: b.Pass}
	settle := func(source int32) {
		if p, ok := r.last[source]; ok && r.settledAt[source] != offset {
			note.Settled = append(note.Settled, p)
			r.settledAt[source] = offset
		}
	}
	settle(r.lastSource)
	settle(r.longestUnmentioned())

	for _, at := range r.settledAt {
		note.Oldest = min(note.Oldest, at)
	}

	var previous int64
	for _, index := range b.Indexes {
		note.Steps = append(note.Steps, index-previous)
		previous = index
	}

	r.last[b.Source] = note.positionAfter(len(b.Rows))
	r.lastNote = offset
	r.lastSource = b.Source
	return note
}

func (r *receivedCopies) longestUnmentioned() (source int32) {
	oldest := catalog.LogOffset(math.MaxInt64)
	for id, at := range r.settledAt {
		if at < oldest {
			oldest = at
			source = id
		}
	}
	return source
}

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
	l, epoch, err := s.findLeaderLog(batch.Target, s.checkSuccessor)
	if err != nil {
		return 0, err
	}

	var received *receivedCopies
	writeNewRows := func(log Log, epoch catalog.LeaderEpoch) (err error) {
		received, err = l.takeReceived()
		if err != nil {
			return err
		}

		end = l.end
		rest := received.newRows(batch)
		if len(rest.Rows) == 0 {
			l.keepReceived(received)
			return errRepeatedCopy
		}

		records, err := recordsOf(received.add(rest, l.end), rest.Rows)
		if err != nil {
			return err
		}
		if err := write(log, epoch, records); err != nil {
			return err
		}

		end += catalog.LogOffset(len(records))
		if log.End() != end {
			return invalidArgument("the callback appended %d records to %s, want %d", log.End()-l.end, l.id, len(records))
		}
		return nil
	}

	_, err = l.appendAndCommit(ctx, epoch, writeNewRows, func() { l.keepReceived(received) })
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
	s.mu.RLock()
	defer s.mu.RUnlock()

	epoch, err := s.checkLeader(req)
	switch disk := s.space.disk(); {
	case err != nil:
		return 0, err
	case !s.mu.buckets.get(req.Bucket).latest.Pending:
		return 0, notPendingError(req.Bucket)
	case !disk.HasRoomForReshard():
		return 0, diskFullError(reserve.Describe(s.cfg.ID, disk))
	}
	return epoch, nil
}

func notPendingError(id routing.TableBucket) error {
	return invalidArgument("%s is not the successor of a reshard in progress", id)
}

// takeReceived returns the positions of the log, and forgets them, so that they are read again if a write fails. The
// caller must lead the bucket, and have exclusive access.
func (l *replicaLog) takeReceived() (*receivedCopies, error) {
	l.mu.Lock()
	received := l.leader.received
	l.leader.received = nil
	isPending := l.latest.Pending
	l.mu.Unlock()

	switch {
	case !isPending: // the log may have rows of its own by now
		return nil, notPendingError(l.id)
	case received != nil:
		return received, nil
	}
	return l.readReceived()
}

func (l *replicaLog) keepReceived(received *receivedCopies) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.leader.received = received
}

// readReceived reads the notes back to the oldest one that is needed. The caller must have read access.
func (l *replicaLog) readReceived() (*receivedCopies, error) {
	r := &receivedCopies{last: map[int32]rowPosition{}, settledAt: map[int32]catalog.LogOffset{}, lastNote: -1}
	last, err := l.findLastNote(l.end)
	if err != nil {
		return nil, err
	}
	if last.rows > last.describedRows() {
		return nil, l.missingNoteError()
	}
	if last.note == nil {
		return r, nil
	}

	for offset := last.offset; offset >= last.note.Oldest; {
		note, err := l.readNote(offset)
		if err != nil {
			return nil, err
		}
		for _, p := range note.Settled {
			if _, hasLater := r.last[p.Source]; !hasLater {
				r.last[p.Source] = p
				r.settledAt[p.Source] = offset
			}
		}
		offset = note.Previous
	}

	r.lastNote = last.offset
	r.lastSource = last.note.Source
	if last.rows > 0 {
		r.last[r.lastSource] = last.note.positionAfter(last.rows)
	}
	return r, nil
}

// firstNeededNote returns the offset from which a successor's log has the positions of all copies. A log can start within
// a batch, so a replica that is catching up may have rows but no note yet. The caller must have read access.
func (l *replicaLog) firstNeededNote(committed catalog.LogOffset) (catalog.LogOffset, error) {
	last, err := l.findLastNote(committed)
	if err != nil || last.note == nil {
		return l.start, err
	}
	return last.note.Oldest, nil
}

// foundNote is a note with its offset, and the number of its batch's rows that the log has.
type foundNote struct {
	note   *copyNote // nil if there is none
	offset catalog.LogOffset
	rows   int
}

func (f *foundNote) describedRows() int {
	if f.note == nil {
		return 0
	}
	return len(f.note.Steps)
}

// findLastNote returns the last note before an offset. The ranges that it reads double, so that it reads at most twice as
// many records as the note's batch has. The caller must have read access.
func (l *replicaLog) findLastNote(end catalog.LogOffset) (found foundNote, err error) {
	for length := catalog.LogOffset(1); end > l.start && found.note == nil; length *= 2 {
		laterRows := found.rows
		from := max(l.start, end-length)
		found, err = l.findLastNoteIn(from, end)
		if err != nil {
			return foundNote{}, err
		}

		found.rows += laterRows
		end = from
	}
	return found, nil
}

// findLastNoteIn is like findLastNote for one range. The caller must have read access.
func (l *replicaLog) findLastNoteIn(from, end catalog.LogOffset) (found foundNote, err error) {
	var last CopyRecord
	for from < end {
		records, err := l.readRecords(from, end, l.host.cfg.MaxCopyBytes)
		if err != nil {
			return foundNote{}, err
		}

		for _, r := range records {
			switch {
			case len(r.Note) > 0:
				last = r
				found = foundNote{offset: from}
			case len(r.Row) > 0:
				found.rows++
			}
			from++
		}
	}

	if len(last.Note) > 0 {
		found.note, err = l.decodeNote(found.offset, last)
	}
	return found, err
}

func (l *replicaLog) missingNoteError() error {
	return fmt.Errorf("the log of %s has copied rows without their note; it must store the Note of each record", l.id)
}

// readRecords calls Copier.ReadRecords. The caller must have read access.
func (l *replicaLog) readRecords(from, end catalog.LogOffset, maxBytes int) (records []CopyRecord, err error) {
	copier := l.host.copier()
	if copier == nil {
		return nil, errors.New("its store cannot copy rows")
	}

	read := func(log Log, from, end catalog.LogOffset) (err error) {
		records, err = copier.ReadRecords(log, from, end, maxBytes)
		return err
	}
	if err := l.read(read, from, end); err != nil {
		return nil, err
	}

	if n := catalog.LogOffset(len(records)); n == 0 || n > end-from {
		return nil, fmt.Errorf("ReadRecords returned %d records, want 1 to %d", n, end-from)
	}
	return records, nil
}

func (l *replicaLog) readNote(offset catalog.LogOffset) (*copyNote, error) {
	if offset < l.start {
		return nil, fmt.Errorf("the note at offset %d of %s was trimmed outside of Server.Trim", offset, l.id)
	}
	records, err := l.readRecords(offset, offset+1, 1)
	if err != nil {
		return nil, err
	}
	return l.decodeNote(offset, records[0])
}

func (l *replicaLog) decodeNote(offset catalog.LogOffset, record CopyRecord) (*copyNote, error) {
	if len(record.Note) == 0 {
		return nil, l.missingNoteError()
	}

	note := new(copyNote)
	if err := codec.Unmarshal(record.Note, note); err != nil {
		return nil, fmt.Errorf("decode the note at offset %d of %s: %w", offset, l.id, err)
	}
	return note, nil
}
