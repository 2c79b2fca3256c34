package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
	"github.com/stavedb/stave/tablet/replog"
)

// fileNameFormat has the IDs of a bucket, not the names of its table and partition, which can be reused.
const fileNameFormat = "bucket_%d_%d_%d.db"

// store implements replog.Store with one file for each bucket. A damaged file therefore affects only one replica.
type store struct {
	*replog.Transport

	dir string
	// server is nil until the tablet server has started.
	server atomic.Pointer[replog.Server]

	mu   sync.Mutex
	open map[routing.TableBucket]*bucket
}

func newStore(dir string, transport *replog.Transport) *store {
	return &store{Transport: transport, dir: dir, open: map[routing.TableBucket]*bucket{}}
}

// Open implements replog.Store.
func (s *store) Open(id routing.TableBucket) (replog.Log, error) {
	path := filepath.Join(s.dir, fmt.Sprintf(fileNameFormat, id.Table, id.Partition, id.Bucket))
	b := &bucket{id: id, path: path, store: s}
	if err := b.load(); err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.open[id] = b
	return b, nil
}

// find returns an open bucket. That does not mean that this server may serve it.
func (s *store) find(id routing.TableBucket) (*bucket, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if b := s.open[id]; b != nil {
		return b, nil
	}
	return nil, &catalog.Error{Code: catalog.ErrNotLeaderOrFollower, Message: "the bucket is not open on this server"}
}

func (s *store) all() map[routing.TableBucket]*bucket {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.open)
}

func (s *store) forget(id routing.TableBucket) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.open, id)
}

// Delete implements replog.Store. It also removes the remains of an interrupted copy, whose name has a suffix.
func (s *store) Delete(_ context.Context, d tablet.Deletion) error {
	files, err := os.ReadDir(s.dir)
	if err != nil {
		return err
	}

	for _, file := range files {
		var id routing.TableBucket
		_, err := fmt.Sscanf(file.Name(), fileNameFormat, &id.Table, &id.Partition, &id.Bucket)
		isBucket := err == nil
		if !isBucket || !d.Covers(id) {
			continue
		}
		if err := removeIfExists(filepath.Join(s.dir, file.Name())); err != nil {
			return err
		}
	}
	return syncDir(s.dir)
}

func removeIfExists(path string) error {
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// syncDir makes the creation, renaming or removal of a file durable.
func syncDir(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	syncErr := dir.Sync()
	return errors.Join(syncErr, dir.Close())
}
