package client

import (
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

// holdLayoutReads blocks layout reads until the returned release function is called. It also
// returns a function that reports the number of reads.
func (f *fake) holdLayoutReads() (reads func() int, release func()) {
	hold := make(chan struct{})
	n := 0
	f.hook(func(_ *fakeNode, req any) error {
		if _, ok := req.(*pb.GetLayoutRequest); ok {
			n++
			f.mu.Unlock()
			<-hold
			f.mu.Lock()
		}
		return nil
	}, nil)
	return func() int { f.mu.Lock(); defer f.mu.Unlock(); return n }, sync.OnceFunc(func() { close(hold) })
}

// A rejected request does not join an in-flight read, because that read may predate the rejection.
// Requests that are rejected in the meantime share the next read.
func TestRouter_RejectionForcesFreshRead(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(2)
		f.must(createDTs("p1"))
		r := openRouter(t, f.client(), RouterOptions{})
		sent := mustRoute(t, r, rowOf(3, "p1"))
		reads, release := f.holdLayoutReads()
		defer release()

		var wg sync.WaitGroup
		for range 3 {
			wg.Go(func() {
				if _, err := r.Retry(t.Context(), sent, 1, catalog.ErrNotLeaderOrFollower); err != nil {
					t.Error(err)
				}
			})
			synctest.Wait()
		}

		release()
		wg.Wait()
		if n := reads(); n != 2 {
			t.Errorf("got %d reads, want one for the first request and one shared by the others", n)
		}
	})
}

// After a server reports a partition as dropped, a delayed response that was read before the drop
// does not bring the partition back.
func TestRouter_DroppedPartitionStaysEvicted(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(2)
		f.must(createDTs("p1"))
		c := f.client()
		r := openRouter(t, c, RouterOptions{})
		sent := mustRoute(t, r, rowOf(3, "p1"))
		f.must(catalog.PutKV{Key: "a later revision"})
		got, meta, err := c.readLayout(t.Context(), orders, []string{"p1"})
		if err != nil {
			t.Fatal(err)
		}

		late, err := routing.NewLayout(meta.Incarnation, meta.Revision, got.Table, got.Partitions, got.Servers)
		if err != nil {
			t.Fatal(err)
		}

		f.must(dropDTs("p1"))
		_, err = r.Retry(t.Context(), sent, 1, catalog.ErrPartitionNotExists)
		wantCode(t, "dropped", err, catalog.ErrPartitionNotExists)
		r.layout.add(late, []string{"p1"})
		_, err = r.Route(t.Context(), rowOf(3, "p1"))
		wantCode(t, "after the late response", err, catalog.ErrPartitionNotExists)
	})
}

// A table is replaced by a table with different partition keys. The router only creates the
// partition to which the row belongs in the new table.
func TestRouter_OtherPartitionKeys(t *testing.T) {
	table := func(keys ...string) catalog.CreateTable {
		return catalog.CreateTable{
			Table: orders, Columns: []catalog.NewColumn{
				{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}, {Name: "region", Type: "STRING"},
			},
			PartitionKeys: keys, Buckets: catalog.Some[int32](2),
		}
	}

	for want, keys := range map[string][]string{
		"eu$1224": {"region", "dt"}, "eu": {"region"}, "1224$eu$7": {"dt", "region", "a"},
	} {
		for _, many := range []bool{false, true} {
			inBubble(t, func(t *testing.T) {
				f := newFake(t, 1)
				f.must(catalog.CreateDatabase{Name: "shop"}, table("dt", "region"))
				r := openRouter(t, f.client(), RouterOptions{})
				f.must(catalog.DropTable{Table: orders}, table(keys...))
				row := []routing.Value{routing.Int(7), routing.String("1224"), routing.String("eu")}
				if many {
					if _, errs := r.RouteAll(t.Context(), [][]routing.Value{row}, CreatePartition()); errs != nil {
						t.Errorf("%s: %v", want, errs)
					}
				} else if _, err := r.Route(t.Context(), row, CreatePartition()); err != nil {
					t.Errorf("%s: %v", want, err)
				}

				now, _ := f.state.Table(orders)
				var names []string
				for p := range f.state.Partitions(now.ID, "") {
					names = append(names, p.Name)
				}

				if !slices.Equal(names, []string{want}) {
					t.Errorf("partition names = %q, want only %s", names, want)
				}
			})
		}
	}
}
