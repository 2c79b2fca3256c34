package snapshots

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"

	"github.com/cespare/xxhash/v2"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/base/knob"
)

const (
	kindBlock   = 'B'
	kindTrailer = 'T'
	// frameBytes is the size of the kind and length that precede a block.
	frameBytes = 5
	crcBytes   = 4
	sumBytes   = 8
	// maxBlock is the maximum value of a block's length field. Every record is much smaller than this.
	maxBlock = 1 << 30
)

// blockBytes is the size at which the writer ends a block. A record is never split, so a block may
// be longer.
var blockBytes = knob.New("snapshots.blockBytes", 64<<10, 16)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Content is the data from which a snapshot is written. Only State is required.
type Content struct {
	// Index is the Raft index of the last log entry that the state includes. It is 0 if the
	// snapshot is not used to compact a Raft log.
	Index uint64
	State *state.State
	// History holds the most recent events up to the state's revision, oldest first.
	History []*catalog.Event
	// Summary describes the events that precede History. If it is nil, they may have changed anything.
	Summary *Summary
}

// Summary says what the events between revision Since and a snapshot's history were about. A watch that
// matches none of them can resume from before them. Package watch defines the topics.
type Summary struct {
	// Since is exclusive. Nothing is known about the events up to this revision.
	Since  catalog.Revision
	Topics []TopicPrefix
}

// TopicPrefix stands for the topics of one space whose names start with Name.
type TopicPrefix struct {
	Space uint8
	// Name may end within a UTF-8 sequence.
	Name []byte
	// Newest is the revision of the newest event with such a topic.
	Newest catalog.Revision
	// Forgotten is the revision of the newest event that may have had any of these topics, or 0.
	Forgotten catalog.Revision
}

// Write writes a snapshot to w. The state is immutable, so commands can be applied while Write
// runs. Equal contents produce equal bytes. The returned error either wraps the writer's error or
// identifies a row that cannot be encoded. After an error, the output is not a valid snapshot.
func Write(w io.Writer, c Content) error {
	var n RowCounts
	counts := n.byTag()
	for tag := range c.records {
		if counts[tag] != nil {
			*counts[tag]++
		}
	}

	h := headerOf(&c, n)
	wr := writer{w: w, sum: xxhash.New(), block: make([]byte, frameBytes, blockBytes.Get()*5/4)}
	if err := wr.head(&h); err != nil {
		return err
	}

	for tag, record := range c.records {
		if err := wr.row(tag, record); err != nil {
			return err
		}
	}
	return wr.finish(h.Hash)
}

// records yields the rows of a snapshot with their tags, in file order.
func (c *Content) records(yield func(tag uint8, record any) bool) {
	for o := range c.State.Rows() {
		if !yield(uint8(o.Object()), o) {
			return
		}
		if client, ok := o.(*state.Client); ok {
			for seq, r := range client.Results() {
				if !yield(tagResult, &resultRecord{Client: client.ID, Sequence: seq, Result: r}) {
					return
				}
			}
		}
	}

	for _, e := range c.History {
		if !yield(tagEvent, e) {
			return
		}
	}
	if c.Summary != nil && !yield(tagSummary, c.Summary) {
		return
	}

	restore := c.State.Restore()
	if restore == nil {
		return
	}
	if !yield(tagRestore, restore) {
		return
	}
	if restore.Rows == 0 { // its state does not have a cluster row yet
		return
	}

	for o := range restore.State.Rows() {
		if !yield(tagRestored, o) {
			return
		}
	}
}

// writer writes the header, blocks and trailer of a snapshot.
type writer struct {
	w            io.Writer
	block        []byte // the current block; its first frameBytes bytes are reserved for the kind and length
	sum          *xxhash.Digest
	rows, blocks uint64
	run          partitionRun // partitions that have not been appended to the block yet
}

func (w *writer) head(h *Header) error {
	body, err := codec.Marshal(h)
	if err != nil {
		return fmt.Errorf("encode snapshot header: %w", err)
	}
	if len(body) > maxHeader {
		return fmt.Errorf("encode snapshot header: %d bytes, limit %d", len(body), maxHeader)
	}
	out := binary.BigEndian.AppendUint32(append([]byte(magic), Version), uint32(len(body)))
	return w.emit(append(out, body...))
}

// emit writes b followed by its CRC.
func (w *writer) emit(b []byte) error {
	b = binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
	_, _ = w.sum.Write(b) // never fails
	if _, err := w.w.Write(b); err != nil {
		return fmt.Errorf("write snapshot: %w", err)
	}
	return nil
}

// row adds a row to the snapshot.
func (w *writer) row(tag uint8, record any) error {
	p, _ := record.(*catalog.Partition)
	inRun := p != nil && tag != tagRestored
	if !inRun || !w.run.accepts(p) {
		if err := w.endRun(); err != nil {
			return err
		}
	}
	if inRun {
		w.run.add(p)
		return nil
	}
	return w.record(tag, record, 1)
}

// endRun appends the collected partitions, if any, to the current block.
func (w *writer) endRun() error {
	rows := len(w.run.columns.Names)
	if rows == 0 {
		return nil
	}
	defer w.run.reset()
	return w.record(uint8(catalog.ObjectPartition), &w.run.columns, rows)
}

// record appends a record that holds the given number of rows to the current block, and writes the
// block when it is full.
func (w *writer) record(tag uint8, record any, rows int) error {
	if err := w.appendRecord(tag, record); err != nil {
		return fmt.Errorf("encode snapshot row %d with tag %d: %w", w.rows, tag, err)
	}

	w.rows += uint64(rows)
	if len(w.block)-frameBytes < blockBytes.Get() {
		return nil
	}
	return w.flush(kindBlock)
}

// appendRecord encodes a tag and a record into the current block.
func (w *writer) appendRecord(tag uint8, record any) (err error) {
	if e, ok := record.(*catalog.Event); ok {
		record, err = encodeEvent(e)
	} else if o, ok := record.(catalog.Object); ok && tag == tagRestored {
		record, err = encodeObject(o)
	}
	if err != nil {
		return err
	}

	w.block = append(w.block, tag)
	w.block, err = codec.Append(w.block, record)
	if err != nil {
		return err
	}
	if size := len(w.block) - frameBytes; size > maxBlock {
		return fmt.Errorf("%d bytes, limit %d", size, maxBlock)
	}
	return nil
}

// flush writes the current block, unless it is empty.
func (w *writer) flush(kind byte) error {
	block := w.block
	if len(block) == frameBytes {
		return nil
	}
	block[0] = kind
	binary.BigEndian.PutUint32(block[1:], uint32(len(block)-frameBytes))
	w.block = block[:frameBytes]
	w.blocks++
	return w.emit(block)
}

// finish writes the last block, the trailer and the checksum of the file.
func (w *writer) finish(hash uint64) (err error) {
	if err := w.endRun(); err != nil {
		return err
	}
	if err := w.flush(kindBlock); err != nil {
		return err
	}

	w.block, err = codec.Append(w.block, trailer{Rows: w.rows, Blocks: w.blocks, Hash: hash})
	if err != nil {
		return fmt.Errorf("encode snapshot trailer: %w", err)
	}
	if err := w.flush(kindTrailer); err != nil {
		return err
	}
	if _, err := w.w.Write(binary.BigEndian.AppendUint64(nil, w.sum.Sum64())); err != nil {
		return fmt.Errorf("write snapshot: %w", err)
	}
	return nil
}
