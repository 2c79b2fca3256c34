// Package sharedlog is a short tablet server on shared storage. Each bucket is a log file in a directory that all
// servers share, and the leader epoch fences the writes of a former leader.
//
// Start with store.go, which implements tablet.Store and the fence. record.go has the file format, server.go serves
// requests, and client.go sends them.
//
// This package is unstable, because it is an example.
package sharedlog

import (
	"context"
	"encoding/binary"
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

var errNotLeader = &catalog.Error{Code: catalog.ErrNotLeaderOrFollower, Message: "another server leads the bucket"}

// store implements tablet.Store and tablet.Sealer.
type store struct {
	tablet.SharedStore
	// ClaimDirectory keeps other clusters, which use the same table IDs, away from the files.
	tablet.ClaimDirectory
	dir string

	// A request holds mu for reading from its check until its end, so that Follow and Seal wait for it.
	mu  sync.RWMutex
	led map[routing.TableBucket]*bucket
}

func newStore(dir string) *store {
	return &store{ClaimDirectory: tablet.ClaimDirectory(dir), dir: dir, led: map[routing.TableBucket]*bucket{}}
}

// Lead raises the bucket's fence, and then loads its rows. No former leader can add any afterward.
func (s *store) Lead(_ context.Context, r tablet.Replica) error {
	partition := "all"
	if r.Bucket.Partition != routing.NoPartition {
		partition = fmt.Sprint(r.Bucket.Partition)
	}
	dir := filepath.Join(s.dir, fmt.Sprint(r.Bucket.Table), partition)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}

	b := &bucket{path: filepath.Join(dir, fmt.Sprint(r.Bucket.Bucket)), server: r.Leader}
	if err := b.withFence(r.LeaderEpoch, b.load); err != nil {
		return err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.led[r.Bucket] = b
	return nil
}

// Follow forgets the bucket's rows, which the next leader continues.
func (s *store) Follow(_ context.Context, r tablet.Replica) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.led, r.Bucket)
	return nil
}

// Delete removes the files of a dropped table or partition.
func (s *store) Delete(_ context.Context, d tablet.Deletion) error {
	dir := filepath.Join(s.dir, fmt.Sprint(d.Table))
	if d.Partition.Set {
		dir = filepath.Join(dir, fmt.Sprint(d.Partition.V))
	}
	return os.RemoveAll(dir)
}

// Seal returns the end of the bucket's log, so that an expired partition can be dropped once a lake has its rows.
func (s *store) Seal(_ context.Context, r tablet.Replica) (catalog.LogPosition, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	b := s.led[r.Bucket]
	if b == nil {
		return catalog.LogPosition{}, errNotLeader
	}
	return endOf(b.records), nil
}

// bucket is the leader's view of the files PATH.log and PATH.epoch.
type bucket struct {
	path   string
	server catalog.ServerID

	mu      sync.Mutex
	records []record
	size    int64 // the bytes of the records in the file
}

// withFence calls use with the log file, unless the bucket has seen a higher epoch. A file lock makes the comparison
// and the call one step. An object store or a database would use a conditional write.
func (b *bucket) withFence(epoch catalog.LeaderEpoch, use func(log *os.File) error) (err error) {
	log, err := os.OpenFile(b.path+".log", os.O_RDWR|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, log.Close()) }() // releases the lock

	if err := syscall.Flock(int(log.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		return fmt.Errorf("%w: lock %s: %w", catalog.ErrLeaderNotAvailable, log.Name(), err)
	}
	if err := raiseFence(b.path+".epoch", epoch); err != nil {
		return err
	}
	return use(log)
}

// raiseFence stores the highest epoch that it has seen, and rejects any lower one.
func raiseFence(path string, epoch catalog.LeaderEpoch) (err error) {
	fence, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, fence.Close()) }()

	var highest catalog.LeaderEpoch
	if err := binary.Read(fence, binary.LittleEndian, &highest); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	if epoch < highest {
		return errNotLeader
	}
	if epoch == highest {
		return nil
	}

	if _, err := fence.WriteAt(binary.LittleEndian.AppendUint32(nil, uint32(epoch)), 0); err != nil {
		return err
	}
	return fence.Sync()
}

func (b *bucket) load(log *os.File) error {
	data, err := io.ReadAll(log)
	if err != nil {
		return err
	}

	b.records, b.size = decodeRecords(data)
	return log.Sync() // the former leader may have crashed before its sync
}

// append stores rows durably. The epoch is the one for which the request has passed its check.
func (b *bucket) append(epoch catalog.LeaderEpoch, rows []Row) error {
	var records []record
	var data []byte
	for _, row := range rows {
		r := record{Row: row, epoch: epoch}
		records = append(records, r)
		data = r.appendTo(data, b.server)
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	return b.withFence(epoch, func(log *os.File) error {
		if err := log.Truncate(b.size); err != nil { // removes what a crash or a failed write has left
			return err
		}
		if _, err := log.WriteAt(data, b.size); err != nil {
			return err
		}
		if err := log.Sync(); err != nil {
			return err
		}

		b.records = append(b.records, records...)
		b.size += int64(len(data))
		return nil
	})
}

// read returns the rows after a position.
func (b *bucket) read(from catalog.LogPosition) readResponse {
	b.mu.Lock()
	defer b.mu.Unlock()

	if resume := resumeAt(b.records, from); resume.Offset != from.Offset {
		return readResponse{Result: routing.ReadResult{Next: resume, IsMissing: true}}
	}

	end := endOf(b.records)
	response := readResponse{Result: routing.ReadResult{Next: end, End: end.Offset}}
	for _, r := range b.records[from.Offset:] {
		response.Rows = append(response.Rows, r.Row)
	}
	return response
}
