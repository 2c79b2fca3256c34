package snapshots

import (
	"errors"
	"fmt"
	"io"
	"sync"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/codec"
)

// Snapshot is the decoded content of a snapshot file. The caller owns it.
type Snapshot struct {
	Header Header
	Content
}

// Inspect reads and verifies only the header. It returns the same errors as Read, but does not
// reject a newer format version or feature level.
func Inspect(r io.Reader) (Header, error) {
	in := newInput(r)
	return in.head()
}

// Verify is like Read, but returns only the header.
func Verify(r io.Reader, maxLevel catalog.FeatureLevel) (Header, error) {
	s, err := Read(r, maxLevel)
	if err != nil {
		return Header{}, err
	}
	return s.Header, nil
}

// Read reads a snapshot to the end of the input. It verifies the version, the feature level, all
// checksums and counts, the state hash and all catalog invariants. It returns a *CorruptError, a
// *LevelError, or an error that wraps the reader's error. Memory use is proportional to the input.
// The time is proportional to the number of rows and buckets, which can be much larger.
func Read(r io.Reader, maxLevel catalog.FeatureLevel) (*Snapshot, error) {
	in := newInput(r)
	h, err := in.head()
	if err != nil {
		return nil, err
	}
	if h.Version != Version || h.Level > maxLevel {
		return nil, &LevelError{Have: maxLevel, Need: h.Level, Version: h.Version}
	}

	var n RowCounts
	ld := loading{counts: n.byTag(), loader: state.NewLoader()}
	if err := ld.readBlocks(in, &h); err != nil {
		return nil, err
	}
	if ld.restore != nil {
		ld.restore.State = ld.restoreLoader.Built()
		ld.loader.Restore(ld.restore)
	}

	s, err := ld.loader.Finish(h.Revision)
	if err != nil {
		return nil, in.corrupt("inconsistent state", err)
	}
	if n := len(ld.history); n > 0 && ld.history[n-1].Revision > h.Revision {
		return nil, in.corrupt("the watch history is newer than the state", nil)
	}

	c := Content{Index: h.Index, State: s, History: ld.history}
	got := headerOf(&c, n)
	if s.HasHash(h.Hash) {
		got.Hash = h.Hash
	}
	if got != h {
		return nil, in.corrupt(fmt.Sprintf("the rows imply header %+v, but the file has %+v", got, h), nil)
	}
	return &Snapshot{Header: h, Content: c}, nil
}

// loading holds the intermediate results while Read adds rows to a state.Loader.
type loading struct {
	loader  *state.Loader
	counts  [tags]*uint64
	rows    uint64
	history []*catalog.Event
	// restore is the restore that was in progress when the snapshot was taken, if any.
	restore *state.Restore
	// restoreLoader builds that restore's state.
	restoreLoader *state.Loader
}

// readBlocks loads all blocks and verifies the trailer. Decoding takes about as long as adding rows
// to the state, so each block is decoded while the rows of the previous block are added.
func (l *loading) readBlocks(in *input, h *Header) error {
	var previous decodedBlock
	known := placements{}
	for {
		kind, body, err := in.block()
		if err != nil {
			return err
		}

		next := decodedBlock{offset: in.begin}
		var decoding sync.WaitGroup
		if kind == kindBlock {
			decoding.Go(func() { next.decode(body, known) })
		}

		err = l.addBlock(&previous)
		decoding.Wait()
		switch {
		case err != nil:
			return &CorruptError{Offset: previous.offset, Reason: fmt.Sprintf("invalid row %d", l.rows), Err: err}
		case kind == kindTrailer:
			return in.end(body, l.rows, h)
		}
		previous = next
	}
}

// decodedBlock holds the decoded rows of a block. Decoding stops at the first invalid row.
type decodedBlock struct {
	offset  int64
	tags    []uint8
	records []any
	err     error
}

func (b *decodedBlock) decode(body []byte, known placements) {
	for len(body) > 0 && b.err == nil {
		tag := body[0]
		record := newRecord(tag)
		if record == nil {
			b.err = fmt.Errorf("unknown tag %d", tag)
			return
		}

		body, b.err = codec.Decode(body[1:], record)
		if b.err != nil {
			return
		}
		if columns, ok := record.(*partitionColumns); ok {
			b.records, b.err = columns.appendRows(b.records, known)
		} else {
			b.records = append(b.records, record)
		}

		for len(b.tags) < len(b.records) {
			b.tags = append(b.tags, tag)
		}
	}
}

func (l *loading) addBlock(b *decodedBlock) error {
	for i, tag := range b.tags {
		if (tag == uint8(catalog.ObjectCluster)) != (l.rows == 0) {
			return errors.New("the cluster row must come first, and only once")
		}
		if err := l.add(b.records[i]); err != nil {
			return err
		}
		if count := l.counts[tag]; count != nil {
			*count++
		}
		l.rows++
	}
	return b.err
}

func (l *loading) add(record any) error {
	switch r := record.(type) {
	case catalog.Object:
		l.loader.Add(r)
	case *resultRecord:
		return l.loader.AddResult(r.Client, r.Sequence, r.Result)
	case *eventRecord:
		if n := len(l.history); n > 0 && r.Event.Revision <= l.history[n-1].Revision {
			return fmt.Errorf("event at revision %d follows revision %d", r.Event.Revision, l.history[n-1].Revision)
		}
		e, err := r.decode()
		l.history = append(l.history, e)
		return err
	case *state.Restore:
		l.restore = r
		l.restoreLoader = state.NewLoader()
	case *objectRecord:
		o, err := r.decode()
		if err != nil {
			return err
		}
		if l.restoreLoader == nil || o == nil {
			return errors.New("restored row is empty or has no restore")
		}
		l.restoreLoader.Add(o)
	}
	return nil
}
