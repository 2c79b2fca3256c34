package tablet

import (
	"fmt"
	"math"
	"sort"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/codec"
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

// noteReader finds the notes in the log of a successor. Its user must have read access.
type noteReader struct{ log *localLog }

// readReceived reads the notes back to the oldest one that is needed.
func (n noteReader) readReceived() (*receivedCopies, error) {
	r := &receivedCopies{last: map[int32]rowPosition{}, settledAt: map[int32]catalog.LogOffset{}, lastNote: -1}
	last, err := n.findLastNote(n.log.end)
	if err != nil {
		return nil, err
	}
	if last.rows > last.describedRows() {
		return nil, n.missingNoteError()
	}
	if last.note == nil {
		return r, nil
	}

	for offset := last.offset; offset >= last.note.Oldest; {
		note, err := n.readNote(offset)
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

// firstNeededNote returns the offset from which a successor's log has the positions of all copies. A log can start
// within a batch, so a replica that is catching up may have rows but no note yet.
func (n noteReader) firstNeededNote(committed catalog.LogOffset) (catalog.LogOffset, error) {
	last, err := n.findLastNote(committed)
	if err != nil || last.note == nil {
		return n.log.start, err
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

// findLastNote returns the last note before an offset. The ranges that it reads double, so that it reads at most twice
// as many records as the note's batch has.
func (n noteReader) findLastNote(end catalog.LogOffset) (found foundNote, err error) {
	for length := catalog.LogOffset(1); end > n.log.start && found.note == nil; length *= 2 {
		laterRows := found.rows
		from := max(n.log.start, end-length)
		found, err = n.findLastNoteIn(from, end)
		if err != nil {
			return foundNote{}, err
		}

		found.rows += laterRows
		end = from
	}
	return found, nil
}

// findLastNoteIn is like findLastNote for one range.
func (n noteReader) findLastNoteIn(from, end catalog.LogOffset) (found foundNote, err error) {
	var last CopyRecord
	for from < end {
		records, err := n.log.readRecords(from, end, n.log.host.cfg.MaxCopyBytes)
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
		found.note, err = n.decodeNote(found.offset, last)
	}
	return found, err
}

func (n noteReader) missingNoteError() error {
	return fmt.Errorf("the log of %s has copied rows without their note; it must store the Note of each record", n.log.id)
}

func (n noteReader) readNote(offset catalog.LogOffset) (*copyNote, error) {
	if offset < n.log.start {
		return nil, fmt.Errorf("the note at offset %d of %s was trimmed outside of Server.Trim", offset, n.log.id)
	}
	records, err := n.log.readRecords(offset, offset+1, 1)
	if err != nil {
		return nil, err
	}
	return n.decodeNote(offset, records[0])
}

func (n noteReader) decodeNote(offset catalog.LogOffset, record CopyRecord) (*copyNote, error) {
	if len(record.Note) == 0 {
		return nil, n.missingNoteError()
	}

	note := new(copyNote)
	if err := codec.Unmarshal(record.Note, note); err != nil {
		return nil, fmt.Errorf("decode the note at offset %d of %s: %w", offset, n.log.id, err)
	}
	return note, nil
}
