package demo

import (
	"context"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
	"github.com/stavedb/stave/tablet/replog"
)

// rowBytes is the size of an encoded row.
const rowBytes = 16

// row is a key with its value. Writers overwrite a fixed set of keys, which limits the memory.
type row struct {
	id int64
	// version is higher in each write.
	version int64
}

func (r row) encode() []byte {
	data := binary.BigEndian.AppendUint64(nil, uint64(r.id))
	return binary.BigEndian.AppendUint64(data, uint64(r.version))
}

// decodeRow reverses row.encode. Only the demo's own writers can reach the servers, so all rows are valid.
func decodeRow(data []byte) row {
	return row{
		id:      int64(binary.BigEndian.Uint64(data)),
		version: int64(binary.BigEndian.Uint64(data[rowBytes/2:])),
	}
}

// store keeps the replicas of one server in memory. It implements replog.Store, tablet.Resharder and tablet.Sizer.
type store struct {
	server *server

	mu      sync.Mutex
	buckets map[routing.TableBucket]*bucket
}

func newStore(s *server) *store {
	return &store{server: s, buckets: map[routing.TableBucket]*bucket{}}
}

// Open implements replog.Store.
func (s *store) Open(id routing.TableBucket) (replog.Log, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.buckets[id] == nil {
		s.buckets[id] = &bucket{id: id, peers: s.server.group, versions: map[int64]int64{}}
	}
	return s.buckets[id], nil
}

// Delete implements replog.Store.
func (s *store) Delete(_ context.Context, d tablet.Deletion) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.buckets, func(id routing.TableBucket, _ *bucket) bool { return d.Covers(id) })
	return nil
}

// Fetch implements replog.Store.
func (s *store) Fetch(ctx context.Context, addr string, request []byte) ([]byte, error) {
	peer, err := s.server.group.dial(addr)
	if err != nil {
		return nil, err
	}
	return peer.ServeFetch(ctx, request)
}

// Columns implements tablet.Resharder.
func (s *store) Columns(source tablet.Replica, data []byte) ([]routing.Value, error) {
	return columnsOf(source.Partition, decodeRow(data).id), nil
}

// ReadState implements tablet.Resharder. A bucket has few rows, so they fit in one page.
func (s *store) ReadState(
	ctx context.Context, source tablet.Replica, _ []byte, emit func(tablet.StatePage) error,
) error {
	self, err := s.server.group.dial(s.server.addr)
	if err != nil {
		return err
	}
	if _, err := self.CatchUpReplica(ctx, source.Bucket); err != nil {
		return err
	}
	b, err := s.find(source.Bucket)
	if err != nil {
		return err
	}

	// Any cursor says that the page may be copied again.
	versions, applied := b.state()
	page := tablet.StatePage{Offset: applied, Cursor: []byte("all")}
	for id, version := range versions {
		page.Rows = append(page.Rows, row{id: id, version: version}.encode())
	}
	return emit(page)
}

// Size implements tablet.Sizer.
func (s *store) Size(r tablet.Replica) (bytes int64, ok bool) {
	if r.Table == clicks {
		return s.server.group.history.size(r)
	}

	b, err := s.find(r.Bucket)
	if err != nil {
		return 0, false
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	return int64(len(b.versions)) * rowBytes, true
}

func (s *store) find(id routing.TableBucket) (*bucket, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if b := s.buckets[id]; b != nil {
		return b, nil
	}
	return nil, &catalog.Error{Code: catalog.ErrNotLeaderOrFollower, Message: id.String() + " is not on this server"}
}

func (s *store) all() []*bucket {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.buckets))
}

// bucket is one replica: a log, and the rows that result from its committed records. It implements replog.Log,
// replog.Applier and tablet.Trimmer.
type bucket struct {
	id    routing.TableBucket
	peers *servers

	mu      sync.Mutex
	start   catalog.LogOffset // the offset of records[0]
	records []replog.Record
	// versions has the version of each row ID, as of the records before applied.
	versions map[int64]int64
	applied  catalog.LogOffset
}

// get returns the version of a row, or 0 if there is no such row.
func (b *bucket) get(id int64) int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.versions[id]
}

// state returns a copy of the rows, and the offset of the first record that they do not reflect.
func (b *bucket) state() (versions map[int64]int64, applied catalog.LogOffset) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return maps.Clone(b.versions), b.applied
}

// Start implements tablet.Trimmer.
func (b *bucket) Start() catalog.LogOffset {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.start
}

// End implements replog.Log.
func (b *bucket) End() catalog.LogOffset {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.start + catalog.LogOffset(len(b.records))
}

// Read implements replog.Log.
func (b *bucket) Read(from catalog.LogOffset, _ int) ([]replog.Record, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return []replog.Record{b.records[from-b.start]}, nil
}

// Append implements replog.Log.
func (b *bucket) Append(records []replog.Record) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.records = append(b.records, records...)
	return nil
}

// Truncate implements replog.Log.
func (b *bucket) Truncate(end catalog.LogOffset) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if end < b.applied {
		return tablet.ErrStateAhead
	}

	b.records = b.records[:end-b.start]
	return nil
}

// Trim implements tablet.Trimmer.
func (b *bucket) Trim(start catalog.LogOffset) error {
	b.mu.Lock()
	defer b.mu.Unlock()

	start = max(min(start, b.applied), b.start)
	b.records = slices.Clone(b.records[start-b.start:]) // a copy frees the removed records
	b.start = start
	return nil
}

// Reset implements tablet.Trimmer. The leader's rows may be ahead of start, but applying a record again is harmless.
func (b *bucket) Reset(_ context.Context, addr string, start catalog.LogOffset) error {
	leader, err := b.peers.dial(addr)
	if err != nil {
		return err
	}
	source, err := leader.store.find(b.id)
	if err != nil {
		return err
	}
	versions, applied := source.state()
	if applied < start {
		return fmt.Errorf("the leader's rows are as of offset %d, want at least %d", applied, start)
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	b.start = start
	b.records = nil
	b.versions = versions
	b.applied = start
	return nil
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

	b.applied++
	if isMarker := len(record.Data) == 0; isMarker {
		return nil
	}

	r := decodeRow(record.Data)
	b.versions[r.id] = r.version
	return nil
}

// Sync implements replog.Log. Memory stands for a disk here, so there is nothing to do.
func (b *bucket) Sync() error { return nil }

// Close implements replog.Log. The bucket stays in its store until it is deleted.
func (b *bucket) Close() error { return nil }
