package client

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/routing"
)

// keylessTable is a table without a bucket key that has six buckets of three replicas.
type keylessTable struct {
	*fake
	router *Router
}

// addLocalServers registers three tablet servers with local storage.
func (f *fake) addLocalServers() *fake {
	f.t.Helper()
	for id := range catalog.ServerID(3) {
		server := registered(id)
		server.Storage = catalog.StorageLocal
		f.must(server)
	}
	return f
}

// withKeylessTables runs a test on an unpartitioned table, and on a table with one partition.
func withKeylessTables(t *testing.T, test func(*testing.T, keylessTable)) {
	t.Helper()
	for name, keys := range map[string][]string{"unpartitioned": nil, "partitioned": {"dt"}} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				f := newFake(t, 1).addLocalServers()
				f.must(catalog.CreateDatabase{Name: "shop"}, catalog.CreateTable{
					Table: orders, Columns: createOrders(6).Columns, PartitionKeys: keys, Buckets: catalog.Some[int32](6),
					ReplicationFactor: 3,
				})
				r := openRouter(t, f.client(), RouterOptions{})
				mustRoute(t, r, rowOf(1, "p"), CreatePartition())
				test(t, keylessTable{f, r})
			})
		})
	}
}

// bucket returns the current state of a bucket.
func (k keylessTable) bucket(id int32) (ref catalog.BucketRef, b catalog.Bucket) {
	k.locked(func() {
		table, _ := k.state.Table(orders)
		ref = catalog.BucketRef{Table: table.ID, Bucket: catalog.BucketID(id)}
		placement := table.Placement
		if p, ok := k.state.Partition(table.ID, "p"); ok {
			ref.Partition = catalog.Some(p.ID)
			placement = p.Placement
		}
		b = placement.Bucket(int(id))
	})
	return ref, b
}

// resizeISR sets the ISR of a bucket to its first n replicas.
func (k keylessTable) resizeISR(id int32, n int) {
	k.t.Helper()
	incarnationOf := func(id catalog.ServerID) (in catalog.ServerIncarnation) {
		k.locked(func() {
			server, _ := k.state.Server(id)
			in = server.Incarnation
		})
		return in
	}

	ref, b := k.bucket(id)
	change := syscmd.ISRChange{
		Bucket: ref, LeaderEpoch: b.LeaderEpoch, BucketEpoch: b.BucketEpoch, Coordinator: b.CoordinatorEpoch,
		ISR: b.Replicas[:n],
	}
	for _, member := range change.ISR {
		if !slices.Contains(b.ISR, member) {
			change.Added = append(change.Added, catalog.Lease{ID: member, Incarnation: incarnationOf(member)})
		}
	}

	k.must(syscmd.AdjustISR{Server: b.Leader, Incarnation: incarnationOf(b.Leader), Changes: []syscmd.ISRChange{change}})
	if _, after := k.bucket(id); len(after.ISR) != n {
		k.t.Fatalf("the ISR of bucket %d is %v, want %d members", id, after.ISR, n)
	}
}

// write sends rows to servers that enforce the minimum ISR. It returns the number of stored rows
// per bucket, and the number of rejections.
func (k keylessTable) write(rows int) (stored []int, rejected int) {
	k.t.Helper()
	stored = make([]int, 6)
	send := func(_ context.Context, r routing.Route) error {
		if _, b := k.bucket(r.Bucket); len(b.ISR) < int(b.MinISR) {
			rejected++
			return catalog.ErrNotEnoughReplicas
		}
		stored[r.Bucket]++
		return nil
	}

	for range rows {
		if err := k.router.Do(k.t.Context(), rowOf(1, "p"), send); err != nil {
			k.t.Fatal(err)
		}
	}
	return stored, rejected
}

func (k keylessTable) wantSpread(want ...int) {
	k.t.Helper()
	rows := 0
	for _, n := range want {
		rows += n
	}
	if stored, rejected := k.write(rows); !slices.Equal(stored, want) || rejected > 0 {
		k.t.Errorf("rows per bucket = %v after %d rejections, want %v and no rejection", stored, rejected, want)
	}
}

func TestRouterDo_SpreadsKeylessRows(t *testing.T) {
	withKeylessTables(t, func(_ *testing.T, k keylessTable) {
		k.wantSpread(1000, 1000, 1000, 1000, 1000, 1000)
	})
}

func TestRouterDo_AvoidsBucketBelowMinISRUntilItRecovers(t *testing.T) {
	withKeylessTables(t, func(t *testing.T, k keylessTable) {
		k.resizeISR(1, 2) // under-replicated, but writable
		k.resizeISR(2, 1)
		if _, rejected := k.write(60); rejected != 1 {
			t.Errorf("got %d rejections, want 1", rejected)
		}
		k.wantSpread(10, 10, 0, 10, 10, 10)

		k.resizeISR(2, 3)
		time.Sleep(recheckInterval)
		k.write(1)
		synctest.Wait()
		k.wantSpread(10, 10, 10, 10, 10, 10)

		n := k.traffic()
		time.Sleep(recheckInterval)
		k.write(1)
		synctest.Wait()
		if got := n.layouts.Load(); got != 0 {
			t.Errorf("got %d reads of a healthy partition, want none", got)
		}
	})
}

// Rows do not wait for the refresh of a partially available partition, and cause few of them.
func TestRouterDo_RechecksInBackground(t *testing.T) {
	withKeylessTables(t, func(t *testing.T, k keylessTable) {
		k.resizeISR(2, 1)
		k.write(6)

		n := k.traffic()
		time.Sleep(recheckInterval)
		for range 10 {
			k.wantSpread(1, 1, 0, 1, 1, 1)
			synctest.Wait()
		}
		if got := n.layouts.Load(); got != 1 {
			t.Errorf("got %d reads in one interval, want 1", got)
		}

		k.hook(func(*fakeNode, any) error { return errDown }, nil)
		time.Sleep(recheckInterval)
		k.wantSpread(10, 10, 0, 10, 10, 10)
	})
}

// A row moves to another bucket only if no earlier attempt may have stored it, because a server can
// only detect duplicates within a bucket.
func TestRouterDo_KeylessRetry(t *testing.T) {
	refused := &net.OpError{Op: "dial", Err: errors.New("refused")}
	for name, tc := range map[string]struct {
		failures []error
		moves    bool
	}{
		"not the leader":          {[]error{catalog.ErrNotLeaderOrFollower}, true},
		"connection refused":      {[]error{refused}, true},
		"backpressure":            {[]error{catalog.ErrStorageBackpressure}, true},
		"unknown outcome":         {[]error{io.EOF}, false},
		"rejected after unknown":  {[]error{io.EOF, refused, catalog.ErrNotEnoughReplicas}, false},
		"rerouted after unknown":  {[]error{io.EOF, catalog.ErrTableNotExist, catalog.ErrTableNotExist}, false},
		"appended but not stable": {[]error{catalog.ErrNotEnoughReplicasAfterAppend}, false},
	} {
		t.Run(name, func(t *testing.T) {
			withKeylessTables(t, func(t *testing.T, k keylessTable) {
				var buckets []int32
				err := k.router.Do(t.Context(), rowOf(1, "p"), func(_ context.Context, r routing.Route) error {
					buckets = append(buckets, r.Bucket)
					if len(buckets) > len(tc.failures) {
						return nil
					}
					k.write(5) // other rows bring the rotation back to the failed bucket
					return tc.failures[len(buckets)-1]
				}, Idempotent())

				moved := slices.Min(buckets) != slices.Max(buckets)
				if err != nil || moved != tc.moves {
					t.Errorf("Do() = %v with buckets %v, want moved = %t", err, buckets, tc.moves)
				}
			})
		})
	}
}

func TestRouter_NewBatchSwitchesBucket(t *testing.T) {
	withKeylessTables(t, func(t *testing.T, k keylessTable) {
		full := mustRoute(t, k.router, rowOf(1, "p"))
		k.router.NewBatch(routing.Route{})
		wantEqual(t, "bucket", mustRoute(t, k.router, rowOf(2, "p")).Bucket, full.Bucket)

		k.router.NewBatch(full)
		wantEqual(t, "same bucket after a full batch", mustRoute(t, k.router, rowOf(3, "p")).Bucket == full.Bucket, false)
	})
}
