package lifecycle

import (
	"context"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/protocol/sizing"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/raftnode"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

const (
	sizedPath = "shop.views"
	// sizedRetention keeps a week of finished partitions.
	sizedRetention day = 8
	// sizedZone is 11 hours ahead. Tomorrow's partition is created at some time before 23:00, so it is due at noon UTC.
	sizedZone = "Etc/GMT-11"
	// sizePrecision is the relative error that a size in the cluster may have.
	sizePrecision = 0.001
)

// sizePoller waits for the next keepalives.
var sizePoller = testkit.Poller{Interval: serverTTL / 12, Timeout: time.Minute}

// volumes has the data of the table with a target size. That table has no rows, only a number of bytes per partition.
type volumes struct {
	mu    sync.Mutex
	bytes map[string]int64 // by partition name
	// isWithheld makes the servers report only the first bucket of each partition.
	isWithheld bool
	// silence and loading are channels that are closed when the fault is over, or nil. The first one blocks Size on most
	// servers, and the second one blocks Lead.
	silence, loading chan struct{}
	blockedLeads     int
}

func (v *volumes) update(change func()) {
	v.mu.Lock()
	defer v.mu.Unlock()
	change()
}

func (v *volumes) set(d day, bytes int64) { v.update(func() { v.bytes[d.String()] = bytes }) }

// silenceOf returns the channel for which a server's Size method waits, or nil.
func (v *volumes) silenceOf(id catalog.ServerID) chan struct{} {
	v.mu.Lock()
	defer v.mu.Unlock()
	if id%3 == 0 {
		return nil
	}
	return v.silence
}

// bucketSize returns what the leader of a bucket reports, which may be sizing.Unknown.
func (v *volumes) bucketSize(partition string, bucket, count int32) int64 {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.isWithheld && bucket > 0 {
		return sizing.Unknown
	}
	return v.bytes[partition] / int64(count)
}

// sizedStore is one server's access to the storage. A replica looks empty until the server has opened it.
type sizedStore struct {
	*storage

	id      catalog.ServerID
	volumes *volumes
	stopped <-chan struct{}
	isOpen  sync.Map // has the routing.TableBucket of each open replica
}

func (s *sizedStore) Lead(ctx context.Context, r tablet.Replica) error {
	if r.Table != sizedPath {
		return nil
	}

	var loading chan struct{}
	s.volumes.update(func() { loading = s.volumes.loading })
	if loading != nil {
		s.volumes.update(func() { s.volumes.blockedLeads++ })
		select {
		case <-loading:
		case <-ctx.Done():
			return ctx.Err()
		}
	}

	s.isOpen.Store(r.Bucket, true)
	return nil
}

func (s *sizedStore) Size(r tablet.Replica) (int64, bool) {
	if silence := s.volumes.silenceOf(s.id); silence != nil {
		select {
		case <-silence:
		case <-s.stopped:
			return 0, false
		}
	}
	if r.Table != sizedPath {
		return 0, false
	}
	if _, ok := s.isOpen.Load(r.Bucket); !ok {
		return 0, true
	}

	bytes := s.volumes.bucketSize(r.Partition, r.Bucket.Bucket, r.Count)
	return bytes, bytes != sizing.Unknown
}

func (s *sizedStore) Delete(ctx context.Context, d tablet.Deletion) error {
	s.isOpen.Range(func(bucket, _ any) bool {
		if id, ok := bucket.(routing.TableBucket); ok && d.Covers(id) {
			s.isOpen.Delete(id)
		}
		return true
	})
	return s.storage.Delete(ctx, d)
}

// createSizedTable creates the table with a target size.
func (y *year) createSizedTable(buckets int32, targetBytes int64) *table {
	testkit.NoError(y.t, y.admin.CreateTable(y.ctx, sizedPath, client.TableSpec{
		Columns:       []catalog.NewColumn{{Name: "id", Type: "INT"}, {Name: "dt", Type: "STRING"}},
		PartitionKeys: []string{"dt"},
		BucketKeys:    []string{"id"},
		Buckets:       buckets,
		Properties: map[string]string{
			catalog.PropAutoEnabled:   "true",
			catalog.PropAutoRetention: fmt.Sprint(int(sizedRetention)),
			catalog.PropGracePeriod:   "0h",
			catalog.PropAutoZone:      sizedZone,
			catalog.PropReplication:   "1",
			catalog.PropTargetSize:    fmt.Sprint(targetBytes, "B"),
		},
	}))

	return &table{
		path: sizedPath, retention: sizedRetention, id: y.sizedTable().ID, buckets: buckets, factor: 1,
		partitions: map[catalog.PartitionID]*partition{},
	}
}

func (y *year) node() *raftnode.Node { return y.cluster.Server("n1").Node() }

func (y *year) sizedTable() *catalog.Table {
	t, _ := y.node().State().Table(sizedPath)
	return t
}

// awaitPartition waits until the leader has created a day's partition. It rescales the table before that, if at all.
func (y *year) awaitPartition(d day) (p *catalog.Partition) {
	sizePoller.Await(y.t, "partition "+d.String(), func() (ok bool) {
		p, ok = y.node().State().Partition(y.sizedTable().ID, d.String())
		return ok
	})
	return p
}

// finishDay reports the sizes that the leader should have when it next looks, which is at noon tomorrow.
func (y *year) finishDay(todayBytes, tomorrowBytes int64) {
	const morningShare = 3
	y.volumes.set(y.today, todayBytes)
	y.volumes.set(y.today+1, tomorrowBytes/morningShare)
	y.awaitSizes()
}

// bucketSize is the size of a bucket according to the cluster, and what the bucket's leader should report.
type bucketSize struct {
	partition string
	bucket    catalog.BucketRef
	leader    catalog.ServerID
	got, want int64
}

func (b bucketSize) isAccurate() bool {
	return math.Abs(float64(b.got-b.want)) <= sizePrecision*math.Abs(float64(b.want))
}

func (b bucketSize) String() string {
	return fmt.Sprintf("bucket %d of %s on server %d has the size %d, want %d",
		b.bucket.Bucket, b.partition, b.leader, b.got, b.want)
}

func (y *year) readSizes() (sizes []bucketSize) {
	var queries []raftnode.SizeQuery
	for p := range y.node().State().Partitions(y.sizedTable().ID, "") {
		object := catalog.ObjectRef{Table: p.Table, Partition: catalog.Some(p.ID)}
		for i := range catalog.BucketID(p.Placement.Len()) {
			leader, _ := p.Placement.Leader(int(i))
			want := y.volumes.bucketSize(p.Name, int32(i), p.Buckets)
			if y.volumes.silenceOf(leader) != nil {
				want = sizing.Unknown
			}
			sizes = append(sizes, bucketSize{partition: p.Name, bucket: object.Bucket(i), leader: leader, want: want})
			queries = append(queries, raftnode.SizeQuery{Object: object, Bucket: catalog.Some(i)})
		}
	}

	for i, result := range testkit.Must(y.node().Sizes().Query(y.ctx, queries))(y.t) {
		sizes[i].got = result.Bytes
	}
	return sizes
}

// awaitSizes waits until the cluster has every size that the servers can report, and no other.
func (y *year) awaitSizes() {
	sizePoller.AwaitNoError(y.t, "the sizes", func() error {
		for _, b := range y.readSizes() {
			if !b.isAccurate() {
				return fmt.Errorf("%s", b)
			}
		}
		return nil
	})
}
