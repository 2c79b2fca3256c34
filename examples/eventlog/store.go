package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	bolt "go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
	"github.com/stavedb/stave/tablet/replog"
)

// nameFormat has the IDs of a bucket, not the names of its table and partition, which can be reused.
const nameFormat = "%d/%d/%d"

// store implements replog.Store, with one bbolt bucket for each of Stave's. The transport provides Fetch.
type store struct {
	*replog.Transport

	db *bolt.DB
}

func openStore(dir string) (*store, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create --tablet-dir: %w", err)
	}
	db, err := bolt.Open(filepath.Join(dir, "events.db"), 0o600, &bolt.Options{Timeout: time.Second})
	if errors.Is(err, bolterrors.ErrTimeout) {
		return nil, fmt.Errorf("another process uses %s; stop it or change --tablet-dir", dir)
	}
	if err != nil {
		return nil, fmt.Errorf("open the events in %s: %w", dir, err)
	}
	return &store{db: db}, nil // the tablet server syncs dir when it creates its own file there
}

func (s *store) Close() error { return s.db.Close() }

// DiscardsDamage implements tablet.LenientStore. If its last meta page is damaged, bbolt silently opens the one before.
func (s *store) DiscardsDamage() bool { return true }

func (s *store) Open(id routing.TableBucket) (replog.Log, error) {
	l := &eventLog{db: s.db, name: fmt.Appendf(nil, nameFormat, id.Table, id.Partition, id.Bucket)}
	return l, l.update(func(*bolt.Bucket) error { return nil })
}

func (s *store) Delete(_ context.Context, d tablet.Deletion) error {
	return s.db.Update(func(tx *bolt.Tx) error {
		var covered [][]byte
		err := tx.ForEach(func(name []byte, _ *bolt.Bucket) error {
			var id routing.TableBucket
			_, err := fmt.Sscanf(string(name), nameFormat, &id.Table, &id.Partition, &id.Bucket)
			if err == nil && d.Covers(id) {
				covered = append(covered, bytes.Clone(name))
			}
			return err
		})
		for _, name := range covered {
			err = errors.Join(err, tx.DeleteBucket(name))
		}
		return err
	})
}

// eventLog implements replog.Log. A key is an offset, and a value has a checksum, the epoch and the event. The sequence
// of the bbolt bucket is the end of the log, so a missing record is noticed.
type eventLog struct {
	db   *bolt.DB
	name []byte
	end  atomic.Int64
}

// headerBytes is the size of the checksum and the epoch.
const headerBytes = 8

func keyOf(offset catalog.LogOffset) []byte {
	return binary.BigEndian.AppendUint64(nil, uint64(offset))
}

// update runs one transaction, which is atomic and durable.
func (l *eventLog) update(change func(*bolt.Bucket) error) error {
	var end uint64
	err := l.db.Update(func(tx *bolt.Tx) error {
		b, err := tx.CreateBucketIfNotExists(l.name)
		if err != nil {
			return err
		}
		err = change(b)
		end = b.Sequence()
		return err
	})
	if err == nil {
		l.end.Store(int64(end))
	}
	return err
}

func (l *eventLog) Append(records []replog.Record) error {
	return l.update(func(b *bolt.Bucket) error {
		for i, r := range records {
			value := binary.BigEndian.AppendUint32(make([]byte, 4), uint32(r.Epoch))
			value = append(value, r.Data...)
			binary.BigEndian.PutUint32(value, crc32.ChecksumIEEE(value[4:]))
			if err := b.Put(keyOf(l.End()+catalog.LogOffset(i)), value); err != nil {
				return err
			}
		}
		return b.SetSequence(uint64(l.End()) + uint64(len(records)))
	})
}

func (l *eventLog) Read(from catalog.LogOffset, maxBytes int) (records []replog.Record, err error) {
	err = l.db.View(func(tx *bolt.Tx) error {
		b := tx.Bucket(l.name)
		for offset := from; offset < l.End() && (offset == from || maxBytes > 0); offset++ {
			value := b.Get(keyOf(offset))
			if len(value) < headerBytes || binary.BigEndian.Uint32(value) != crc32.ChecksumIEEE(value[4:]) {
				return fmt.Errorf("record %d of bucket %s is damaged", offset, l.name)
			}

			epoch := catalog.LeaderEpoch(binary.BigEndian.Uint32(value[4:]))
			records = append(records, replog.Record{Epoch: epoch, Data: bytes.Clone(value[headerBytes:])})
			maxBytes -= len(value)
		}
		return nil
	})
	return records, err
}

func (l *eventLog) Truncate(end catalog.LogOffset) error {
	return l.update(func(b *bolt.Bucket) error {
		for offset := end; offset < l.End(); offset++ {
			if err := b.Delete(keyOf(offset)); err != nil {
				return err
			}
		}
		return b.SetSequence(uint64(min(end, l.End())))
	})
}

func (l *eventLog) End() catalog.LogOffset { return catalog.LogOffset(l.end.Load()) }
func (l *eventLog) Sync() error            { return nil }
func (l *eventLog) Close() error           { return nil }
