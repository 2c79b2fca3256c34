package tabletserver

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"syscall"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

// sharedStore implements tablet.Store with one file per bucket, in a directory that all servers
// share. The leader locks the file, so its successor has to wait until it steps down or dies.
// The files of dropped partitions are kept, so that CheckShared sees every write.
type sharedStore struct {
	tablet.SharedStore
	tablet.ClaimDirectory
	dir    string
	server catalog.ServerID

	mu  sync.Mutex // also held during a write, so that Follow waits for it
	led map[routing.TableBucket]*sharedBucket
}

func newSharedStore(dir string, server catalog.ServerID) *sharedStore {
	return &sharedStore{
		ClaimDirectory: tablet.ClaimDirectory(dir), dir: dir, server: server, led: map[routing.TableBucket]*sharedBucket{},
	}
}

// sharedBucket is the open file of a bucket that the server leads. The file is never synced,
// because shared storage does not lose power.
type sharedBucket struct {
	file   *os.File
	epoch  catalog.LeaderEpoch
	values map[string]string
}

// keyValue is a row on shared storage.
type keyValue struct{ Key, Value string }

// sharedRecord is one line of a bucket's file, in JSON.
type sharedRecord struct {
	keyValue
	Server catalog.ServerID
	Epoch  catalog.LeaderEpoch
}

// Lead implements tablet.Store. It fails, and is retried, while the previous leader has the lock.
func (s *sharedStore) Lead(_ context.Context, r tablet.Replica) error {
	partition := filepath.Join(s.dir, fmt.Sprintf("%d-%d", r.Bucket.Table, r.Bucket.Partition))
	if err := os.MkdirAll(partition, 0o755); err != nil {
		return err
	}

	path := filepath.Join(partition, fmt.Sprint(r.Bucket.Bucket))
	file, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}

	b := &sharedBucket{file: file, epoch: r.LeaderEpoch, values: map[string]string{}}
	if err := b.lockAndLoad(); err != nil {
		return errors.Join(fmt.Errorf("open %s: %w", path, err), file.Close())
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.led[r.Bucket] = b
	return nil
}

// Follow implements tablet.Store. It releases the lock.
func (s *sharedStore) Follow(_ context.Context, r tablet.Replica) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	b := s.led[r.Bucket]
	if b == nil {
		return nil
	}
	delete(s.led, r.Bucket)
	return b.file.Close()
}

func (s *sharedStore) put(bucket routing.TableBucket, epoch catalog.LeaderEpoch, row keyValue) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	b := s.led[bucket]
	if b == nil || b.epoch != epoch {
		return catalog.ErrNotLeaderOrFollower
	}

	record := sharedRecord{keyValue: row, Server: s.server, Epoch: epoch}
	if err := json.NewEncoder(b.file).Encode(record); err != nil {
		return err
	}
	b.apply(row)
	return nil
}

func (s *sharedStore) get(bucket routing.TableBucket, epoch catalog.LeaderEpoch, key string) (string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	b := s.led[bucket]
	if b == nil || b.epoch != epoch {
		return "", catalog.ErrNotLeaderOrFollower
	}
	return b.values[key], nil
}

func (b *sharedBucket) apply(row keyValue) { b.values[row.Key] = row.Value }

func (b *sharedBucket) lockAndLoad() error {
	if err := syscall.Flock(int(b.file.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		return fmt.Errorf("lock the file: %w", err)
	}

	text, err := io.ReadAll(b.file)
	if err != nil {
		return err
	}

	text = trimPartialLine(text)
	records, err := decodeRecords(text)
	if err != nil {
		return err
	}

	for _, record := range records {
		b.apply(record.keyValue)
	}
	return b.file.Truncate(int64(len(text)))
}

// trimPartialLine removes the remains of a write that a kill has interrupted.
func trimPartialLine(text []byte) []byte { return text[:bytes.LastIndexByte(text, '\n')+1] }

func decodeRecords(text []byte) ([]sharedRecord, error) {
	var records []sharedRecord
	for line := range bytes.Lines(text) {
		var record sharedRecord
		if err := json.Unmarshal(line, &record); err != nil {
			return nil, fmt.Errorf("line %d: %w", len(records)+1, err)
		}
		records = append(records, record)
	}
	return records, nil
}
