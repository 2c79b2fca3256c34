package client_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/memnet"
	"github.com/stavedb/stave/internal/testing/testcluster"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/raftnode"
)

// cluster is a three-node test cluster. It exposes the nodes' network, metrics and directories.
type cluster struct {
	*testcluster.Cluster
	t       *testing.T
	net     *memnet.Network
	metrics *prometheus.Registry
	dirs    []string
	ca      *certs.Issue // nil if TLS is off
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
		if c.isDirect() { // a direct call has the node's name, but uses the client record of alice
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
	c.metrics = prometheus.NewRegistry()
	c.Cluster = testcluster.Start(c.t, testcluster.Options{Size: 3}, append(configure, func(cfg *stave.Config) {
		c.dirs = append(c.dirs, cfg.Dir)
		cfg.Registerer = c.metrics
	})...)
	c.net = c.Network
	return c
}

func (c *cluster) node(id string) *raftnode.Node { return c.Server(id).Node() }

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

// If a principal exceeds its rate limit, the excess calls are delayed and none of them fails.
func TestCluster_TooManyRequests(t *testing.T) {
	testkit.FullOnly(t)
	for _, batching := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, func(c *stave.Config) { c.MaxRequestsPerSecond = 50 })
			cl := c.client(client.WithBatching(batching))
			var wg sync.WaitGroup
			for i := range 200 {
				wg.Go(func() {
					key := fmt.Sprint("k", i)
					if _, err := cl.Do(t.Context(), catalog.PutKV{Key: key, ExpectedVersion: catalog.Some[uint64](0)}); err != nil {
						t.Errorf("put %s: %v", key, err)
					}
				})
			}

			start := time.Now()
			wg.Wait()
			if took := time.Since(start); took < 2*time.Second {
				t.Errorf("200 rate-limited writes took %s, want at least 2s", took)
			}
		})
	}
}

// If the caller's token expires while a command or restore is executing, the error must not imply
// that nothing changed.
func TestCluster_TokenExpiresDuringWrite(t *testing.T) {
	testkit.Slow(t)
	for _, restore := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c := newSecuredCluster(t)
			alice := c.client(client.WithCertsDir(filepath.Join(c.ca.Dir, "alice")))
			do := func(cmd catalog.Command) {
				t.Helper()
				if _, err := alice.Do(t.Context(), cmd); err != nil {
					t.Fatal(err)
				}
			}

			for _, who := range []string{"alice", "ops"} {
				do(catalog.Grant{
					Principal: who, Permission: catalog.Permission{Role: catalog.Operator, Database: catalog.AllDatabases},
				})
			}

			var snapshot bytes.Buffer
			if _, err := c.node("n1").Snapshot(t.Context(), raftnode.Linearizable, &snapshot); err != nil {
				t.Fatal(err)
			}

			text, hash := api.NewToken("ops")
			do(catalog.AddToken{Principal: "ops", Hash: hash, TTL: 10_000})
			ends := time.Now().Add(10 * time.Second)
			ops := c.client(client.WithCertFiles(certs.Files{CA: filepath.Join(c.ca.Dir, certs.CAFile)}), client.WithToken(text))
			if _, _, err := ops.Databases(t.Context()); err != nil {
				t.Fatal(err)
			}

			for _, a := range c.IDs() {
				for _, b := range c.IDs() {
					if a != b {
						c.net.Delay(a, b, 60*time.Millisecond)
					}
				}
			}

			lead := 200 * time.Millisecond // includes the time to register the client
			if restore {
				lead /= 2
			}

			time.Sleep(time.Until(ends) - lead)
			before := c.node("n1").State().Incarnation()
			var err error
			if restore {
				for leader := false; !leader; leader = !errors.Is(err, catalog.ErrNotLeader) {
					s, e := pb.NewClusterClient(ops).SnapshotRestore(t.Context())
					if e != nil {
						t.Fatal(e)
					}
					_ = s.Send(&pb.SnapshotRestoreRequest{Data: snapshot.Bytes(), Last: true})
					_, err = s.CloseAndRecv()
				}
			} else {
				_, err = ops.Do(t.Context(), catalog.PutKV{Key: "k"})
			}

			time.Sleep(5 * time.Second)
			st := c.node("n1").State()
			_, written := st.KeyValue("k")
			if changed := written ||
				st.Incarnation() != before; changed && err != nil && !errors.Is(err, catalog.ErrOutcomeUnknown) {
				t.Errorf("restore=%v: the call was executed, but returned %v", restore, err)
			}
		})
	}
}

// Stale reads do not wait behind a linearizable read that is waiting for a leader.
func TestCluster_StaleReadsWithoutLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		leader := c.Leader()
		for _, id := range c.Followers() {
			c.net.CutBoth("client", id) // all reads must use the same connection
		}

		cl := c.client()
		if _, err := cl.Put(t.Context(), "k", []byte("v")); err != nil {
			t.Fatal(err)
		}

		for _, id := range c.Followers() {
			c.net.CutBoth(leader, id) // unlike after a crash, the leader waits for a response
		}

		ctx, cancel := context.WithTimeout(t.Context(), 350*time.Millisecond) // shorter than an election
		defer cancel()

		var wg sync.WaitGroup
		defer wg.Wait()

		wg.Go(func() {
			if _, _, err := cl.Get(ctx, "k"); err == nil {
				t.Error("a linearizable read succeeded without a quorum")
			}
		})

		for range 3 {
			time.Sleep(100 * time.Millisecond)
			start := time.Now()
			if v, _, err := cl.Get(ctx, "k", client.Stale()); err != nil || string(v) != "v" || time.Since(start) > 0 {
				t.Fatalf("stale Get() = %q, %v after %s, want the value at once", v, err, time.Since(start))
			}
		}
	})
}
