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

// copySuffix follows the name of a bucket's file while a copy is received.
const copySuffix = ".copy"

// store implements replog.Store with one file for each bucket. A damaged file therefore affects only one replica.
type store struct {
	*replog.Transport

	dir string
	// server is nil until the tablet server has started.
	server atomic.Pointer[replog.Server]

	// stored has the buckets that may have a file. Until isIndexed is set, it lacks those that have not been opened.
	stored    bucketIndex
	isIndexed atomic.Bool

	mu   sync.Mutex
	open map[routing.TableBucket]*bucket
}

func newStore(dir string, transport *replog.Transport) *store {
	return &store{
		Transport: transport, dir: dir, open: map[routing.TableBucket]*bucket{},
		stored: bucketIndex{buckets: map[tablet.Deletion]map[routing.TableBucket]bool{}},
	}
}

// Open implements replog.Store.
func (s *store) Open(id routing.TableBucket) (replog.Log, error) {
	s.stored.add(id)
	path := s.pathOf(id)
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

// Delete implements replog.Store.
func (s *store) Delete(_ context.Context, d tablet.Deletion) error {
	if err := s.indexFiles(); err != nil {
		return err
	}

	for _, id := range s.stored.covered(d) {
		path := s.pathOf(id)
		for _, name := range []string{path + copySuffix, path} {
			if err := removeIfExists(name); err != nil {
				return err
			}
		}
		s.stored.remove(id)
	}
	return syncDir(s.dir)
}

// indexFiles adds the files of earlier runs to s.stored. It reads the directory only once, because a purge can consist
// of as many deletions as there are files.
func (s *store) indexFiles() error {
	if s.isIndexed.Load() {
		return nil
	}
	files, err := os.ReadDir(s.dir)
	if err != nil {
		return err
	}

	for _, file := range files {
		var id routing.TableBucket
		if _, err := fmt.Sscanf(file.Name(), fileNameFormat, &id.Table, &id.Partition, &id.Bucket); err == nil {
			s.stored.add(id)
		}
	}
	s.isIndexed.Store(true)
	return nil
}

func (s *store) pathOf(id routing.TableBucket) string {
	return filepath.Join(s.dir, fmt.Sprintf(fileNameFormat, id.Table, id.Partition, id.Bucket))
}

// bucketIndex finds the buckets that a deletion covers. It is safe for concurrent use.
type bucketIndex struct {
	mu sync.Mutex
	// buckets has each bucket under the deletion of its table, and under that of its partition.
	buckets map[tablet.Deletion]map[routing.TableBucket]bool
}

func indexKeys(id routing.TableBucket) []tablet.Deletion {
	return []tablet.Deletion{{Table: id.Table}, {Table: id.Table, Partition: catalog.Some(id.Partition)}}
}

func (x *bucketIndex) add(id routing.TableBucket) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, key := range indexKeys(id) {
		if x.buckets[key] == nil {
			x.buckets[key] = map[routing.TableBucket]bool{}
		}
		x.buckets[key][id] = true
	}
}

func (x *bucketIndex) remove(id routing.TableBucket) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, key := range indexKeys(id) {
		delete(x.buckets[key], id)
		if len(x.buckets[key]) == 0 {
			delete(x.buckets, key)
		}
	}
}

func (x *bucketIndex) covered(d tablet.Deletion) (ids []routing.TableBucket) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for id := range x.buckets[tablet.Deletion{Table: d.Table, Partition: d.Partition}] {
		if d.Covers(id) {
			ids = append(ids, id)
		}
	}
	return ids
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
