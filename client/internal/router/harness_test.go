package router

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
)

const orders = "shop.orders"

var errFakeClosed = errors.New("closed")

// fake is a Cluster that reads a real catalog state. It has a tablet server and the table orders, and creates
// no partition.
type fake struct {
	Cluster
	t      *testing.T
	state  atomic.Pointer[state.State]
	before atomic.Pointer[func(names []string) error]
	// edit, if set, changes the result of each read.
	edit func(*Snapshot)
	// createErr is the result of each creation.
	createErr error
}

func newFake(t *testing.T, buckets int32) *fake {
	f := &fake{t: t}
	f.state.Store(state.New())
	f.hook(func([]string) error { return nil })
	f.must(
		state.ActivateIncarnation{ClusterID: "c1", Incarnation: catalog.Incarnation{Number: 1}, Level: state.CurrentLevel},
		state.NewTerm{Term: 1, Leader: "n1"},
		syscmd.RegisterServer{DirectoryID: "d", Listeners: []string{"s:1"}, TTL: 10_000, Storage: catalog.StorageShared},
		catalog.CreateDatabase{Name: "shop"},
		createOrders(buckets),
	)
	return f
}

func (f *fake) must(cmds ...catalog.Command) {
	for _, cmd := range cmds {
		st := f.state.Load()
		tx := st.Begin()
		result, _ := tx.Apply(st.Revision()+1, state.Envelope{}, cmd)
		testkit.NoError(f.t, result.Err())
		f.state.Store(tx.Publish())
	}
}

// hook sets a function that runs before each read, and may fail it.
func (f *fake) hook(before func(names []string) error) { f.before.Store(&before) }

func (f *fake) countReads() *atomic.Int64 {
	var reads atomic.Int64
	f.hook(func([]string) error {
		reads.Add(1)
		return nil
	})
	return &reads
}

func (f *fake) ReadLayout(_ context.Context, path string, names []string) (Snapshot, error) {
	if err := (*f.before.Load())(names); err != nil {
		return Snapshot{}, err
	}

	st := f.state.Load()
	table, ok := st.Table(path)
	if !ok {
		return Snapshot{}, catalog.ErrTableNotExist
	}

	out := Snapshot{Incarnation: st.Incarnation(), Revision: st.Revision(), Table: table}
	out.Servers = slices.Collect(st.Servers())
	for _, name := range names {
		if p, ok := st.Partition(table.ID, name); ok {
			out.Partitions = append(out.Partitions, p)
		}
	}
	if f.edit != nil {
		f.edit(&out)
	}
	return out, nil
}

func (f *fake) EnsureLayout(context.Context, string, catalog.TableID, []string) (Snapshot, error) {
	return Snapshot{}, f.createErr
}

func (*fake) Timeout() time.Duration { return 10 * time.Second }

func (f *fake) WithDefaultTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, f.Timeout())
}

func (f *fake) Life() context.Context { return f.t.Context() }

func (*fake) Go(job func()) bool {
	go job()
	return true
}

func (*fake) StopReason(ctx context.Context) error { return context.Cause(ctx) }

func (*fake) TimeoutError(ctx context.Context, _ string, _ error) error { return context.Cause(ctx) }

func (*fake) ClosedError(lookup string) error { return fmt.Errorf("%s: %w", lookup, errFakeClosed) }

func (*fake) ErrClosed() error { return errFakeClosed }

func createOrders(buckets int32) catalog.CreateTable {
	return catalog.CreateTable{
		Table: orders, Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
		PrimaryKey: []string{"a", "dt"}, PartitionKeys: []string{"dt"}, BucketKeys: []string{"a"},
		Buckets: catalog.Some(buckets),
	}
}

func createDTs(name string, more ...string) catalog.CreatePartitions {
	cmd := catalog.CreatePartitions{Table: orders}
	for _, value := range append([]string{name}, more...) {
		cmd.Specs = append(cmd.Specs, catalog.PartitionSpec{{Key: "dt", Value: value}})
	}
	return cmd
}

func dropDTs(name string) catalog.DropPartitions {
	return catalog.DropPartitions{Table: orders, Specs: createDTs(name).Specs}
}

func rowOf(a int32, dt string) []routing.Value {
	return []routing.Value{routing.Int(a), routing.String(dt)}
}

func openRouter(t *testing.T, f *fake, o Options) *Router {
	lookups := prometheus.NewCounterVec(prometheus.CounterOpts{Name: "lookups"}, []string{"result"})
	r := testkit.Must(New(f, orders, o, lookups))(t)
	t.Cleanup(r.Close)
	testkit.Must(r.Layout(t.Context()))(t)
	return r
}

func mustRoute(t *testing.T, r *Router, row []routing.Value) routing.Route {
	t.Helper()
	return testkit.Must(r.Route(t.Context(), row, RowOptions{}))(t)
}

// cachedRoute returns a router for a table with 4 buckets, and a route to its partition p.
func cachedRoute(t *testing.T, o Options) (*fake, *Router, routing.Route) {
	f := newFake(t, 4)
	f.must(createDTs("p"))
	r := openRouter(t, f, o)
	return f, r, mustRoute(t, r, rowOf(1, "p"))
}

func wantEqual[T any](t testing.TB, what string, got, want T) {
	t.Helper()
	if diff := cmp.Diff(want, got, cmpopts.EquateEmpty()); diff != "" {
		t.Errorf("%s (-want +got):\n%s", what, diff)
	}
}

func wantError(t testing.TB, what string, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("%s: error = %v, want %v", what, got, want)
	}
}
