package client_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
)

// queryCounts counts the responses for each bucket.
type queryCounts struct {
	mu   sync.Mutex
	done map[routing.TableBucket]int32
}

// record records the response for one bucket.
func (a *queryCounts) record(r routing.Request) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.done == nil {
		a.done = map[routing.TableBucket]int32{}
	}
	a.done[r.Bucket] += r.Count
}

func asOrders(t *testing.T, cl *client.Client) {
	t.Helper()
	dt := func(name string) catalog.CreatePartitions {
		return catalog.CreatePartitions{Table: "shop.orders", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: name}}}}
	}
	for _, cmd := range []catalog.Command{
		syscmd.RegisterServer{ID: 3, DirectoryID: "d", Listeners: []string{"h:1"}, TTL: 600_000},
		syscmd.RegisterServer{ID: 4, DirectoryID: "d", Listeners: []string{"h:2"}, TTL: 600_000},
		catalog.CreateDatabase{Name: "shop"},
		catalog.CreateTable{
			Table: "shop.orders", Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
			PrimaryKey:    []string{"a", "dt"},
			PartitionKeys: []string{"dt"}, Buckets: catalog.Some[int32](2),
		},
		dt("p1"),
		catalog.RescaleTable{Table: "shop.orders", Buckets: 4},
		dt("p2"),
	} {
		if _, err := cl.Do(t.Context(), cmd); err != nil {
			t.Fatalf("%s: %v", cmd.Kind(), err)
		}
	}
}

// Every bucket gets exactly one successful request, even if servers reject requests for a while.
// Each request carries its partition's bucket count.
func TestQueryLeaders_OncePerBucket(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cl := newCluster(t).client(client.WithTimeout(time.Minute))
		asOrders(t, cl)
		var got queryCounts
		rejections := []catalog.Code{
			catalog.ErrNotLeaderOrFollower, catalog.ErrNetwork, catalog.ErrLeaderNotAvailable, catalog.ErrUnknownTableOrBucket,
		}

		err := cl.QueryLeaders(t.Context(),
			"shop.orders", func(_ context.Context, l routing.Leader, buckets []routing.Request) []error {
				errs := make([]error, len(buckets))
				for i, b := range buckets {
					got.mu.Lock()
					rejected := l.Server == 3 && i == 0 && len(rejections) > 0
					if rejected {
						errs[i] = rejections[0]
						rejections = rejections[1:]
					}
					got.mu.Unlock()
					if !rejected {
						got.record(b)
					}
				}
				return errs
			})
		if err != nil || len(got.done) != 6 || len(rejections) != 0 {
			t.Fatalf("queried %d buckets with %d rejections unused and error %v; want 6, 0 and nil", len(got.done),
				len(rejections), err)
		}

		for b, count := range got.done {
			if want := int32(2 + 2*b.Partition); count != want {
				t.Errorf("%s: bucket counts of all queries sum to %d, want a single query with count %d", b, count, want)
			}
		}
	})
}

// A permanent error fails the request. A dropped partition does not.
func TestQueryLeaders_PermanentError(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cl := newCluster(t).client(client.WithTimeout(5 * time.Second))
		asOrders(t, cl)
		for code, want := range map[catalog.Code]error{
			catalog.ErrPartitionNotExists:  nil,
			catalog.ErrStaleMetadata:       catalog.ErrStaleMetadata,
			catalog.ErrTableNotExist:       catalog.ErrTableNotExist,
			catalog.ErrNotLeaderOrFollower: context.DeadlineExceeded,
		} {
			err := cl.QueryLeaders(t.Context(),
				"shop.orders", func(_ context.Context, _ routing.Leader, buckets []routing.Request) []error {
					return slices.Repeat([]error{code}, len(buckets))
				})
			lacksCode := want != nil && !errors.Is(err, code)
			if !errors.Is(err, want) || lacksCode {
				t.Errorf("%s: got %v, want %v", code, err, want)
			}
		}

		var drop sync.Once
		err := cl.QueryLeaders(t.Context(),
			"shop.orders", func(ctx context.Context, _ routing.Leader, buckets []routing.Request) []error {
				drop.Do(func() {
					if _, err := cl.Do(ctx, catalog.DropTable{Table: "shop.orders"}); err != nil {
						t.Error(err)
					}
				})
				return slices.Repeat([]error{catalog.ErrUnknownTableOrBucket}, len(buckets))
			})
		if !errors.Is(err, catalog.ErrTableNotExist) {
			t.Errorf("table dropped during the query: error = %v, want TABLE_NOT_EXIST", err)
		}
	})
}

// Lake snapshots and bucket snapshots are read back exactly as they were committed. A lake snapshot
// with too many buckets is rejected with an error that includes its size and the limit. Such a
// snapshot can be committed in parts.
func TestLakeSnapshot_Parts(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cl := newCluster(t).client(client.WithTimeout(time.Minute))
		asOrders(t, cl)
		if _, err := cl.Do(t.Context(), catalog.CreateTable{
			Table: "shop.wide", Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
			PrimaryKey:    []string{"a", "dt"},
			PartitionKeys: []string{"dt"}, Buckets: catalog.Some[int32](4096),
		}); err != nil {
			t.Fatal(err)
		}

		commit := catalog.CommitLakeSnapshot{Table: "shop.wide", ID: 1}
		for i := range 25 {
			r, err := cl.Do(t.Context(), catalog.CreatePartitions{
				Table: "shop.wide", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: fmt.Sprint(i)}}},
			})
			if err != nil {
				t.Fatal(err)
			}
			id := r.Partitions[0].First
			o := catalog.LakeOffsets{Partition: catalog.Some(catalog.PartitionID(id))}
			for b := range catalog.BucketID(4096) {
				o.Buckets = append(o.Buckets, catalog.BucketOffset{Bucket: b, Position: catalog.LogPosition{Offset: 1 << 30}})
			}
			commit.Offsets = append(commit.Offsets, o)
		}

		_, err := cl.Do(t.Context(), commit)
		var rejection *catalog.Error
		if !errors.As(err, &rejection) || rejection.Code != catalog.ErrTooLarge || rejection.Limit != 1<<20 ||
			rejection.Size <= 1<<20 {
			t.Fatalf("commit of %d buckets: rejection = %+v, error = %v; want a size limit error", 25*4096, rejection, err)
		}

		want := commit.Offsets
		for part := range slices.Chunk(want, 13) {
			commit.Offsets = part
			if _, err := cl.Do(t.Context(), commit); err != nil {
				t.Fatal(err)
			}
			commit.Expected = catalog.Some(commit.ID)
			commit.ID++
		}

		got, _, err := cl.LakeSnapshot(t.Context(), "shop.wide")
		if d := cmp.Diff(want, got.Offsets); d != "" || err != nil || got.ID != 2 {
			t.Errorf("got snapshot ID %d and error %v, want ID 2; offsets (-want +got):\n%s", got.ID, err, d)
		}
	})
}
