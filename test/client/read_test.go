package client_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/stavetest"
)

func TestList_Pages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		c := stavetest.NewCluster(t, 1).Client()
		spec := client.TableSpec{
			Columns:       []catalog.NewColumn{{Name: "day", Type: "STRING"}, {Name: "id", Type: "INT"}},
			PartitionKeys: []string{"day"}, BucketKeys: []string{"id"}, Buckets: 1,
		}
		for i := range 5 {
			name := fmt.Sprint("x", i)
			testkit.Must(c.Put(ctx, name, []byte("value")))(t)
			testkit.Must(c.Do(ctx, catalog.CreateDatabase{Name: name}))(t)
			testkit.Must(c.Do(ctx, syscmd.RegisterServer{
				ID: catalog.ServerID(i), DirectoryID: name, Listeners: []string{name + ":1"}, TTL: 60_000,
			}))(t)
			if err := c.CreateTable(ctx, name+".t", spec); err != nil {
				t.Fatal(err)
			}
			if err := c.CreatePartition(ctx, "x0.t", name); err != nil {
				t.Fatal(err)
			}
		}

		lists := map[string]func(...client.ReadOption) (int, client.Meta, error){
			"keys":      func(o ...client.ReadOption) (int, client.Meta, error) { return count(c.KeyValues(ctx, "x", o...)) },
			"databases": func(o ...client.ReadOption) (int, client.Meta, error) { return count(c.Databases(ctx, o...)) },
			"tables":    func(o ...client.ReadOption) (int, client.Meta, error) { return count(c.Tables(ctx, "", o...)) },
			"servers":   func(o ...client.ReadOption) (int, client.Meta, error) { return count(c.Servers(ctx, o...)) },
			"partitions": func(o ...client.ReadOption) (int, client.Meta, error) {
				got, meta, err := c.Partitions(ctx, "x0.t", o...)
				return len(got.Partitions), meta, err
			},
		}
		for name, list := range lists {
			var sizes []int
			for next := ""; len(sizes) == 0 || next != ""; {
				size, meta, err := list(client.From(next), client.Limit(2))
				if err != nil || len(sizes) > 5 {
					t.Fatalf("%s: got pages of %v rows, and then error %v", name, sizes, err)
				}
				sizes = append(sizes, size)
				next = meta.Next
			}
			if want := []int{2, 2, 1}; !slices.Equal(sizes, want) {
				t.Errorf("%s: got pages of %v rows, want %v", name, sizes, want)
			}
		}

		keys, _, err := c.KeyValues(ctx, "x", client.KeysOnly(), client.From("x4"))
		if err != nil || len(keys) != 1 || keys[0].Key != "x4" || len(keys[0].Value) > 0 {
			t.Errorf("KeysOnly from x4 returned %v, %v", keys, err)
		}

		layout := testkit.Must(c.CompleteLayout(ctx, "x0.t", client.Limit(1), client.From("x3")))(t)
		if partitions := testkit.Must(layout.Partitions())(t); len(partitions) != 5 {
			t.Errorf("the complete layout has %d partitions, want 5 despite the options", len(partitions))
		}
	})
}

func count[T any](rows []T, meta client.Meta, err error) (int, client.Meta, error) {
	return len(rows), meta, err
}

// pinned returns a client that can only reach one node.
func (c *cluster) pinned(id string, opts ...client.Option) *client.Client {
	return c.client(append(opts, client.WithTimeout(2*time.Second),
		client.WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			if !strings.HasPrefix(addr, id+":") {
				return nil, errors.New("the client is pinned to another node")
			}
			return c.Dial(ctx, addr)
		}))...)
}

// A follower that receives heartbeats but is far behind reports the age of its state.
func TestMaxAge_FollowerIsFarBehind(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		leader := c.Leader()
		follower := c.Followers()[0]
		writer := c.pinned(leader)
		readers := []*client.Client{c.pinned(follower), c.pinned(follower, client.WithBatching(false))}
		writeKeys(t, writer, "k=old")
		wantValue := func(want string) {
			t.Helper()
			for _, r := range slices.Repeat(readers, 5) {
				time.Sleep(130 * time.Millisecond)
				if got, _, err := r.Get(t.Context(), "k", client.MaxAge(10*time.Millisecond)); string(got) != want {
					t.Errorf("Get() on a healthy follower = %q, %v; want %q", got, err, want)
				}
			}
		}

		wantValue("old")

		c.net.Throttle(leader, follower, 1_000_000)
		for range 100 {
			writeKeys(t, writer, "filler="+strings.Repeat("x", 100<<10))
		}

		writeKeys(t, writer, "k=new")
		written := time.Now()
		time.Sleep(30 * time.Second)
		for _, r := range readers {
			least := time.Since(written)
			if kv, meta, err := r.KeyValue(t.Context(), "k", client.Stale()); err != nil {
				t.Fatal(err)
			} else if string(kv.Value) != "old" || meta.Age < least {
				t.Errorf("stale read = %q with age %s, want the old value and at least %s", kv.Value, meta.Age, least)
			}

			st, err := pb.NewClusterClient(r).Status(t.Context(), &pb.StatusRequest{})
			if age := st.GetHeader().GetAgeMs(); age < uint64(least.Milliseconds()) {
				t.Errorf("status has age %d ms (error %v), want at least %s", age, err, least)
			}

			_, _, getErr := r.Get(t.Context(), "k", client.MaxAge(time.Second))
			_, _, listErr := r.KeyValues(t.Context(), "k", client.MaxAge(time.Second))
			if _, _, err := r.Get(t.Context(), "k", client.MaxAge(0)); !errors.Is(err, catalog.ErrUnavailable) {
				t.Errorf("Get() with MaxAge(0) = %v, want UNAVAILABLE", err)
			}
			if !errors.Is(getErr, catalog.ErrUnavailable) || !errors.Is(listErr, catalog.ErrUnavailable) {
				t.Errorf("reads with MaxAge returned errors %v and %v, want UNAVAILABLE", getErr, listErr)
			}
		}

		time.Sleep(3 * time.Minute)
		wantValue("new")
	})
}

func TestMaxAge_DoesNotDelayStaleReads(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		follower := c.Followers()[0]
		cl := c.pinned(follower)
		writeKeys(t, cl, "k=v")
		if _, _, err := cl.Get(t.Context(), "k"); err != nil {
			t.Fatal(err)
		}

		for _, id := range c.IDs() {
			if id != follower {
				c.net.CutBoth(follower, id)
			}
		}

		time.Sleep(410 * time.Millisecond)
		var wg sync.WaitGroup
		defer wg.Wait()

		wg.Go(func() { _, _, _ = cl.Get(t.Context(), "k", client.MaxAge(400*time.Millisecond)) })
		time.Sleep(time.Millisecond)
		start := time.Now()
		if _, _, err := cl.Get(t.Context(), "k", client.Stale()); err != nil || time.Since(start) > 0 {
			t.Errorf("a plain stale read took %s (error %v), want it at once", time.Since(start), err)
		}
	})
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

// CompleteLayout returns every bucket with its leader, using each partition's own count. An
// unpartitioned table is listed as one partition.
func TestCompleteLayout_ListsAllBuckets(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cl := newCluster(t).client(client.WithTimeout(time.Minute))
		dt := func(name string) catalog.CreatePartitions {
			return catalog.CreatePartitions{Table: "shop.orders", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: name}}}}
		}
		columns := []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}}
		for _, cmd := range []catalog.Command{
			syscmd.RegisterServer{ID: 3, DirectoryID: "d", Listeners: []string{"h:1"}, TTL: 600_000},
			catalog.CreateDatabase{Name: "shop"},
			catalog.CreateTable{
				Table: "shop.orders", Columns: columns, PrimaryKey: []string{"a", "dt"}, PartitionKeys: []string{"dt"},
				Buckets: catalog.Some[int32](2),
			},
			dt("p1"),
			catalog.RescaleTable{Table: "shop.orders", Buckets: 4},
			dt("p2"),
			catalog.RescaleTable{Table: "shop.orders", Buckets: 7},
			catalog.CreateTable{Table: "shop.plain", Columns: columns, Buckets: catalog.Some[int32](3)},
		} {
			if _, err := cl.Do(t.Context(), cmd); err != nil {
				t.Fatalf("%s: %v", cmd.Kind(), err)
			}
		}

		for table, want := range map[string][]int32{"shop.orders": {2, 4}, "shop.plain": {3}} {
			l, err := cl.CompleteLayout(t.Context(), table)
			if err != nil {
				t.Fatal(err)
			}

			list, err := l.Partitions()
			if err != nil {
				t.Fatal(err)
			}

			var got []int32
			for _, p := range list {
				got = append(got, p.Count)
			}

			if diff := cmp.Diff(want, got); diff != "" {
				t.Errorf("%s (-want +got):\n%s", table, diff)
			}

			for _, p := range list {
				for b := range p.Count {
					if lead, ok := p.Leader(b); !ok || lead.Server != 3 || len(lead.Listeners) != 1 {
						t.Errorf("table %s, partition %s: Leader(%d) = %+v, want server 3 with one listener", table, p.Name, b, lead)
					}
				}
			}
		}

		_, err := cl.CompleteLayout(t.Context(), "shop.none")
		if !errors.Is(err, catalog.ErrTableNotExist) {
			t.Errorf("CompleteLayout() of a missing table: error = %v, want TABLE_NOT_EXIST", err)
		}
	})
}
