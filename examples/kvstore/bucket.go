package main

import (
	"encoding/binary"
	"errors"
	"sync"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
	"github.com/stavedb/stave/tablet/replog"
)

const (
	epochBytes = 4
	// noteBit is set in the epoch of a stored record that has a note instead of data.
	noteBit = 1 << 31
	// maxTrimRecords limits the memory of one transaction, after a follower or a reshard has held the log back.
	maxTrimRecords = 1 << 16
)

// bucket is one replica: a log, and the rows that result from its committed records. It implements replog.Log,
// replog.Applier and tablet.Trimmer.
//
// The tablet server calls one method of a log at a time, except that reads overlap with Sync. Requests for rows
// arrive at any time.
type bucket struct {
	id    routing.TableBucket
	path  string
	store *store

	mu     sync.Mutex // protects the fields below; it is not held during I/O
	file   file
	header header
	// unsynced has the records after header.End. One transaction writes them all, which is a group commit.
	unsynced []replog.Record
	// recent has the rows that were changed or deleted since the last save, and recentBytes estimates their memory.
	recent      map[string]row
	recentBytes int
	applied     catalog.LogOffset
	// rowBytes is the size of the keys and values as of applied. Until that reaches loadedEnd, it lacks rows that the
	// replica had before it was opened.
	rowBytes  int64
	loadedEnd catalog.LogOffset
}

// load opens the file. It reads all of it, so that a replica whose file was damaged while the server was stopped is
// rebuilt before anyone depends on it.
func (b *bucket) load() error {
	f, err := openFile(b.path)
	if err != nil {
		return err
	}

	var rowBytes int64
	h, err := f.update(func(t transaction, h *header) (err error) {
		if _, err := t.verify(logTable, int64(h.End-h.Start)); err != nil {
			return err
		}
		rowBytes, err = t.verify(rowsTable, h.Rows)
		return err
	})
	if err != nil {
		return errors.Join(err, f.db.Close())
	}
	if err := syncDir(b.store.dir); err != nil {
		return errors.Join(err, f.db.Close())
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	b.file = f
	b.header = h
	b.unsynced = nil
	b.clearRecent()
	b.applied = h.Saved
	b.rowBytes = rowBytes
	b.loadedEnd = h.End
	return nil
}

// current returns the file, its header, and the records that follow it.
func (b *bucket) current() (file, header, []replog.Record) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.file, b.header, b.unsynced
}

// Start implements tablet.Trimmer.
func (b *bucket) Start() catalog.LogOffset {
	_, h, _ := b.current()
	return h.Start
}

// End implements replog.Log.
func (b *bucket) End() catalog.LogOffset {
	_, h, unsynced := b.current()
	return h.End + catalog.LogOffset(len(unsynced))
}

// Append implements replog.Log.
func (b *bucket) Append(records []replog.Record) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.unsynced = append(b.unsynced, records...)
	return nil
}

func offsetKey(offset catalog.LogOffset) []byte {
	return binary.BigEndian.AppendUint64(nil, uint64(offset))
}

func encodeRecord(r replog.Record) []byte {
	if len(r.Note) > 0 {
		return append(binary.BigEndian.AppendUint32(nil, uint32(r.Epoch)|noteBit), r.Note...)
	}
	return append(binary.BigEndian.AppendUint32(nil, uint32(r.Epoch)), r.Data...)
}

func decodeRecord(entry []byte) replog.Record {
	head := binary.BigEndian.Uint32(entry)
	epoch := catalog.LeaderEpoch(head &^ noteBit)
	if head&noteBit != 0 {
		return replog.Record{Epoch: epoch, Note: entry[epochBytes:]}
	}
	return replog.Record{Epoch: epoch, Data: entry[epochBytes:]}
}

// Sync implements replog.Log.
func (b *bucket) Sync() error {
	f, _, unsynced := b.current()
	if len(unsynced) == 0 {
		return nil
	}

	h, err := f.update(func(t transaction, h *header) error {
		t.tx.Bucket(logTable).FillPercent = 1 // no record is ever inserted between two others
		for _, r := range unsynced {
			if err := t.put(logTable, offsetKey(h.End), encodeRecord(r)); err != nil {
				return err
			}
			h.End++
		}
		return nil
	})
	if err != nil {
		return err
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	b.header = h
	b.unsynced = nil
	return nil
}

// Read implements replog.Log.
func (b *bucket) Read(from catalog.LogOffset, maxBytes int) (records []replog.Record, err error) {
	f, h, unsynced := b.current()
	if from >= h.End {
		return unsynced[from-h.End:], nil
	}

	err = f.view(func(t transaction) error {
		cursor := t.tx.Bucket(logTable).Cursor()
		_, sealed := cursor.Seek(offsetKey(from))
		for offset := from; offset < h.End && maxBytes > 0; offset++ {
			entry, err := unseal(offsetKey(offset), sealed) // the checksum covers the offset, so it also detects a gap
			if err != nil {
				return err
			}

			records = append(records, decodeRecord(entry))
			maxBytes -= len(entry)
			_, sealed = cursor.Next()
		}
		return nil
	})
	return records, err
}

// Truncate implements replog.Log.
func (b *bucket) Truncate(end catalog.LogOffset) error {
	if end < b.Applied() {
		return tablet.ErrStateAhead // an operator has accepted a loss, so the server calls Reset
	}
	if err := b.Sync(); err != nil {
		return err
	}

	f, _, _ := b.current()
	h, err := f.update(func(t transaction, h *header) error {
		oldEnd := h.End
		h.End = end
		return t.deleteRecords(end, oldEnd)
	})
	if err != nil {
		return err
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	b.header = h
	b.loadedEnd = min(b.loadedEnd, end)
	return nil
}

func (t transaction) deleteRecords(from, end catalog.LogOffset) error {
	for offset := from; offset < end; offset++ {
		if err := t.tx.Bucket(logTable).Delete(offsetKey(offset)); err != nil {
			return err
		}
	}
	return nil
}

// Trim implements tablet.Trimmer. One transaction saves the rows and removes the records that they replace, so a
// crash cannot come between the two.
func (b *bucket) Trim(start catalog.LogOffset) error {
	start = min(start, b.Applied(), b.Start()+maxTrimRecords)
	if err := b.Sync(); err != nil {
		return err
	}

	b.mu.Lock()
	f := b.file
	writeRecent := b.recentWriter()
	b.mu.Unlock()

	h, err := f.update(func(t transaction, h *header) error {
		if err := writeRecent(t, h); err != nil {
			return err
		}
		oldStart := h.Start
		h.Start = max(oldStart, start)
		return t.deleteRecords(oldStart, start)
	})
	if err != nil {
		return err
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	b.header = h
	b.clearRecent()
	return nil
}

// Close implements replog.Log.
func (b *bucket) Close() error {
	b.store.forget(b.id)
	f, _, _ := b.current()
	err := f.db.Close()

	// A request that still has this bucket must fail, because CatchUp only updates the one that replaces it.
	b.mu.Lock()
	defer b.mu.Unlock()
	b.recent = nil
	return err
}
