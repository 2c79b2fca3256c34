package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet/replog"
)

const (
	// batchBytes limits the rows that are copied at a time.
	batchBytes  = 512 << 10
	copyTimeout = 10 * time.Second
)

// row is a key with its value.
type row struct{ Key, Value []byte }

// encode returns the data of the row's record: the length of the key in two bytes, the key, and the value.
func (r row) encode() []byte {
	data := binary.BigEndian.AppendUint16(nil, uint16(len(r.Key)))
	data = append(data, r.Key...)
	return append(data, r.Value...)
}

func decodeRow(data []byte) (row, error) {
	const lengthBytes = 2
	if len(data) < lengthBytes {
		return row{}, fmt.Errorf("a record has %d bytes, want at least %d", len(data), lengthBytes)
	}
	keyEnd := lengthBytes + int(binary.BigEndian.Uint16(data))
	if keyEnd > len(data) {
		return row{}, fmt.Errorf("a record has %d bytes, but its key ends at %d", len(data), keyEnd)
	}
	return row{Key: data[lengthBytes:keyEnd], Value: data[keyEnd:]}, nil
}

// Applied implements replog.Applier.
func (b *bucket) Applied() catalog.LogOffset {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.applied
}

// Apply implements replog.Applier.
func (b *bucket) Apply(record replog.Record) error {
	b.mu.Lock()
	defer b.mu.Unlock()

	if isMarker := len(record.Data) == 0; !isMarker {
		r, err := decodeRow(record.Data)
		if err != nil {
			return err
		}
		b.recent[string(r.Key)] = r.Value
	}
	b.applied++
	return nil
}

// get returns the value of a key, as of the last call of Apply.
func (b *bucket) get(key []byte) (value []byte, found bool, err error) {
	b.mu.Lock()
	f := b.file
	value, found = b.recent[string(key)]
	b.mu.Unlock()
	if found {
		return value, true, nil
	}

	err = f.view(func(t transaction) (err error) {
		value, found, err = t.get(rowsTable, key)
		return err
	})
	return value, found, err
}

func (t transaction) putRow(h *header, r row) error {
	if t.tx.Bucket(rowsTable).Get(r.Key) == nil {
		h.Rows++
	}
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

// Reset implements tablet.Trimmer. It copies the leader's rows into a new file, which then replaces the old one.
func (b *bucket) Reset(ctx context.Context, addr string, start catalog.LogOffset) error {
	temporary := b.path + ".copy"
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

// copyFromLeader relies on the leader to postpone Trim while a follower copies. If that has taken too long, the pages
// do not match, and the tablet server starts again.
//
// The rows may be ahead of start, but all records from there on are applied again, which has the same result. Skipping
// them would lose new writes if this replica had to lead before it had caught up, because those reuse the offsets.
func (b *bucket) copyFromLeader(ctx context.Context, addr string, start catalog.LogOffset, to file) error {
	request := copyRequest{Bucket: b.id}
	var asOf catalog.LogOffset
	for {
		var page copyResponse
		call, cancel := context.WithTimeout(ctx, copyTimeout)
		err := b.store.peers.callJSON(call, addr, "/peer/rows", request, &page)
		cancel()
		if err != nil {
			return err
		}

		h, err := to.update(func(t transaction, h *header) error {
			if request.After == nil {
				*h = header{Start: start, End: start, Saved: start}
				asOf = max(start, page.Saved)
			}
			if page.Saved != asOf {
				return fmt.Errorf("the leader's rows are as of offset %d, want %d", page.Saved, asOf)
			}
			for _, r := range page.Rows {
				if err := t.putRow(h, r); err != nil {
					return err
				}
			}
			return nil
		})

		switch {
		case err != nil:
			return err
		case h.Rows == page.Total:
			return nil
		case len(page.Rows) == 0:
			return fmt.Errorf("the leader has sent %d of %d rows", h.Rows, page.Total)
		}
		request.After = page.Rows[len(page.Rows)-1].Key
	}
}
