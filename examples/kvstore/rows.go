package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet/replog"
)

const (
	// batchBytes limits the rows that are copied at a time.
	batchBytes  = 512 << 10
	copyTimeout = 10 * time.Second

	// maxRecentBytes limits the memory of a bucket's unsaved rows. Each counts rowOverheadBytes besides its record.
	maxRecentBytes   = 1 << 20
	rowOverheadBytes = 100

	// deletedBit is set in the key length of a record that deletes its row.
	deletedBit = 1 << 15
)

// row is a key with its value, or the deletion of a key.
type row struct {
	Key, Value []byte
	IsDeleted  bool `json:",omitzero"`
}

// encode returns the data of the row's record: the length of the key in two bytes, the key, and the value.
func (r row) encode() []byte {
	length := uint16(len(r.Key))
	if r.IsDeleted {
		length |= deletedBit
	}

	data := binary.BigEndian.AppendUint16(nil, length)
	data = append(data, r.Key...)
	return append(data, r.Value...)
}

func decodeRow(data []byte) (row, error) {
	const lengthBytes = 2
	if len(data) < lengthBytes {
		return row{}, fmt.Errorf("a record has %d bytes, want at least %d", len(data), lengthBytes)
	}
	length := binary.BigEndian.Uint16(data)
	keyEnd := lengthBytes + int(length&^deletedBit)
	if keyEnd > len(data) {
		return row{}, fmt.Errorf("a record has %d bytes, but its key ends at %d", len(data), keyEnd)
	}
	return row{Key: data[lengthBytes:keyEnd], Value: data[keyEnd:], IsDeleted: length&deletedBit != 0}, nil
}

// Applied implements replog.Applier.
func (b *bucket) Applied() catalog.LogOffset {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.applied
}

// Apply implements replog.Applier.
func (b *bucket) Apply(record replog.Record) error {
	if err := b.limitRecent(); err != nil {
		return err
	}

	if isMarker := len(record.Data) == 0; isMarker {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.applied++
		return nil
	}

	r, err := decodeRow(record.Data)
	if err != nil {
		return err
	}
	oldValue, found, err := b.get(r.Key)
	if err != nil {
		return err
	}
	old := row{Key: r.Key, Value: oldValue, IsDeleted: !found}

	b.mu.Lock()
	defer b.mu.Unlock()
	b.recent[string(r.Key)] = r
	b.recentBytes += rowOverheadBytes + len(record.Data)
	b.rowBytes += r.size() - old.size()
	b.applied++
	return nil
}

// limitRecent saves the recent rows if there are many. Trim saves them too, but a reshard or a follower can postpone it
// for a long time.
func (b *bucket) limitRecent() error {
	b.mu.Lock()
	isFull := b.recentBytes >= maxRecentBytes
	b.mu.Unlock()
	if !isFull {
		return nil
	}

	isSaved, err := b.saveRecent()
	if isSaved {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.clearRecent()
	}
	return err
}

// saveRecent writes the recent rows to the file, unless a crash could then leave them ahead of the log.
func (b *bucket) saveRecent() (isSaved bool, err error) {
	b.mu.Lock()
	f := b.file
	isSynced := b.applied <= b.header.End
	write := b.recentWriter()
	b.mu.Unlock()
	if !isSynced {
		return false, nil
	}

	// Sync can run meanwhile, so b.header is left to it.
	_, err = f.update(write)
	return err == nil, err
}

// recentWriter returns a function that adds the current recent rows to a transaction, unless newer ones were saved by
// then. The caller must hold b.mu.
func (b *bucket) recentWriter() func(transaction, *header) error {
	rows := slices.Collect(maps.Values(b.recent))
	applied := b.applied
	return func(t transaction, h *header) error {
		if applied < h.Saved {
			return nil
		}

		slices.SortFunc(rows, func(a, b row) int { return bytes.Compare(a.Key, b.Key) }) // bbolt inserts much faster
		for _, r := range rows {
			if err := t.writeRow(h, r); err != nil {
				return err
			}
		}
		h.Saved = applied
		return nil
	}
}

// clearRecent forgets the rows that have been saved. The caller must hold b.mu.
func (b *bucket) clearRecent() {
	b.recent = map[string]row{}
	b.recentBytes = 0
}

// get returns the value of a key, as of the last call of Apply.
func (b *bucket) get(key []byte) (value []byte, found bool, err error) {
	b.mu.Lock()
	f := b.file
	r, isRecent := b.recent[string(key)]
	b.mu.Unlock()
	if isRecent {
		return r.Value, !r.IsDeleted, nil
	}

	err = f.view(func(t transaction) (err error) {
		value, found, err = t.get(rowsTable, key)
		return err
	})
	return value, found, err
}

func (t transaction) writeRow(h *header, r row) error {
	rows := t.tx.Bucket(rowsTable)
	if rows.Get(r.Key) != nil {
		h.Rows--
	}
	if r.IsDeleted {
		return rows.Delete(r.Key)
	}

	h.Rows++
	return t.put(rowsTable, r.Key, r.Value)
}

// copyRequest requests the saved rows whose keys are greater than After.
type copyRequest struct {
	Bucket routing.TableBucket
	After  []byte
}

// copyResponse has some saved rows, or none after the last one. Saved and Total describe all of them.
type copyResponse struct {
	Rows  []row
	Saved catalog.LogOffset
	Total int64
}

// savedRows returns one page, so that a slow follower does not keep a transaction open.
func (b *bucket) savedRows(after []byte) (page copyResponse, err error) {
	f, _, _ := b.current()
	err = f.view(func(t transaction) error {
		h, err := t.header()
		if err != nil {
			return err
		}
		page.Saved = h.Saved
		page.Total = h.Rows

		size := 0
		cursor := t.tx.Bucket(rowsTable).Cursor()
		for key, sealed := cursor.Seek(append(after, 0)); key != nil && size < batchBytes; key, sealed = cursor.Next() {
			value, err := unseal(key, sealed)
			if err != nil {
				return err
			}
			page.Rows = append(page.Rows, row{Key: bytes.Clone(key), Value: value})
			size += len(key) + len(sealed)
		}
		return nil
	})
	return page, err
}

// forEachPage visits the saved rows of a bucket whose keys are greater than from. They can change meanwhile. Applying the
// records from the offset of the first page on makes them consistent.
func forEachPage(from []byte, read func(after []byte) (copyResponse, error), visit func(copyResponse) error) error {
	after := from
	var first catalog.LogOffset
	var count int64
	for {
		page, err := read(after)
		if err != nil {
			return err
		}
		if count == 0 {
			first = page.Saved
		}
		if page.Saved < first {
			return fmt.Errorf("the rows have gone back from offset %d to %d", first, page.Saved)
		}

		if err := visit(page); err != nil {
			return err
		}
		count += int64(len(page.Rows))

		canCount := from == nil && page.Saved == first
		isPastEnd := len(page.Rows) == 0
		switch {
		case canCount && count == page.Total, !canCount && isPastEnd:
			return nil
		case isPastEnd:
			return fmt.Errorf("%w: %d rows were found, want %d", errDamaged, count, page.Total)
		}
		after = page.Rows[len(page.Rows)-1].Key
	}
}

// Reset implements tablet.Trimmer. It copies the leader's rows into a new file, which then replaces the old one.
func (b *bucket) Reset(ctx context.Context, addr string, start catalog.LogOffset) error {
	temporary := b.path + copySuffix
	if err := removeIfExists(temporary); err != nil {
		return err
	}
	f, err := openFile(temporary)
	if err != nil {
		return err
	}
	copyErr := b.copyFromLeader(ctx, addr, start, f)
	if err := errors.Join(copyErr, f.db.Close()); err != nil {
		return err
	}

	old, _, _ := b.current()
	if err := old.db.Close(); err != nil {
		return err
	}
	if err := os.Rename(temporary, b.path); err != nil {
		return err
	}
	return b.load()
}

// copyFromLeader relies on the leader to postpone Trim while a follower copies. If that has taken too long, the tablet
// server starts again.
//
// The rows may be ahead of start, but all records from there on are applied again, which has the same result. Skipping
// them would lose new writes if this replica had to lead before it had caught up, because those reuse the offsets.
func (b *bucket) copyFromLeader(ctx context.Context, addr string, start catalog.LogOffset, to file) error {
	read := func(after []byte) (copyResponse, error) {
		ctx, cancel := context.WithTimeout(ctx, copyTimeout)
		defer cancel()
		return copyCall.Do(ctx, b.store.Transport, addr, copyRequest{Bucket: b.id, After: after})
	}

	return forEachPage(nil, read, func(page copyResponse) error {
		if page.Saved < start {
			return fmt.Errorf("the leader's rows are as of offset %d, want at least %d", page.Saved, start)
		}

		_, err := to.update(func(t transaction, h *header) error {
			*h = header{Start: start, End: start, Saved: start, Rows: h.Rows}
			for _, r := range page.Rows {
				if err := t.writeRow(h, r); err != nil {
					return err
				}
			}
			return nil
		})
		return err
	})
}
