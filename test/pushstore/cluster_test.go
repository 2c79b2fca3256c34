package pushstore

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/stavetest"
	"github.com/stavedb/stave/tablet"
)

const (
	table    = "db.rows"
	ttl      = 10 * time.Second // the default
	copyTime = 35 * time.Second
)

var addrs = []string{"a:1", "b:1", "c:1"}

// machine hosts a tablet server.
type machine struct {
	id         catalog.ServerID
	dir        string
	disk       *disk
	client     *client.Client
	store      atomic.Pointer[store] // nil while the server is stopped
	isolated   atomic.Bool           // it reaches Stave, but no peer
	firewalled atomic.Bool           // it can respond to peers, but not call them
}

// cluster has three tablet servers, and three buckets with one writer each.
type cluster struct {
	*testing.T
	stave           *stavetest.Cluster
	admin           *client.Client
	router          *client.Router
	machines        [3]machine
	buckets         [3]routing.TableBucket
	tasks           sync.WaitGroup
	copies, unknown atomic.Int32 // state copies, and appends with an unknown outcome
}

// run injects a fault under load. No bucket may be unwritable for longer than maxOutage, and all replicas must end
// up with exactly the acknowledged rows, apart from those with an unknown outcome.
func run(t *testing.T, maxOutage time.Duration, fault func(c *cluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		load, stopLoad := context.WithCancel(t.Context())
		var writers sync.WaitGroup
		var results [3][]error
		for i := range c.buckets {
			key := c.findKey(i)
			writers.Go(func() { results[i] = c.write(load, key, maxOutage) })
		}
		t.Cleanup(writers.Wait)

		time.Sleep(2*time.Second + rand.N(time.Second))
		fault(c)
		c.await("full ISRs", c.inSync)
		stopLoad()
		writers.Wait()

		for i, bucket := range c.buckets {
			c.verify(bucket, results[i])
		}
	})
}

func newCluster(t *testing.T) *cluster {
	c := &cluster{T: t, stave: stavetest.NewCluster(t, 1)}
	t.Cleanup(c.tasks.Wait)
	c.admin = c.stave.Client()
	for i := range c.machines {
		m := &c.machines[i]
		m.id = catalog.ServerID(i)
		m.dir = t.TempDir()
		m.disk = &disk{fetchState: c.fetchState, synced: map[routing.TableBucket]contents{}}
		c.start(m)
	}

	c.must(c.admin.CreateDatabase(t.Context(), "db"))
	_, err := c.admin.Do(t.Context(), catalog.CreateTable{
		Table: table, Columns: []catalog.NewColumn{{Name: "k", Type: "INT"}},
		BucketKeys: []string{"k"}, Buckets: catalog.Some[int32](3), ReplicationFactor: 3,
	})
	c.must(err)
	c.router, err = c.admin.OpenRouter(t.Context(), table)
	c.must(err)
	return c
}

func (c *cluster) must(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

func (c *cluster) await(what string, done func() bool) {
	c.Helper()
	if !eventually(done) {
		c.Fatalf("timed out waiting for %s", what)
	}
}

func eventually(done func() bool) bool {
	for start := time.Now(); time.Since(start) < time.Minute; time.Sleep(100 * time.Millisecond) {
		if done() {
			return true
		}
	}
	return false
}

func (c *cluster) start(m *machine) {
	m.client = c.stave.Client()
	logger := slog.New(slog.NewTextHandler(c.Output(), nil)).With("machine", m.id)
	cfg := tablet.Config{ID: m.id, Addr: addrs[m.id], Dir: m.dir, Logs: m.disk, Logger: logger}
	server, err := tablet.Start(c.Context(), m.client, cfg)
	c.must(err)
	c.Cleanup(func() { _ = server.Close() })

	s := &store{Server: server, disk: m.disk}
	s.respond = func(to catalog.ServerID, handle func(*store)) {
		if m.store.Load() == s && !m.isolated.Load() {
			c.deliver(&c.machines[to], handle)
		}
	}
	s.send = func(to catalog.ServerID, handle func(*store)) {
		if !m.firewalled.Load() {
			s.respond(to, handle)
		}
	}
	m.store.Store(s)
	c.tasks.Go(func() { s.replicate(context.Background(), c.tasks.Go) })
}

func (c *cluster) stop(m *machine) {
	c.must(m.store.Load().Close())
	m.store.Store(nil)
}

// backUp copies the durable data of a running server, and returns a function that puts it back.
func (c *cluster) backUp(m *machine) (restore func()) {
	synctest.Wait()
	path := filepath.Join(m.dir, "tablet.db")
	data, err := os.ReadFile(path)
	c.must(err)
	logs := m.disk.snapshot()
	return func() {
		c.must(os.WriteFile(path, data, 0o600))
		for _, bucket := range c.buckets {
			m.disk.update(bucket, func(c *contents) { *c = logs[bucket] })
		}
	}
}

// powerOff stops servers at the same instant, and undoes whatever they write while they exit.
func (c *cluster) powerOff(machines ...*machine) {
	for _, m := range machines {
		restore := c.backUp(m)
		s := m.store.Swap(nil)
		c.stave.IsolateClient(m.client)
		defer func() {
			_ = m.client.Close()
			_ = s.Close()
			restore()
		}()
	}
}

// deliver loses 2% of the messages. Independently, 5% arrive with a delay of up to one TTL, mostly as duplicates.
func (c *cluster) deliver(to *machine, handle func(*store)) {
	deliverWithin := func(limit time.Duration) {
		time.Sleep(rand.N(limit))
		if peer := to.store.Load(); peer != nil && !to.isolated.Load() {
			handle(peer)
		}
	}
	if rand.N(100) >= 2 {
		c.tasks.Go(func() { deliverWithin(10 * time.Millisecond) })
	}
	if rand.N(100) < 5 {
		c.tasks.Go(func() { deliverWithin(ttl) })
	}
}

func (c *cluster) dial(addr string) *store { return c.machines[slices.Index(addrs, addr)].store.Load() }

func (c *cluster) fetchState(ctx context.Context, addr string, bucket routing.TableBucket) (state, error) {
	leader := c.dial(addr)
	if leader == nil {
		return state{}, catalog.ErrLeaderNotAvailable
	}
	c.copies.Add(1)
	copied := leader.disk.load(bucket).state
	return copied, sleep(ctx, copyTime)
}

func (c *cluster) placement() *catalog.Placement {
	t, _, err := c.admin.Table(c.Context(), table)
	c.must(err)
	return t.Placement
}

// replicas returns the machines of bucket 0, starting with its preferred leader.
func (c *cluster) replicas() (first, second, third *machine) {
	ids := c.placement().Bucket(0).Replicas
	return &c.machines[ids[0]], &c.machines[ids[1]], &c.machines[ids[2]]
}

func (c *cluster) inSync() bool {
	for _, bucket := range c.placement().Buckets() {
		if len(bucket.ISR) < len(c.machines) {
			return false
		}
	}
	return true
}

// findKey returns a key of bucket i, and records the bucket's ID.
func (c *cluster) findKey(i int) []routing.Value {
	for k := int32(0); ; k++ {
		key := []routing.Value{routing.Int(k)}
		route, err := c.router.Route(c.Context(), key)
		c.must(err)
		if bucket := route.TableBucket(); int(bucket.Bucket) == i {
			c.buckets[i] = bucket
			return key
		}
	}
}

// write appends the rows 0, 1, 2 and so on, until one succeeds after load is done. It returns the result of each.
func (c *cluster) write(load context.Context, key []routing.Value, maxOutage time.Duration) (results []error) {
	lastSuccess := time.Now()
	for row := 0; sleep(c.Context(), 50*time.Millisecond) == nil; row++ {
		ctx, cancel := context.WithDeadline(c.Context(), lastSuccess.Add(maxOutage))
		err := c.router.Do(ctx, key, func(ctx context.Context, r routing.Route) error { return c.put(ctx, r, row) })
		cancel()
		results = append(results, err)

		switch {
		case err == nil && load.Err() != nil:
			return results
		case err == nil:
			lastSuccess = time.Now()
		case time.Since(lastSuccess) >= maxOutage:
			c.Errorf("key %#v was unwritable for %v: %v", key[0], maxOutage, err)
			return results
		case errors.Is(err, catalog.ErrOutcomeUnknown):
			c.unknown.Add(1)
		}
	}
	return results
}

// put sends a row to its leader, and checks that two disks have synced it when it is acknowledged.
func (c *cluster) put(ctx context.Context, route routing.Route, row int) error {
	leader := c.dial(route.Addr())
	if leader == nil {
		return catalog.ErrLeaderNotAvailable
	}
	err := leader.put(ctx, route.Request(), row)
	if c.dial(route.Addr()) != leader && err == nil {
		return fmt.Errorf("connection reset: %w", catalog.ErrOutcomeUnknown)
	}
	if err != nil {
		return err
	}

	disks := 0
	for i := range c.machines {
		records := c.machines[i].disk.load(route.TableBucket()).records
		if slices.ContainsFunc(records, func(r record) bool { return r.row == row && !r.marker }) {
			disks++
		}
	}
	if disks < 2 {
		c.Errorf("row %d of %v was acknowledged with %d synced copies", row, route.TableBucket(), disks)
	}
	return nil
}

func (c *cluster) verify(bucket routing.TableBucket, results []error) {
	var want []int
	for row, err := range results {
		if err == nil {
			want = append(want, row)
		}
	}
	isUnknown := func(row int) bool { return errors.Is(results[row], catalog.ErrOutcomeUnknown) }
	for i := range c.machines {
		var rows []int
		var err error
		complete := eventually(func() bool {
			var got state
			got, err = c.machines[i].store.Load().scan(c.Context(), bucket)
			rows = slices.DeleteFunc(slices.Clone(got.rows), isUnknown)
			return err == nil && slices.Equal(rows, want)
		})
		if !complete {
			c.Errorf("%v on server %d: error %v, rows (-want +got):\n%s", bucket, i, err, cmp.Diff(want, rows))
		}
	}
}
