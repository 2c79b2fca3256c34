package client_test

import (
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"github.com/stavedb/stave"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/raftnode"
	"github.com/stavedb/stave/stavetest"
)

func TestCreateAndDrop_CanBeRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newShop(t, true).c
		ctx := t.Context()
		checkErr(t, c.CreatePartition(ctx, "shop.orders", "monday"), nil)
		_, err := c.Rescale(ctx, client.Rescale{Table: "shop.orders", Buckets: 7})
		checkErr(t, err, nil)

		checkErr(t, c.CreateDatabase(ctx, "shop"), nil)
		checkErr(t, c.CreateTable(ctx, "shop.orders", ordersSpec(true)), nil)
		checkErr(t, c.CreatePartition(ctx, "shop.orders", "monday"), nil)
		checkErr(t, c.DropPartition(ctx, "shop.orders", "monday$x"), catalog.ErrPartitionSpecInvalid)
		checkErr(t, c.DropDatabase(ctx, "shop"), catalog.ErrDatabaseNotEmpty)
		p, _, err := c.Partition(ctx, "shop.orders", "monday")
		checkErr(t, err, nil)
		ttl, _ := catalog.PropertyValue(p.Table.Properties, "table.log.ttl")
		if n, _ := p.Buckets(); n != 4 || p.Table.Buckets != 7 || p.Table.Replication != 2 || ttl != "1d" {
			t.Errorf("partition bucket count = %d, table = %+v; want 4 buckets and a table that matches its spec", n, p.Table)
		}

		for range 2 {
			checkErr(t, c.DropPartition(ctx, "shop.orders", "monday"), nil)
		}

		_, _, err = c.Partition(ctx, "shop.orders", "monday")
		checkErr(t, err, catalog.ErrPartitionNotExists)
		for range 2 {
			checkErr(t, c.DropTable(ctx, "shop.orders"), nil)
			checkErr(t, c.DropDatabase(ctx, "shop"), nil)
		}
		checkErr(t, c.CreateTable(ctx, "shop.orders", ordersSpec(true)), catalog.ErrDatabaseNotExist)
	})
}

func TestCompareAndSet_RequiresCurrentVersion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := stavetest.NewCluster(t, 1).Client()
		ctx := t.Context()
		created, err := c.CompareAndSet(ctx, "k", 0, []byte("a"))
		checkErr(t, err, nil)
		_, err = c.CompareAndSet(ctx, "k", 0, []byte("b"))
		checkErr(t, err, catalog.ErrVersionConflict)
		updated, err := c.CompareAndSet(ctx, "k", created, []byte("c"))
		checkErr(t, err, nil)
		if value, version, err := c.Get(ctx, "k"); err != nil || string(value) != "c" || version != updated {
			t.Errorf("Get = %q, %d, %v; want c, %d", value, version, err, updated)
		}

		for range 2 {
			checkErr(t, c.Delete(ctx, "k"), nil)
		}

		_, _, err = c.Get(ctx, "k")
		checkErr(t, err, catalog.ErrKeyNotExist)
	})
}

func TestAllocateIDs_ReturnsDisjointRanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := stavetest.NewCluster(t, 1).Client()
		first, err := c.AllocateIDs(t.Context(), "n", 10)
		checkErr(t, err, nil)
		if next, err := c.AllocateIDs(t.Context(), "n", 1); err != nil || next != first+10 {
			t.Errorf("AllocateIDs = %d, %v; want %d", next, err, first+10)
		}
	})
}

// Ten thousand conditions and writes take effect at the same revision as a rescale.
func TestTxn_LargeWithRescale(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cl := newCluster(t).client()
		asOrders(t, cl)
		txn := catalog.Txn{RescaleTable: catalog.Some(catalog.RescaleTable{Table: "shop.orders", Buckets: 16})}
		for i := range 10_000 {
			key := fmt.Sprint("owners/", i)
			txn.Compares = append(txn.Compares, catalog.Compare{Key: key, Exists: catalog.Some(false)})
			txn.Ops = append(txn.Ops, catalog.Op{Key: key, Value: []byte("server-1")})
		}

		res, err := cl.Do(t.Context(), txn)
		if err != nil || res.BucketCount != 16 {
			t.Fatalf("Txn() = %+v, %v", res, err)
		}

		rows, _, err := cl.KeyValues(t.Context(), "owners/")
		if err != nil || len(rows) != 10_000 || rows[9999].Revision != res.Revision {
			t.Fatalf("read %d keys: %v", len(rows), err)
		}

		_, err = cl.Do(t.Context(), txn)
		if e, ok := errors.AsType[*catalog.Error](err); !ok || e.Code != catalog.ErrVersionConflict || e.Row != 1 {
			t.Errorf("repeating the transaction returned %v, want a conflict in the first comparison", err)
		}

		res, err = cl.Do(t.Context(), catalog.Txn{Ops: []catalog.Op{{Key: "owners/", DeletePrefix: true}}})
		if err != nil || res.Deleted != 10_000 {
			t.Errorf("deleted %d keys: %v", res.Deleted, err)
		}
	})
}

// A client's writes take effect in order even if other clients of the same principal have used up
// the principal's quota of stored results.
func TestClient_WritesInOrderAboveResultBudget(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		n := c.node("n1")
		cl := c.client()
		if _, err := cl.Do(t.Context(), catalog.SetLimits{Limits: catalog.Limits{Bytes: 1 << 20}}); err != nil {
			t.Fatal(err)
		}

		for full := false; !full; {
			res, err := n.Submit(t.Context(), state.Envelope{}, syscmd.RegisterClient{})
			if err != nil {
				t.Fatal(err)
			}
			list := make([]raftnode.Submission, syscmd.ClientWindow)
			for i := range list {
				list[i].Envelope = state.Envelope{Client: res.Client, Sequence: uint64(i + 1)}
				list[i].Command = syscmd.CancelWrite{}
			}
			full = n.SubmitAll(t.Context(), list)[len(list)-1].Result.Rejection.Reason == catalog.ReasonUnacknowledged
		}

		var writers sync.WaitGroup
		for range 256 {
			writers.Go(func() {
				if _, err := cl.Do(t.Context(), catalog.PutKV{Key: "k"}); err != nil {
					t.Error(err)
				}
			})
		}
		writers.Wait()
	})
}

// If a principal exceeds its rate limit, the excess calls are delayed and none of them fails.
func TestCluster_TooManyRequests(t *testing.T) {
	testkit.Slow(t)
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

// spanAncestry returns the name of the given span, followed by the names of its ancestors
// from parent to root.
func spanAncestry(spans tracetest.SpanStubs, name string) (names []string) {
	at := spans[0].SpanContext.SpanID()
	for _, s := range spans {
		if s.Name == name {
			at = s.SpanContext.SpanID()
		}
	}

	for found := true; found; {
		found = false
		for _, s := range spans {
			if s.SpanContext.SpanID() == at {
				names = append(names, s.SpanKind.String()+" "+s.Name)
				at = s.Parent.SpanID()
				found = true
				break
			}
		}
	}
	return names
}

// A single trace covers a write from the caller's span to the Raft proposal. A client without a
// tracer adds no trace context to its calls.
func TestTracing_OneTrace(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		seen := tracetest.NewInMemoryExporter()
		tp := sdktrace.NewTracerProvider(sdktrace.WithSyncer(seen))
		c := newCluster(t, func(c *stave.Config) { c.TracerProvider = tp })
		whole := []string{
			"internal propose PutKV", "server stave.v1.KV/Put", "client stave.v1.KV/Put",
			"internal call stave.v1.KV/Put", "internal job",
		}

		for _, tc := range []struct {
			name string
			opts []client.Option
			do   bool
			want []string
		}{
			{"stub", []client.Option{client.WithTracerProvider(tp)}, false, whole},
			{"Do", []client.Option{client.WithTracerProvider(tp)}, true, whole},
			{"none", nil, false, []string{"internal propose PutKV", "server stave.v1.KV/Put"}},
		} {
			cl := c.client(tc.opts...)
			kv := pb.NewKVClient(cl)
			if _, err := kv.Put(t.Context(), &pb.PutRequest{Key: "before"}); err != nil { // the client registers
				t.Fatal(err)
			}

			synctest.Wait()
			seen.Reset()
			ctx, job := tp.Tracer("test").Start(t.Context(), "job", trace.WithNewRoot())
			var err error
			if tc.do {
				_, err = cl.Do(ctx, catalog.PutKV{Key: "k"})
			} else {
				_, err = kv.Put(ctx, &pb.PutRequest{Key: "k"})
			}
			if err != nil {
				t.Fatal(err)
			}

			job.End()
			synctest.Wait()
			spans := seen.GetSpans()
			if d := cmp.Diff(tc.want, spanAncestry(spans, "propose PutKV")); d != "" {
				t.Errorf("%s: ancestors of the proposal span (-want +got): %s", tc.name, d)
			}
			if traced := len(tc.opts) > 0; traced {
				for _, s := range spans {
					if s.SpanContext.TraceID() != job.SpanContext().TraceID() {
						t.Errorf("span %s has a different trace ID than the caller's span", s.Name)
					}
				}
			}
		}
	})
}
