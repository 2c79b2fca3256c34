package client_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/memnet"
	"github.com/stavedb/stave/internal/testing/testcluster"
	"github.com/stavedb/stave/internal/testing/testdirect"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/raftnode"
	"github.com/stavedb/stave/routing"
)

// cluster is a three-node test cluster, for the files that need both real nodes and export_test.go. The other tests
// with real nodes are in test/client.
type cluster struct {
	*testcluster.Cluster
	t   *testing.T
	net *memnet.Network
	ca  *certs.Issue // nil if TLS is off
}

func newCluster(t *testing.T, configure ...func(*stave.Config)) *cluster {
	t.Helper()
	return (&cluster{t: t}).start(configure...)
}

// newSecuredCluster is like newCluster, but also issues certificates for the nodes and for a client
// named alice.
func newSecuredCluster(t *testing.T) *cluster {
	t.Helper()
	c := &cluster{t: t, ca: &certs.Issue{Dir: t.TempDir(), ValidFor: time.Hour, Overwrite: true}}
	if err := c.ca.CA(); err != nil {
		t.Fatal(err)
	}

	c.ca.ValidFor = time.Minute
	c.certify()
	return c.start(func(cfg *stave.Config) {
		cfg.InitialOperators = []string{"alice"}
		if testdirect.IsActive(t) { // a direct call has the node's name, but uses the client record of alice
			cfg.InitialOperators = append(cfg.InitialOperators, "n1", "n2", "n3")
		}
		var err error
		cfg.TLS, err = certs.Open(certs.InDir(filepath.Join(c.ca.Dir, cfg.ID)))
		if err != nil {
			t.Fatal(err)
		}
	})
}

// certify issues new certificates for all nodes and for the client.
func (c *cluster) certify() {
	c.t.Helper()
	for _, id := range []string{"n1", "n2", "n3"} {
		if _, err := c.ca.Node(id, []string{id}); err != nil {
			c.t.Fatal(err)
		}
	}
	if _, err := c.ca.Client("alice"); err != nil {
		c.t.Fatal(err)
	}
}

func (c *cluster) start(configure ...func(*stave.Config)) *cluster {
	c.t.Helper()
	c.Cluster = testcluster.Start(c.t, testcluster.Options{Size: 3}, configure...)
	c.net = c.Network
	return c
}

func (c *cluster) node(id string) *raftnode.Node { return c.Server(id).Node() }

func (c *cluster) dialer(host string) func(context.Context, string) (net.Conn, error) {
	return testdirect.Dialer(c.t, c.Cluster, host)
}

// client returns a client on the host "client".
func (c *cluster) client(opts ...client.Option) *client.Client {
	c.t.Helper()
	return c.Client(append([]client.Option{client.WithDialer(c.dialer("client"))}, opts...)...)
}

// The test kills leaders under load. Every acknowledged command takes effect exactly once, a watch
// delivers each command once, and no call fails permanently.
func TestCluster_LeadersKilled(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		cl := c.client(client.WithTimeout(2 * time.Minute))
		w, err := cl.Watch(t.Context(), client.WatchOptions{Snapshot: true})
		if err != nil {
			t.Fatal(err)
		}
		defer w.Close()

		const callers, each = 16, 40
		var wg sync.WaitGroup
		var mu sync.Mutex
		ids := map[uint64]bool{}
		for caller := range callers {
			wg.Go(func() {
				for i := range each {
					res, err := cl.Do(t.Context(), catalog.AllocateIDs{Counter: "jobs", Count: 1})
					if err != nil {
						t.Errorf("allocate: %v", err)
						return
					}

					id := res.FirstID
					if _, err := cl.Do(t.Context(), catalog.PutKV{
						Key: fmt.Sprintf("job/%d/%d", caller, i), ExpectedVersion: catalog.Some[uint64](0),
					}); err != nil {
						t.Errorf("put: %v", err)
						return
					}

					mu.Lock()
					if ids[id] {
						t.Errorf("ID %d was allocated twice", id)
					}

					ids[id] = true
					mu.Unlock()
					time.Sleep(20 * time.Millisecond)
				}
			})
		}

		for range 2 {
			time.Sleep(300 * time.Millisecond)
			lead := c.Leader()
			c.Crash(lead)
			time.Sleep(3 * time.Second)
			c.Restart(lead)
		}

		wg.Wait()
		rows, meta, err := cl.KeyValues(t.Context(), "job/")
		if err != nil {
			t.Fatal(err)
		}
		if len(rows) != callers*each || len(ids) != callers*each {
			t.Errorf("got %d rows and %d IDs, want %d of each", len(rows), len(ids), callers*each)
		}

		for _, r := range rows {
			if r.Version != 1 {
				t.Errorf("key %s was written %d times, want once", r.Key, r.Version)
			}
		}

		res, err := cl.Do(t.Context(), catalog.AllocateIDs{Counter: "jobs", Count: 1})
		if id := res.FirstID; err != nil || id != callers*each {
			t.Errorf("next allocated ID = %d, want %d (error %v)", id, callers*each, err)
		}

		checkSeen(t, w, rows, meta.Revision)
		t.Log(cl.State())
	})
}

// checkSeen reads a watch up to a revision, and compares the watch's events with the rows at that
// revision.
func checkSeen(t *testing.T, w *client.Watcher, rows []*catalog.KeyValue, until catalog.Revision) {
	t.Helper()
	seen := map[string]int{}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	for last := catalog.Revision(0); last < until; {
		b, err := w.Next(ctx)
		if err != nil {
			t.Fatalf("watch failed at revision %d, before reaching %d: %v", last, until, err)
		}
		if b.Revision < last {
			t.Errorf("watch delivered revision %d after revision %d", b.Revision, last)
		}

		last = b.Revision
		if b.Snapshot {
			clear(seen)
		}

		for _, o := range b.Rows {
			if kv, ok := o.(*catalog.KeyValue); ok {
				seen[kv.Key]++
			}
		}

		if b.Event != nil {
			for _, c := range b.Event.Changes {
				if kv, ok := c.After.(*catalog.KeyValue); ok {
					seen[kv.Key]++
				}
			}
		}
	}

	for _, r := range rows {
		if seen[r.Key] != 1 {
			t.Errorf("the watch delivered key %s %d times, want once", r.Key, seen[r.Key])
		}
	}
}

// The typed read methods return the objects that the commands created. Each list is read from a
// single state.
func TestCluster_Reads(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cl := newCluster(t).client()
		ctx := t.Context()
		for _, cmd := range []catalog.Command{
			catalog.CreateDatabase{Name: "shop"},
			catalog.CreateTable{
				Table: "shop.orders", Columns: []catalog.NewColumn{
					{Name: "a", Type: "INT NOT NULL"}, {Name: "dt", Type: "STRING NOT NULL"},
				},
				PrimaryKey: []string{"a", "dt"}, PartitionKeys: []string{"dt"}, BucketKeys: []string{"a"},
				Buckets: catalog.Some[int32](4),
			},
			catalog.CreatePartitions{Table: "shop.orders", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: "2026"}}}},
			catalog.RescaleTable{Table: "shop.orders", Buckets: 8},
			catalog.CreatePartitions{Table: "shop.orders", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: "2027"}}}},
		} {
			if _, err := cl.Do(ctx, cmd); err != nil {
				t.Fatalf("%s: %v", cmd.Kind(), err)
			}
		}

		all, meta, err := cl.Partitions(ctx, "shop.orders")
		if err != nil || len(all.Partitions) != 2 || all.Table.Buckets != 8 {
			t.Fatalf("Partitions() = %+v, %v; want 2 partitions of a table with 8 buckets", all, err)
		}

		for i, want := range []int32{4, 8} {
			row, m, err := cl.Partition(ctx, "shop.orders", all.Partitions[i].Name, client.AtLeast(meta.Revision),
				client.In(meta.Incarnation))
			if n, cerr := row.Buckets(); err != nil || cerr != nil || n != want || m.Revision < meta.Revision {
				t.Errorf("partition %d has %d buckets, want %d (read error %v, count error %v)", i, n, want, err, cerr)
			}
		}

		tables, _, err := cl.Tables(ctx, "shop")
		if err != nil || len(tables) != 1 {
			t.Errorf("Tables() = %v, %v; want 1 table", tables, err)
		}

		dbs, m, err := cl.Databases(ctx, client.Stale())
		if err != nil || m.Age < 0 || len(dbs) > 1 {
			t.Errorf("Databases() = %v, %+v, %v; want a stale read of at most 1 database", dbs, m, err)
		}

		lay, _, err := cl.Layout(ctx, "shop.orders", []string{"2027", "none"})
		if err != nil || len(lay.Partitions) != 1 {
			t.Errorf("Layout() = %+v, %v; want 1 partition", lay, err)
		}
		if _, _, err := cl.Table(ctx, "shop.none"); !errors.Is(err, catalog.ErrTableNotExist) {
			t.Errorf("Table() of a missing table: error = %v, want TABLE_NOT_EXIST", err)
		}
		if _, err := cl.Do(ctx, catalog.RescaleTable{
			Table: "shop.orders", Buckets: 2, ExpectedEpoch: catalog.Some[catalog.Epoch](9),
		}); !errors.Is(err, catalog.ErrVersionConflict) {
			t.Errorf("rescale error = %v, want VERSION_CONFLICT", err)
		}

		if _, _, err := cl.Table(ctx, "shop.orders", client.In(catalog.Incarnation{Number: 1, Random: 1})); !errors.Is(err,
			catalog.ErrRestored) {
			t.Errorf("read in another incarnation: error = %v, want RESTORED", err)
		}

		w, err := cl.Watch(ctx, client.WatchOptions{
			From: catalog.Some[catalog.Revision](0), Until: catalog.Some(meta.Revision), Filter: client.WatchFilter{
				Table: "shop.orders",
			},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer w.Close()

		events := 0
		for {
			b, err := w.Next(ctx)
			if errors.Is(err, io.EOF) {
				break
			} else if err != nil {
				t.Fatal(err)
			}
			if !b.Bookmark() {
				events++
			}
		}

		if events != 4 {
			t.Errorf("got %d events for the table, want 4", events)
		}
	})
}

// A router finds all partitions in a concurrent lookup, even if their buckets together do not fit
// in one response.
func TestCluster_WidePartitionsTogether(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cl := newCluster(t).client()
		do := func(cmd catalog.Command) {
			if _, err := cl.Do(t.Context(), cmd); err != nil {
				t.Fatal(err)
			}
		}

		do(catalog.CreateDatabase{Name: "shop"})
		do(catalog.CreateTable{
			Table: "shop.wide", Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
			PartitionKeys: []string{"dt"}, BucketKeys: []string{"a"}, Buckets: catalog.Some[int32](4096),
		})

		const all, each = 320, 16
		for i := 0; i < all; i += each {
			cmd := catalog.CreatePartitions{Table: "shop.wide"}
			for j := range each {
				cmd.Specs = append(cmd.Specs, catalog.PartitionSpec{{Key: "dt", Value: fmt.Sprint("p", i+j)}})
			}
			do(cmd)
		}

		if _, _, err := cl.Layout(t.Context(), "shop.wide", partitions(all)); err == nil {
			t.Fatal("all partitions fit in one response, so the test is ineffective")
		}

		router, err := cl.OpenRouter(t.Context(), "shop.wide")
		if err != nil {
			t.Fatal(err)
		}
		defer router.Close()

		var wg sync.WaitGroup
		for i, name := range partitions(all) {
			wg.Go(func() {
				if _, err := router.Route(t.Context(), []routing.Value{routing.Int(int32(i)), routing.String(name)}); err != nil {
					t.Errorf("Route() to partition %s failed: %v", name, err)
				}
			})
		}
		wg.Wait()
	})
}

func partitions(n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprint("p", i))
	}
	return names
}
