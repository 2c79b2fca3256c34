package snapshots

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"

	"github.com/cespare/xxhash/v2"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/msgpack"
)

const (
	kindBlock   = 'B'
	kindTrailer = 'T'
	// blockBytes is the size at which a block is closed. A row is never split, so
	// a block may be longer.
	blockBytes = 64 << 10
	// frameBytes are the kind and the length in front of a block.
	frameBytes = 5
	crcBytes   = 4
	sumBytes   = 8
	// maxBlock bounds the length field; every row is much smaller.
	maxBlock = 1 << 30
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Content is the data from which a snapshot is written. Only State is required.
type Content struct {
	// Index is the raft index of the last log entry in the state; 0 in a snapshot
	// that does not replace a log.
	Index uint64
	State *catalog.State
	// History are the last events up to the state's revision, oldest first.
	History []*catalog.Event
}

// Write writes a snapshot. It may run while later commands are applied. Equal
// contents give equal bytes. The error is that of the io.Writer, wrapped, or names
// a row that cannot be encoded. After an error the output is not a valid snapshot.
func Write(w io.Writer, c Content) error {
	var n RowCounts
	(&writer{counts: n.byTag()}).content(&c)
	h := headerOf(&c, n)
	wr := writer{w: w, sum: xxhash.New(), buf: make([]byte, frameBytes, blockBytes*5/4), counts: new(RowCounts).byTag()}
	wr.c = msgpack.NewEncoder(nil)
	if err := wr.head(&h); err != nil {
		return err
	}
	wr.c.Reset(wr.buf[:frameBytes])
	wr.content(&c)
	if wr.flush(); wr.err != nil {
		return wr.err
	}
	return wr.trailer(h.Hash)
}

// writer writes rows, or only counts them if it has no codec.
type writer struct {
	w            io.Writer
	c            *msgpack.Codec
	buf          []byte // of the current block, frame first
	sum          *xxhash.Digest
	tag          uint8
	object       catalog.Object
	counts       [tags]*uint64
	rows, blocks uint64
	err          error
}

// content writes all rows in their order.
func (w *writer) content(c *Content) {
	for o := range c.State.Rows() {
		w.object = o
		put(w, uint8(o.Object()), &w.object, object)
		if v, ok := o.(*catalog.Client); ok {
			for seq, r := range v.Results() {
				put(w, tagResult, &storedResult{v.ID, seq, r}, result)
			}
		}
	}
	for _, e := range c.History {
		put(w, tagEvent, e, event)
	}
	if r := c.State.Restore(); r != nil {
		put(w, tagRestore, r, catalog.Fields[catalog.Restore])
		if r.Rows > 0 { // else the restore has no cluster row yet
			for o := range r.State.Rows() {
				w.object = o
				put(w, tagRestored, &w.object, catalog.Row)
			}
		}
	}
}

func (w *writer) head(h *Header) error {
	w.c.Reset(nil)
	headerRecord(w.c, h)
	if err := w.c.Finish(); err != nil {
		return fmt.Errorf("encode snapshot header: %w", err)
	}
	body := w.c.Bytes()
	if len(body) > maxHeader {
		return fmt.Errorf("encode snapshot header: %d bytes are above %d", len(body), maxHeader)
	}
	out := append(make([]byte, 0, headFixed+len(body)+crcBytes), magic...)
	out = append(out, Version)
	out = binary.BigEndian.AppendUint32(out, uint32(len(body)))
	out = append(out, body...)
	return w.emit(out, "head")
}

// emit appends the CRC and writes.
func (w *writer) emit(b []byte, what string) error {
	b = binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
	_, _ = w.sum.Write(b) // it never errs
	if _, err := w.w.Write(b); err != nil {
		return fmt.Errorf("write snapshot %s: %w", what, err)
	}
	return nil
}

// put writes one row and closes the block when it is full.
func put[T any](w *writer, tag uint8, v *T, each func(*msgpack.Codec, *T)) {
	if n := w.counts[tag]; n != nil {
		*n++
	}
	if w.c == nil || w.err != nil {
		return
	}
	w.tag = tag
	w.c.Uint8(&w.tag)
	each(w.c, v)
	w.rows++
	if w.c.Offset() >= blockBytes || w.c.Err() != nil {
		w.flush()
	}
}

func (w *writer) flush() {
	if w.err != nil {
		return
	}
	if err := w.c.Finish(); err != nil {
		w.err = fmt.Errorf("encode snapshot row %d with tag %d: %w", w.rows, w.tag, err)
		return
	}
	n := w.c.Offset()
	switch {
	case n == 0:
		return
	case n > maxBlock:
		w.err = fmt.Errorf("encode snapshot row %d with tag %d: %d bytes are above %d", w.rows, w.tag, n, maxBlock)
		return
	}
	block := w.c.Bytes()
	block[0] = kindBlock
	binary.BigEndian.PutUint32(block[1:], uint32(n))
	w.blocks++
	w.err = w.emit(block, "block")
	w.c.Reset(block[:frameBytes])
}

func (w *writer) trailer(hash uint64) error {
	t := trailer{rows: w.rows, blocks: w.blocks, hash: hash}
	w.c.Reset(make([]byte, frameBytes))
	trailerRecord(w.c, &t)
	if err := w.c.Finish(); err != nil {
		return fmt.Errorf("encode snapshot trailer: %w", err)
	}
	n := w.c.Offset()
	out := w.c.Bytes()
	out[0] = kindTrailer
	binary.BigEndian.PutUint32(out[1:], uint32(n))
	if err := w.emit(out, "trailer"); err != nil {
		return err
	}
	if _, err := w.w.Write(binary.BigEndian.AppendUint64(nil, w.sum.Sum64())); err != nil {
		return fmt.Errorf("write snapshot trailer: %w", err)
	}
	return nil
}
