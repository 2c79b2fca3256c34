package tablet_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/protocol/sizing"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testcluster"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/raftnode"
	"github.com/stavedb/stave/tablet"
)

const (
	bucketsPerPartition = 100
	// sizedHost is the host of the tablet server.
	sizedHost = "tablet"
)

// sizedServer is a cluster with one tablet server on shared storage, which leads all buckets of a table.
type sizedServer struct {
	*tablet.Server
	t       *testing.T
	cluster *testcluster.Cluster
	conn    *keepAliveConn
	claims  tablet.ClaimDirectory
	buckets int
}

// sizeFunc is a tablet.Sizer.
type sizeFunc func(tablet.Replica) (int64, bool)

func (f sizeFunc) Size(r tablet.Replica) (int64, bool) { return f(r) }

// uniformSize gives all buckets the current value of a variable.
func uniformSize(bytes *atomic.Int64) sizeFunc {
	return func(tablet.Replica) (int64, bool) { return bytes.Load(), true }
}

// keepAliveConn counts what a tablet server sends, and lets a test intercept the keepalives that have sizes.
type keepAliveConn struct {
	*client.Client
	requests, sizes atomic.Int64
	hook            atomic.Pointer[keepAliveHook]
}

// keepAliveHook returns the error that the server gets. send executes the keepalive, and may be called at any time.
type keepAliveHook func(send func() error) error

func (c *keepAliveConn) Invoke(ctx context.Context, method string, req, res any, opts ...grpc.CallOption) error {
	c.requests.Add(1)
	keepAlive, _ := req.(*pb.KeepAliveRequest)
	c.sizes.Add(int64(len(keepAlive.GetSizes())))

	hook := c.hook.Load()
	if hook == nil || len(keepAlive.GetSizes()) == 0 {
		return c.Client.Invoke(ctx, method, req, res, opts...)
	}
	return (*hook)(func() error { return c.Client.Invoke(context.WithoutCancel(ctx), method, req, res, opts...) })
}

func (c *keepAliveConn) Do(ctx context.Context, cmd catalog.Command) (catalog.Result, error) {
	c.requests.Add(1)
	return c.Client.Do(ctx, cmd)
}

func (c *keepAliveConn) NewStream(
	ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	c.requests.Add(1)
	return c.Client.NewStream(ctx, desc, method, opts...)
}

// interceptOnce applies a hook to the next keepalive that has sizes, and waits for that.
func (c *keepAliveConn) interceptOnce(change func(), hook keepAliveHook) {
	done := make(chan struct{})
	once := keepAliveHook(func(send func() error) error {
		defer close(done)
		c.hook.Store(nil)
		return hook(send)
	})

	c.hook.Store(&once)
	change()
	<-done
}

// startSizedServer connects the server to a follower, if there is one. It has no Sizer if size is nil.
func startSizedServer(t *testing.T, cluster *testcluster.Cluster, buckets int, size sizeFunc) *sizedServer {
	node := append(cluster.Followers(), cluster.Leader())[0]
	dial := cluster.Network.Host(sizedHost).Dial
	c := testkit.Must(client.New([]string{cluster.Configs[node].APIAddr}, client.WithDialer(dial)))(t)
	t.Cleanup(func() { _ = c.Close() })
	for _, id := range cluster.IDs() {
		cluster.Network.SetCut(sizedHost, id, id != node)
	}

	claims := tablet.ClaimDirectory(t.TempDir())
	cfg := tablet.Config{Addr: "s:1", Store: tablet.SharedStore{}}
	if size != nil {
		cfg.Store = struct {
			tablet.SharedStore
			tablet.ClaimDirectory
			sizeFunc
		}{ClaimDirectory: claims, sizeFunc: size}
	}
	s := &sizedServer{t: t, cluster: cluster, conn: &keepAliveConn{Client: c}, claims: claims, buckets: buckets}
	s.Server = testkit.Must(tablet.StartWith(t.Context(), s.conn, cfg))(t)
	t.Cleanup(func() { _ = s.Close() })

	s.createPartitions()
	testkit.Poller{}.Await(t, "all buckets to be served", func() bool { return s.Metrics().Leaders == buckets })
	return s
}

func (s *sizedServer) createPartitions() {
	partitions := catalog.CreatePartitions{Table: table}
	for i := range s.buckets / bucketsPerPartition {
		partitions.Specs = append(partitions.Specs, catalog.PartitionSpec{{Key: "p", Value: fmt.Sprint(i)}})
	}

	for _, cmd := range []catalog.Command{
		catalog.CreateDatabase{Name: "db"},
		catalog.CreateTable{
			Table: table, Columns: []catalog.NewColumn{{Name: "k", Type: "INT"}, {Name: "p", Type: "STRING"}},
			PartitionKeys: []string{"p"}, Buckets: catalog.Some[int32](bucketsPerPartition), ReplicationFactor: 1,
		},
		partitions,
	} {
		testkit.Must(s.leader().Propose(s.t.Context(), cmd))(s.t)
	}
}

func runSizedServer(t *testing.T, buckets int, size sizeFunc, test func(*testing.T, *sizedServer)) {
	synctest.Test(t, func(t *testing.T) {
		test(t, startSizedServer(t, testcluster.Start(t, testcluster.Options{Size: 1}), buckets, size))
	})
}

func (s *sizedServer) leader() *raftnode.Node { return s.cluster.Server(s.cluster.Leader()).Node() }

func (s *sizedServer) totals() sizing.Totals {
	node := s.leader()
	t, _ := node.State().Table(table)
	return testkit.Must(node.Sizes().Table(s.t.Context(), t.ID))(s.t).Totals
}

func (s *sizedServer) awaitTotals(description string, isWanted func(sizing.Totals) bool) {
	s.t.Helper()
	testkit.Poller{Interval: time.Second, Timeout: 3 * time.Minute}.AwaitNoError(s.t, description, func() error {
		if got := s.totals(); !isWanted(got) {
			return fmt.Errorf("the totals are %+v", got)
		}
		return nil
	})
}

// awaitSize waits until the Raft leader has the same size for every bucket. It is exact below 2 KiB.
func (s *sizedServer) awaitSize(bytes int64) {
	s.t.Helper()
	want := sizing.Totals{KnownBuckets: int64(s.buckets), KnownBytes: bytes * int64(s.buckets), LargestBytes: bytes}
	s.awaitTotals(fmt.Sprint("the size ", bytes), func(got sizing.Totals) bool { return got == want })
}

func (s *sizedServer) wantLeaseKept() {
	s.t.Helper()
	if m := s.Metrics(); m.LeaseLapses != 0 || m.Registrations != 1 || m.Leaders != s.buckets {
		s.t.Errorf("the server has %d lapses, %d registrations and %d buckets, want 0, 1 and %d",
			m.LeaseLapses, m.Registrations, m.Leaders, s.buckets)
	}
}

// blockingSizer reports 1 byte for each bucket.
type blockingSizer struct {
	gate  atomic.Pointer[chan struct{}]
	calls atomic.Int64 // that have not returned
}

func (b *blockingSizer) size(tablet.Replica) (int64, bool) {
	b.calls.Add(1)
	defer b.calls.Add(-1)
	if gate := b.gate.Load(); gate != nil {
		<-*gate
	}
	return 1, true
}

func (b *blockingSizer) block() (resume func()) {
	gate := make(chan struct{})
	b.gate.Store(&gate)
	return sync.OnceFunc(func() { close(gate) })
}

func TestSize_BlockedCallCostsSizesButNotLease(t *testing.T) {
	var sizer blockingSizer
	runSizedServer(t, bucketsPerPartition, sizer.size, func(t *testing.T, s *sizedServer) {
		s.awaitSize(1)

		resume := sizer.block()
		defer resume()
		time.Sleep(5 * ttl)
		s.wantLeaseKept()
		if got := s.totals(); got.KnownBuckets != 0 {
			t.Errorf("%d outdated sizes count as known, want none", got.KnownBuckets)
		}

		resume()
		s.awaitSize(1)
	})
}

func TestSize_CallsDoNotOverlapAcrossRegistrations(t *testing.T) {
	var sizer blockingSizer
	runSizedServer(t, bucketsPerPartition, sizer.size, func(t *testing.T, s *sizedServer) {
		resume := sizer.block()
		defer resume()
		testkit.Poller{}.Await(t, "a blocked call", func() bool { return sizer.calls.Load() == 1 })

		s.cluster.Network.CutBoth(sizedHost, "n1")
		time.Sleep(3 * ttl)
		s.cluster.Network.HealAll()
		testkit.Poller{}.Await(t, "a new registration", func() bool { return s.Metrics().Registrations == 2 })

		time.Sleep(3 * ttl)
		if got := sizer.calls.Load(); got != 1 {
			t.Errorf("%d calls are running, want 1", got)
		}
		resume()
		s.awaitSize(1)
	})
}

func TestSize_SlowLinkDoesNotCostLease(t *testing.T) {
	testkit.Slow(t)
	const buckets = 5000 // a full keepalive takes more than a TTL on this link
	var bytes atomic.Int64
	runSizedServer(t, buckets, uniformSize(&bytes), func(_ *testing.T, s *sizedServer) {
		s.cluster.Network.Throttle(sizedHost, "n1", 32_000)
		s.awaitSize(0)
		bytes.Store(1)
		s.awaitSize(1)
		s.wantLeaseKept()
	})
}

func TestSize_FailedKeepAliveLosesNoSize(t *testing.T) {
	for name, hook := range map[string]keepAliveHook{
		"lost request": func(func() error) error { return catalog.ErrUnavailable },
		"lost response": func(send func() error) error {
			_ = send() // the server does not learn the result
			return catalog.ErrUnavailable
		},
		"sizes not stored": func(func() error) error { return nil },
	} {
		t.Run(name, func(t *testing.T) {
			var bytes atomic.Int64
			runSizedServer(t, bucketsPerPartition, uniformSize(&bytes), func(_ *testing.T, s *sizedServer) {
				s.awaitSize(0)
				s.conn.interceptOnce(func() { bytes.Store(1) }, hook)
				s.awaitSize(1)
				s.wantLeaseKept()
			})
		})
	}
}

func TestSize_LateKeepAliveDoesNotOverwriteNewerSize(t *testing.T) {
	var bytes atomic.Int64
	runSizedServer(t, bucketsPerPartition, uniformSize(&bytes), func(t *testing.T, s *sizedServer) {
		s.awaitSize(0)
		var sendLate func() error
		s.conn.interceptOnce(func() { bytes.Store(1) }, func(send func() error) error {
			sendLate = send
			return catalog.ErrUnavailable
		})

		bytes.Store(2)
		s.awaitSize(2)
		testkit.NoError(t, sendLate())
		if got := s.totals().KnownBytes; got != 2*bucketsPerPartition {
			t.Errorf("the table has %d bytes, want %d", got, 2*bucketsPerPartition)
		}
	})
}

// growingSize returns a size that is different in each call for a bucket.
func growingSize() sizeFunc {
	var calls atomic.Int64
	return func(tablet.Replica) (int64, bool) { return calls.Add(1), true }
}

func TestSize_BusyBucketsDoNotStarveOthers(t *testing.T) {
	testkit.Slow(t)
	const buckets = 10_000
	if buckets <= 2*syscmd.MaxReportedSizes {
		t.Fatalf("%d buckets fit in two keepalives", buckets)
	}

	var base atomic.Int64
	growing := growingSize()
	size := func(r tablet.Replica) (int64, bool) {
		bytes, _ := growing(r)
		return base.Load() + bytes, true
	}
	runSizedServer(t, buckets, size, func(_ *testing.T, s *sizedServer) {
		s.awaitTotals("all sizes", func(got sizing.Totals) bool { return got.KnownBuckets == buckets })

		const large = 1 << 40 // the growth is below its precision
		base.Store(large)
		s.awaitTotals("all new sizes", func(got sizing.Totals) bool { return got.KnownBytes == buckets*large })
		s.wantLeaseKept()
	})
}

func TestSize_PanicCostsOnlyThatSize(t *testing.T) {
	size := func(r tablet.Replica) (int64, bool) {
		if r.Bucket.Bucket == 0 {
			panic("a bug in the Sizer")
		}
		return 1, true
	}
	runSizedServer(t, bucketsPerPartition, size, func(_ *testing.T, s *sizedServer) {
		s.awaitTotals("the other sizes", func(got sizing.Totals) bool {
			return got.KnownBuckets == bucketsPerPartition-1 && got.UnknownBuckets == 1
		})
		s.wantLeaseKept()
	})
}

func TestSize_LinkThatKeepsSlowingDownDoesNotCostLease(t *testing.T) {
	testkit.Slow(t)
	const buckets = 2 * 4100 // two full keepalives
	runSizedServer(t, buckets, growingSize(), func(_ *testing.T, s *sizedServer) {
		s.awaitTotals("all sizes", func(got sizing.Totals) bool { return got.KnownBuckets == buckets })
		for bitsPerSecond := int64(300_000); bitsPerSecond > 32_000; bitsPerSecond -= bitsPerSecond / 5 {
			s.cluster.Network.Throttle(sizedHost, "n1", bitsPerSecond)
			time.Sleep(2 * ttl)
		}
		s.wantLeaseKept()
	})
}

// unopenedStore reports sizes, but cannot lead the buckets that it gets after isFailing is set.
type unopenedStore struct {
	tablet.SharedStore
	tablet.ClaimDirectory
	sizeFunc
	isFailing *atomic.Bool
}

func (s unopenedStore) Lead(ctx context.Context, _ tablet.Replica) error {
	if s.isFailing.Load() {
		<-ctx.Done()
	}
	return ctx.Err()
}

func TestSize_IsUnknownUntilTheNewLeaderHasOpenedTheBucket(t *testing.T) {
	var bytes atomic.Int64
	runSizedServer(t, bucketsPerPartition, uniformSize(&bytes), func(t *testing.T, s *sizedServer) {
		s.awaitSize(0)

		store := unopenedStore{ClaimDirectory: s.claims, sizeFunc: uniformSize(&bytes), isFailing: &atomic.Bool{}}
		next := testkit.Must(tablet.Start(t.Context(), s.conn.Client, tablet.Config{ID: 1, Addr: "s:2", Store: store}))(t)
		t.Cleanup(func() { _ = next.Close() })

		// The new server has reported, because it leads some buckets of another table.
		testkit.Must(s.leader().Propose(t.Context(), catalog.CreateTable{
			Table: "db.other", Columns: []catalog.NewColumn{{Name: "k", Type: "INT"}},
			Buckets: catalog.Some[int32](4), ReplicationFactor: 1,
		}))(t)
		time.Sleep(ttl)

		store.isFailing.Store(true)
		_ = s.Close() // the drain may time out
		time.Sleep(3 * ttl)

		row, _ := s.leader().State().Table(table)
		p, _ := s.leader().State().Partition(row.ID, "0")
		if leader, _ := p.Placement.Leader(0); leader != 1 {
			t.Fatalf("the leader is %d, want 1", leader)
		}
		if got := s.totals().KnownBuckets; got != 0 {
			t.Errorf("%d sizes from the former leader count as known, want none", got)
		}
	})
}
