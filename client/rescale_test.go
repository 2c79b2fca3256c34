package client

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"testing"
	"time"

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

// lakeTable is a lake table that does not check tokens.
type lakeTable struct {
	buckets int32
	// beforeWrite and afterWrite, if set, run once during the next write. Their error fails it.
	beforeWrite, afterWrite func(context.Context) error
}

func (l *lakeTable) write(ctx context.Context, _ *catalog.Table, pending catalog.PendingRescale) error {
	before := l.beforeWrite
	after := l.afterWrite
	l.beforeWrite = nil
	l.afterWrite = nil

	if before != nil {
		if err := before(ctx); err != nil {
			return err
		}
	}
	l.buckets = pending.Buckets
	if after != nil {
		return after(ctx)
	}
	return nil
}

func (l *lakeTable) rescale(ctx context.Context, c *Client, buckets int32) error {
	_, err := c.Rescale(ctx, Rescale{Table: orders, Buckets: buckets, Propagate: l.write})
	return err
}

func (f *fake) wantAgreement(l *lakeTable, buckets int32) {
	f.t.Helper()
	t := f.table()
	if t.Buckets != buckets || l.buckets != buckets || !t.PendingRescale.IsZero() {
		f.t.Errorf("the table has %d buckets, the lake %d, and %+v is pending; want %d in both",
			t.Buckets, l.buckets, t.PendingRescale, buckets)
	}
}

func TestRescale_FullQuotaLeavesLakeUnchanged(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).tiered(4)
		lake := &lakeTable{buckets: 4}
		f.must(catalog.SetLimits{Database: "shop", Limits: catalog.Limits{Bytes: 1}})
		wantCode(t, "rescale", lake.rescale(t.Context(), f.client(), 8), catalog.ErrNoSpace)
		f.wantAgreement(lake, 4)
	})
}

func TestRescale_LakeOutlastsTimeout(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).tiered(4)
		lake := &lakeTable{buckets: 4, beforeWrite: func(context.Context) error {
			time.Sleep(time.Hour)
			return nil
		}}
		if err := lake.rescale(t.Context(), f.client(), 8); err != nil {
			t.Error(err)
		}
		f.wantAgreement(lake, 8)
	})
}

func TestRescale_ReportOfLakeWriteOutlastsCallerBriefly(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).tiered(4)
		ctx, cancel := context.WithCancel(t.Context())
		lake := &lakeTable{buckets: 4, afterWrite: func(context.Context) error {
			f.hook(func(*fakeNode, any) error { return &catalog.Error{Code: catalog.ErrBusy} }, nil)
			cancel()
			return nil
		}}

		start := time.Now()
		err := lake.rescale(ctx, f.client(), 8)
		if took := time.Since(start); err == nil || took < reportTimeout || took > reportTimeout+time.Second {
			t.Errorf("the rescale returned %v after %s, want an error after %s", err, took, reportTimeout)
		}
	})
}

func TestRescale_WriteLandsAfterTableIsCreatedAgain(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).tiered(4)
		lake := &lakeTable{buckets: 4}
		lake.beforeWrite = func(ctx context.Context) error {
			f.must(catalog.DropTable{Table: orders})
			_, err := f.tiered(4).client().FinishRescale(ctx, orders, lake.write)
			return err
		}
		wantCode(t, "rescale", lake.rescale(t.Context(), f.client(), 8), catalog.ErrTableNotExist)
		f.wantAgreement(lake, 4)
	})
}

// Another client finishes or cancels a rescale that was interrupted at any step.
func TestRescale_Interrupted(t *testing.T) {
	errLake := errors.New("the lake is down")
	fail := func(context.Context) error { return errLake }
	crash := func(context.Context) error {
		runtime.Goexit()
		return nil
	}

	for name, interrupted := range map[string]lakeTable{
		"failure before the write": {beforeWrite: fail},
		"failure after the write":  {afterWrite: fail},
		"crash before the write":   {beforeWrite: crash},
		"crash after the write":    {afterWrite: crash},
	} {
		for want, resolve := range map[int32]func(*Client, context.Context, string, PropagateFunc) (RescaleResult, error){
			8: (*Client).FinishRescale, 4: (*Client).CancelRescale,
		} {
			t.Run(fmt.Sprint(name, " to ", want), func(t *testing.T) {
				inBubble(t, func(t *testing.T) {
					f := newFake(t, 1).tiered(4)
					lake := new(interrupted)
					lake.buckets = 4

					var wg sync.WaitGroup
					wg.Go(func() {
						if err := lake.rescale(t.Context(), f.client(), 8); !errors.Is(err, errLake) {
							t.Errorf("Rescale() = %v, want the lake's error", err)
						}
					})
					wg.Wait()
					if table := f.table(); table.Buckets != 4 || table.PendingRescale.Buckets != 8 {
						t.Fatalf("table has %d buckets and %+v pending, want 4 and 8", table.Buckets, table.PendingRescale)
					}

					for range 2 { // the second call finds nothing to do
						if r, err := resolve(f.client(), t.Context(), orders, lake.write); err != nil || r.BucketCount != want {
							t.Errorf("got %+v and error %v, want %d buckets", r, err, want)
						}
						f.wantAgreement(lake, want)
					}
				})
			})
		}
	}
}

// A second rescale runs completely while the first one writes to the lake.
func TestRescale_Races(t *testing.T) {
	for _, tc := range []struct {
		name          string
		outer, inner  int32
		writesLate    bool
		outerConflict bool
	}{
		{name: "repair during a rescale", outer: 8, inner: 4, outerConflict: true},
		{name: "late write of a canceled rescale", outer: 8, inner: 4, writesLate: true, outerConflict: true},
		{name: "late write of a repair", outer: 4, inner: 8, writesLate: true, outerConflict: true},
		{name: "same count", outer: 8, inner: 8, writesLate: true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				f := newFake(t, 1).tiered(4)
				lake := &lakeTable{buckets: 4}
				inner := func(ctx context.Context) error { return lake.rescale(ctx, f.client(), tc.inner) }
				if tc.writesLate {
					lake.beforeWrite = inner
				} else {
					lake.afterWrite = inner
				}

				var want error
				if tc.outerConflict {
					want = catalog.ErrVersionConflict
				}
				if err := lake.rescale(t.Context(), f.client(), tc.outer); !errors.Is(err, want) {
					t.Errorf("Rescale() = %v, want %v", err, want)
				}
				f.wantAgreement(lake, tc.inner)
			})
		})
	}
}

func TestRescale_FencedByLake(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).tiered(4)
		lake := &lakeTable{buckets: 4}
		lake.beforeWrite = func(ctx context.Context) error {
			return errors.Join(lake.rescale(ctx, f.client(), 6), ErrLakeFenced)
		}
		wantCode(t, "replaced rescale", lake.rescale(t.Context(), f.client(), 8), catalog.ErrVersionConflict)
		f.wantAgreement(lake, 6)

		// The token is from another cluster, so no rescale here has written the count.
		lake.beforeWrite = func(context.Context) error { return ErrLakeFenced }
		err := lake.rescale(t.Context(), f.client(), 8)
		if table := f.table(); !errors.Is(err, ErrLakeFenced) || table.Buckets != 6 || table.PendingRescale.Buckets != 8 {
			t.Errorf("Rescale() = %v with %d buckets and %+v pending, want ErrLakeFenced, 6 and 8",
				err, table.Buckets, table.PendingRescale)
		}
	})
}

func TestRescale_TableDroppedConcurrently(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).tiered(4)
		lake := &lakeTable{afterWrite: func(context.Context) error {
			f.must(catalog.DropTable{Table: orders})
			f.tiered(2)
			return nil
		}}
		wantCode(t, "rescale", lake.rescale(t.Context(), f.client(), 8), catalog.ErrTableNotExist)
		f.wantLayout(orders, 2, 0)
	})
}

func TestRescale_RejectedBeforePropagation(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).tiered(4)
		lake := &lakeTable{buckets: 4}
		for code, r := range map[catalog.Code]Rescale{
			catalog.ErrInvalidAlterTable: {Table: orders, Buckets: 8},
			catalog.ErrTableNotExist:     {Table: "shop.none", Buckets: 8, Propagate: lake.write},
			catalog.ErrVersionConflict: {
				Table: orders, Buckets: 8, ExpectedEpoch: catalog.Some[catalog.Epoch](7), Propagate: lake.write,
			},
		} {
			_, err := f.client().Rescale(t.Context(), r)
			wantCode(t, "rescale", err, code)
			f.wantAgreement(lake, 4)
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
					_, err := c.Rescale(
						t.Context(),
						Rescale{
							Table:   orders,
							Buckets: n,
							Propagate: func(context.Context, *catalog.Table, catalog.PendingRescale) error {
								propagated++
								return nil
							},
						},
					)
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
			Rescale{Table: orders, Buckets: 4, Propagate: func(context.Context, *catalog.Table, catalog.PendingRescale) error {
				propagated++
				return nil
			}})
		if err != nil || propagated != 0 {
			t.Errorf("Rescale() = %v after %d Propagate calls, want nil after 0", err, propagated)
		}
		f.wantLayout(orders, 4, 1)
	})
}

// An invalid rescale is rejected and changes nothing, whether it uses Client.Rescale or a raw
// command. Nothing is propagated if the count is less than 1 or the table cannot be rescaled.
func TestRescale_InvalidChangesNothing(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).tiered(2)
		f.must(catalog.CreateTable{
			Table: "shop.plain", Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}}, Buckets: catalog.Some[int32](2),
		})

		for _, format := range []string{"iceberg", "hudi", "lance"} {
			c := createOrders(2)
			c.Table = "shop." + format
			c.Properties = []catalog.Property{
				{Key: catalog.PropLakeFormat, Value: format}, {Key: catalog.PropLakeEnabled, Value: "true"},
			}
			f.must(c)
		}

		c := f.client()
		for _, tc := range []struct {
			table   string
			buckets int32
			want    catalog.Code
		}{
			{"shop.plain", 4, catalog.ErrInvalidAlterTable},
			{orders, 0, catalog.ErrInvalidAlterTable},
			{orders, -1, catalog.ErrInvalidAlterTable},
			{orders, 4097, catalog.ErrBucketMaxNum},
			{"shop.iceberg", 4, catalog.ErrInvalidAlterTable},
			{"shop.hudi", 4, catalog.ErrInvalidAlterTable},
			{"shop.lance", 4, catalog.ErrInvalidAlterTable},
		} {
			propagated := 0
			_, err := c.Rescale(t.Context(), Rescale{
				Table:   tc.table,
				Buckets: tc.buckets,
				Propagate: func(context.Context, *catalog.Table, catalog.PendingRescale) error {
					propagated++
					return nil
				},
			})

			wantCode(t, fmt.Sprint("rescale of ", tc.table, " to ", tc.buckets), err, tc.want)
			if propagated != 0 {
				t.Errorf("invalid rescale of %s to %d buckets was propagated to the lake", tc.table, tc.buckets)
			}

			_, err = c.Do(t.Context(), catalog.RescaleTable{Table: tc.table, Buckets: tc.buckets, Step: catalog.RescalePrepare})
			wantCode(t, fmt.Sprint("command for ", tc.table, " to ", tc.buckets), err, tc.want)
			f.wantLayout(tc.table, 2, 0)
		}

		for _, key := range []string{"paimon.bucket", "bucket"} {
			own := []catalog.Property{{Key: key, Value: "4"}}
			create := createOrders(2)
			create.Table = "shop.own"
			create.CustomProperties = own
			_, err := c.Do(t.Context(), create)
			wantCode(t, "created with "+key, err, catalog.ErrInvalidConfig)
			_, err = c.Do(t.Context(), catalog.AlterTable{Table: orders, Set: own})
			wantCode(t, "altered with "+key, err, catalog.ErrInvalidConfig)
		}
		f.wantLayout(orders, 2, 0)
	})
}

// A rescale to the current count succeeds without changing the epoch or producing an event. This
// holds at any epoch, with or without an expected epoch.
func TestRescale_SameCountIsNoOp(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newFake(t, 1).keyed(2)
		f.must(createDTs("p1"))
		c := f.client()
		for epoch, n := range []int32{2, 3} {
			f.must(rescaleTo(n))
			events := len(f.events)
			for _, r := range []Rescale{
				{Table: orders, Buckets: n},
				{Table: orders, Buckets: n, ExpectedEpoch: catalog.Some(catalog.Epoch(epoch))},
				{Table: orders, Buckets: n, Propagate: new(lakeTable).write},
			} {
				res, err := c.Rescale(t.Context(), r)
				if err != nil || res.BucketCount != n || res.LayoutEpoch != catalog.Epoch(epoch) {
					t.Errorf("rescale to the current count %d = %+v, %v; want no change", n, res, err)
				}
				f.wantLayout(orders, n, catalog.Epoch(epoch))
			}

			f.locked(func() {
				for _, e := range f.events[events:] {
					for _, ch := range e.Changes {
						if _, table := ch.After.(*catalog.Table); table {
							t.Errorf("the table changed: %+v", ch)
						}
					}
				}
			})
		}

		_, err := c.Rescale(t.Context(), Rescale{Table: orders, Buckets: 3, ExpectedEpoch: catalog.Some[catalog.Epoch](0)})
		wantCode(t, "another epoch", err, catalog.ErrVersionConflict)
	})
}
