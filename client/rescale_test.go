package client

import (
	"context"
	"errors"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// tiered creates a table whose bucket count must be propagated to its lake table.
func (f *fake) tiered(buckets int32) *fake {
	f.t.Helper()
	c := createOrders(buckets)
	c.Properties = []catalog.Property{
		{Key: catalog.PropLakeFormat, Value: "paimon"}, {Key: catalog.PropLakeEnabled, Value: "true"},
	}
	f.must(catalog.CreateDatabase{Name: "shop", IfNotExists: true}, c)
	return f
}

func (f *fake) table() *catalog.Table {
	f.mu.Lock()
	defer f.mu.Unlock()
	t, _ := f.state.Table(orders)
	return t
}

// rescale runs a rescale, and invokes the given callback between each propagation and its commit.
// It returns the layout epochs at which Propagate was called.
func (f *fake) rescale(t *testing.T, n int32, meanwhile func(call int)) (propagated []catalog.Epoch, err error) {
	t.Helper()
	commits := 0
	f.hook(func(_ *fakeNode, req any) error {
		if _, ok := req.(*pb.RescaleTableRequest); ok {
			commits++
			if commits != len(propagated) {
				t.Errorf("commit #%d followed %d propagations, want one propagation per commit", commits, len(propagated))
			}
		}
		return nil
	}, nil)

	c := f.client()
	_, err = c.Rescale(t.Context(),
		Rescale{Table: orders, Buckets: n, Propagate: func(_ context.Context, tab *catalog.Table) error {
			propagated = append(propagated, tab.Epoch)
			if meanwhile != nil {
				meanwhile(len(propagated))
			}
			return nil
		}})
	return propagated, err
}

// After a conflict, a rescale restarts from the latest state and propagates before each commit. If
// conflicts persist, it fails after a limited number of attempts without changing anything.
func TestRescale_RetriesConflicts(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).tiered(2)
		propagated, err := f.rescale(t, 6, func(call int) {
			if call == 1 {
				f.must(catalog.RescaleTable{Table: orders, Buckets: 3, Propagated: true})
			}
		})

		if tab := f.table(); err != nil || len(propagated) != 2 || propagated[1] != 1 || tab.Buckets != 6 || tab.Epoch != 2 {
			t.Errorf("with one conflict: propagated at epochs %v, got %d buckets at epoch %d and error %v; want 6 at epoch 2",
				propagated,
				tab.Buckets, tab.Epoch, err)
		}

		propagated, err = f.rescale(t, 100, func(call int) {
			f.must(catalog.RescaleTable{Table: orders, Buckets: int32(10 + call), Propagated: true})
		})
		wantCode(t, "conflicts", err, catalog.ErrVersionConflict)
		if tab := f.table(); len(propagated) != 3 || tab.Buckets != 10+3 {
			t.Errorf("propagated at epochs %v and table has %d buckets, want 3 propagations and 13 buckets",
				propagated, tab.Buckets)
		}
	})
}

// A rescale fails if the table is dropped between the read and the commit. A new table with the
// same name is not changed.
func TestRescale_TableDroppedConcurrently(t *testing.T) {
	for _, again := range []bool{false, true} {
		inBubble(t, func(t *testing.T) {
			f := newFake(t, 1).tiered(2)
			propagated, err := f.rescale(t, 6, func(int) {
				f.must(catalog.DropTable{Table: orders})
				if again {
					f.tiered(2)
				}
			})
			wantCode(t, "rescale", err, catalog.ErrTableNotExist)
			newTableRescaled := again && (f.table().Epoch != 0 || f.table().Buckets != 2)
			if len(propagated) != 1 || newTableRescaled {
				t.Errorf("propagated at epochs %v and table is %+v, want one propagation and no rescale", propagated, f.table())
			}
		})
	}

	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).tiered(2)
		// The table is replaced after a conflict, which the second read detects.
		propagated, err := f.rescale(t, 6, func(int) {
			f.must(catalog.RescaleTable{Table: orders, Buckets: 3, Propagated: true})
			f.hook(func(_ *fakeNode, req any) error {
				if _, ok := req.(*pb.GetTableRequest); ok {
					f.hookless()
					f.apply(noRef, catalog.DropTable{Table: orders})
					f.apply(noRef, createOrders(2))
				}
				return nil
			}, nil)
		})

		wantCode(t, "rescale", err, catalog.ErrTableNotExist)
		if len(propagated) != 1 || f.table().Epoch != 0 {
			t.Errorf("propagated at epochs %v and table is %+v, want one propagation and no rescale", propagated, f.table())
		}
	})
}

// hookless removes the fake's before hook. It is meant to be called from within that hook, with mu
// held.
func (f *fake) hookless() { f.before = nil }

// A bucket count that can never be committed is not propagated. A rescale to the current count is
// still propagated, because an earlier commit may have been lost. A lake error or an unexpected
// epoch prevents the commit.
func TestRescale_Errors(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).tiered(2)
		f.must(catalog.CreateTable{
			Table: "shop.plain", Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}}, Buckets: catalog.Some[int32](2),
		})

		ice := createOrders(2)
		ice.Table = "shop.ice"
		ice.Properties = []catalog.Property{
			{Key: catalog.PropLakeFormat, Value: "iceberg"}, {Key: catalog.PropLakeEnabled, Value: "true"},
		}
		f.must(ice)
		c := f.client()
		down := errors.New("the lake is down")
		calls := 0
		ok := func(context.Context, *catalog.Table) error { calls++; return nil }
		for _, tc := range []struct {
			name  string
			r     Rescale
			want  error
			calls int
		}{
			{"same count", Rescale{Table: orders, Buckets: 2, Propagate: ok}, nil, 1},
			{"no buckets", Rescale{Table: orders, Buckets: 0, Propagate: ok}, catalog.ErrInvalidAlterTable, 0},
			{"not partitioned", Rescale{Table: "shop.plain", Buckets: 4, Propagate: ok}, catalog.ErrInvalidAlterTable, 0},
			{"iceberg", Rescale{Table: "shop.ice", Buckets: 4, Propagate: ok}, catalog.ErrInvalidAlterTable, 0},
			{"missing", Rescale{Table: "shop.none", Buckets: 4, Propagate: ok}, catalog.ErrTableNotExist, 0},
			{"expected epoch", Rescale{
				Table: orders, Buckets: 4, ExpectedEpoch: catalog.Some[catalog.Epoch](7), Propagate: ok,
			}, catalog.ErrVersionConflict, 0},
			{"no Propagate function", Rescale{Table: orders, Buckets: 4}, catalog.ErrInvalidAlterTable, 0},
			{"attempts", Rescale{Table: orders, Buckets: 4, Attempts: 101}, catalog.ErrInvalidArgument, 0},
			{"lake down", Rescale{Table: orders, Buckets: 4, Propagate: func(context.Context, *catalog.Table) error {
				return down
			}}, down, 0},
		} {
			calls = 0
			_, err := c.Rescale(t.Context(), tc.r)
			if !errors.Is(err, tc.want) || calls != tc.calls {
				t.Errorf("%s: Rescale() = %v after %d Propagate calls, want %v after %d", tc.name, err, calls, tc.want, tc.calls)
			}
			if tab := f.table(); tab.Buckets != 2 || tab.Epoch != 0 {
				t.Errorf("%s: table has %d buckets at epoch %d, want 2 at epoch 0", tc.name, tab.Buckets, tab.Epoch)
			}
		}
	})
}

// A bucket count is not propagated if it exceeds the current limit of the database or cluster.
func TestRescale_LimitBeforePropagation(t *testing.T) {
	limits := func(database string, n uint32) catalog.Command {
		return catalog.SetLimits{Database: database, Limits: catalog.Limits{Buckets: n}}
	}
	for _, tc := range []struct {
		name   string
		limits []catalog.Command
		limit  int32
	}{
		{"by default", nil, 4096},
		{"of the cluster", []catalog.Command{limits("", 100)}, 100},
		{"of the database, below the cluster's", []catalog.Command{limits("", 100), limits("shop", 10)}, 10},
		{"of the database, above the cluster's", []catalog.Command{limits("", 100), limits("shop", 5000)}, 5000},
	} {
		t.Run(tc.name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				f := newFake(t, 1).tiered(2)
				f.must(tc.limits...)
				c := f.client()
				propagated := 0
				rescale := func(n int32) error {
					_, err := c.Rescale(t.Context(),
						Rescale{Table: orders, Buckets: n, Propagate: func(context.Context, *catalog.Table) error {
							propagated++
							return nil
						}})
					return err
				}

				err := rescale(tc.limit + 1)
				var rejection *catalog.Error
				if !errors.As(err, &rejection) || rejection.Code != catalog.ErrBucketMaxNum ||
					rejection.Limit != uint64(tc.limit) || rejection.Size != uint64(tc.limit)+1 {
					t.Errorf("rescale to one above the limit: error = %v, want the limit and the requested count", err)
				}
				if propagated != 0 || f.table().Epoch != 0 {
					t.Errorf("rescale to one above the limit: propagated %d times and table is at epoch %d, want no change",
						propagated, f.table().Epoch)
				}

				if err := rescale(tc.limit); err != nil || propagated != 1 || f.table().Buckets != tc.limit {
					t.Errorf("rescale to the limit: error = %v after %d propagations, with %d buckets; want success after 1", err,
						propagated, f.table().Buckets)
				}
			})
		})
	}
}

// If a Paimon table has no bucket key, its bucket count in the lake is -1, and setting a count
// would change its bucket mode. A rescale of such a table therefore propagates nothing.
func TestRescale_PaimonWithoutBucketKey(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1)
		f.must(catalog.CreateDatabase{Name: "shop"}, catalog.CreateTable{
			Table: orders, Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
			PartitionKeys: []string{"dt"},
			Buckets:       catalog.Some[int32](2),
			Properties: []catalog.Property{
				{Key: catalog.PropLakeFormat, Value: "paimon"}, {Key: catalog.PropLakeEnabled, Value: "true"},
			},
		})

		propagated := 0
		_, err := f.client().Rescale(t.Context(),
			Rescale{Table: orders, Buckets: 4, Propagate: func(context.Context, *catalog.Table) error {
				propagated++
				return nil
			}})
		if err != nil || propagated != 0 {
			t.Errorf("Rescale() = %v after %d Propagate calls, want nil after 0", err, propagated)
		}
		f.wantLayout(orders, 4, 1)
	})
}
