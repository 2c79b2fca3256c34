package lifecycle

import (
	"cmp"
	"context"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

// storage is the shared storage of all tablet servers, and records how much of it the lake has. It fails the test if a
// key is written to a second bucket, or if a row is deleted before it is tiered.
type storage struct {
	tablet.SharedStore

	t *testing.T

	mu         sync.Mutex
	claims     map[string]string
	partitions map[catalog.PartitionID]*storedPartition
}

// storedPartition is a partition that has received rows.
type storedPartition struct {
	table     catalog.TableID
	name      string
	needsLake bool
	bucketOf  map[int64]int32
	// ends and tiered are the offsets of each bucket in the storage and in the lake.
	ends, tiered []catalog.LogOffset
	// epochs has the leader epoch of each row of each bucket.
	epochs     [][]catalog.LeaderEpoch
	lastTiered day
	isDeleted  bool
}

func (p *storedPartition) awaitsLake() bool { return p.needsLake && !slices.Equal(p.ends, p.tiered) }

func (p *storedPartition) position(bucket int, offset catalog.LogOffset) catalog.LogPosition {
	if offset == 0 {
		return catalog.LogPosition{}
	}
	return catalog.LogPosition{Offset: offset, Epoch: p.epochs[bucket][offset-1]}
}

func (s *storage) Claim(_ context.Context, name, record string, replace bool) (string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, exists := s.claims[name]; !exists || replace {
		s.claims[name] = record
	}
	return s.claims[name], nil
}

func (s *storage) Claims(_ context.Context, directory string) (map[string]string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	records := maps.Clone(s.claims)
	maps.DeleteFunc(records, func(name, _ string) bool { return path.Dir(name) != directory })
	return records, nil
}

func (s *storage) Release(_ context.Context, directory string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.claims, func(name, _ string) bool { return strings.HasPrefix(name, directory+"/") })
	return nil
}

// write executes a request as a tablet server does. The lock makes Seal wait for a write that has passed its check.
func (s *storage) write(server *tablet.Server, req routing.Request, r row) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := server.Check(req); err != nil {
		return err
	}

	id := req.Bucket
	replica, _ := server.Replica(id)
	if replica.Table != r.table.path || replica.Partition != r.day.String() {
		s.t.Errorf("%s was written to partition %s of %s", r, replica.Partition, replica.Table)
	}

	p := s.partitions[id.Partition]
	if p == nil {
		p = &storedPartition{
			table: id.Table, name: replica.Table + "/" + replica.Partition, needsLake: r.table.lake != nil,
			bucketOf: map[int64]int32{},
			ends:     make([]catalog.LogOffset, replica.Count), tiered: make([]catalog.LogOffset, replica.Count),
			epochs: make([][]catalog.LeaderEpoch, replica.Count),
		}
		s.partitions[id.Partition] = p
	}
	if p.isDeleted {
		s.t.Errorf("%s was written to a deleted partition", r)
	}
	if earlier, ok := p.bucketOf[r.key]; ok && earlier != id.Bucket {
		s.t.Errorf("%s is in the buckets %d and %d", r, earlier, id.Bucket)
	}

	p.bucketOf[r.key] = id.Bucket
	p.ends[id.Bucket]++
	p.epochs[id.Bucket] = append(p.epochs[id.Bucket], replica.LeaderEpoch)
	return nil
}

func (s *storage) Seal(_ context.Context, r tablet.Replica) (catalog.LogPosition, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p := s.partitions[r.Bucket.Partition]; p != nil {
		return p.position(int(r.Bucket.Bucket), p.ends[r.Bucket.Bucket]), nil
	}
	return catalog.LogPosition{}, nil
}

func (s *storage) Delete(_ context.Context, d tablet.Deletion) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for id, p := range s.partitions {
		if p.isDeleted || !d.Covers(routing.TableBucket{Table: p.table, Partition: id}) {
			continue
		}
		if p.awaitsLake() {
			s.t.Errorf("%s was deleted with the offsets %v, but the lake is at %v", p.name, p.ends, p.tiered)
		}
		p.isDeleted = true
	}
	return nil
}

// tier copies rows of a table to the lake, and returns the offsets to commit. The function decides how many of a
// bucket's remaining rows are copied.
func (s *storage) tier(table catalog.TableID, today day, count func(remaining int) int) (out []catalog.LakeOffsets) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for id, p := range s.partitions {
		if p.table == table && p.awaitsLake() {
			out = append(out, catalog.LakeOffsets{Partition: catalog.Some(id)})
		}
	}
	slices.SortFunc(out, func(a, b catalog.LakeOffsets) int { return cmp.Compare(a.Partition.V, b.Partition.V) })

	for i := range out {
		p := s.partitions[out[i].Partition.V]
		p.lastTiered = today
		for b, end := range p.ends {
			p.tiered[b] += catalog.LogOffset(count(int(end - p.tiered[b])))
			out[i].Buckets = append(out[i].Buckets, catalog.BucketOffset{
				Bucket: catalog.BucketID(b), Position: p.position(b, p.tiered[b]),
			})
		}
	}
	return out
}

// tieredSince returns the day since which the lake has all rows of a partition. It returns false if the lake lacks
// rows.
func (s *storage) tieredSince(id catalog.PartitionID) (day, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p := s.partitions[id]; p != nil {
		return p.lastTiered, !p.awaitsLake()
	}
	return 0, true
}

// undeleted returns the partitions that still occupy storage.
func (s *storage) undeleted() map[catalog.PartitionID]string {
	s.mu.Lock()
	defer s.mu.Unlock()

	names := map[catalog.PartitionID]string{}
	for id, p := range s.partitions {
		if !p.isDeleted {
			names[id] = p.name
		}
	}
	return names
}
