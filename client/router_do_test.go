package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/router"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/routing"
)

// newServedTable returns a cluster with the test table, whose buckets keep their leader.
func newServedTable(t *testing.T) *fake {
	t.Helper()
	f := newFake(t, 1).keyed(4)
	server := registered(0)
	server.TTL = syscmd.MaxServerTTL
	f.must(server)
	return f
}

// The retries of one batch must not exceed the limit on lookups by themselves.
func TestRouterDoAll_RetriesMorePartitionsThanPending(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newServedTable(t)
		f.net.Delay("n1", "client", time.Millisecond)
		r := openRouter(t, f.client(), RouterOptions{Pending: 4})
		var rows [][]routing.Value
		for i := range 20 {
			rows = append(rows, rowOf(1, fmt.Sprint("p", i)))
		}

		var requests atomic.Int32
		send := func(context.Context, RowBatch) error {
			if requests.Add(1) == 1 {
				return catalog.ErrNotLeaderOrFollower
			}
			return nil
		}
		if err := errors.Join(r.DoAll(t.Context(), rows, send, CreatePartition())...); err != nil {
			t.Error(err)
		}
	})
}

// An invalid row causes a lookup. The other rows keep their position in the meantime.
func TestRouterDoAll_InvalidRowKeepsOrder(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := newServedTable(t)
		r := openRouter(t, f.client(), RouterOptions{})
		row := rowOf(1, "2020")
		mustRoute(t, r, row, CreatePartition())
		f.net.Delay("n1", "client", time.Millisecond)

		stored := make(chan string, 2)
		var wg sync.WaitGroup
		wg.Go(func() {
			errs := r.DoAll(t.Context(), [][]routing.Value{row, wideRow(1)}, func(context.Context, RowBatch) error {
				stored <- "earlier"
				return nil
			})
			if errs == nil || errs[0] != nil || !errors.Is(errs[1], routing.ErrRow) {
				t.Errorf("errors = %v, want only the second row to be rejected", errs)
			}
		})
		synctest.Wait()

		err := r.Do(t.Context(), row, func(context.Context, routing.Route) error {
			stored <- "later"
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		wg.Wait()
		if first := <-stored; first != "earlier" {
			t.Error("the earlier call overwrote the row of the later call")
		}
	})
}

// Only the second row needs a lookup, which finds a table in which both rows have the same key.
func TestRouterDoAll_LookupFindsOtherKeys(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		replacement := createOrders(4)
		replacement.PartitionKeys = nil
		replacement.PrimaryKey = []string{"a"}
		_, r := replacedRouter(t, replacement)
		dropped := r.inner.Cached().Table().ID

		var stored []int
		send := func(_ context.Context, batch RowBatch) error {
			for i, b := range batch.Buckets {
				if b.Route.Table == dropped {
					batch.Buckets[i].Err = catalog.ErrTableNotExist
					continue
				}
				stored = append(stored, b.Rows...)
			}
			return nil
		}

		errs := r.DoAll(t.Context(), [][]routing.Value{rowOf(1, "2020"), rowOf(1, "2021")}, send)
		if errs != nil || !slices.Equal(stored, []int{0, 1}) {
			t.Errorf("DoAll() = %v and stored the rows %v, want 0 and then 1", errs, stored)
		}
	})
}

// The time to notice a leader change must not grow with the number of partitions in a request.
func TestRouterDoAll_ChecksLeadersTogether(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const partitions = 100
		f := newServedTable(t)
		r := openRouter(t, f.client(), RouterOptions{})
		var rows [][]routing.Value
		for i := range partitions {
			rows = append(rows, rowOf(1, fmt.Sprint("p", i)))
		}
		if _, errs := r.RouteAll(t.Context(), rows, CreatePartition()); errs != nil {
			t.Fatal(errors.Join(errs...))
		}

		f.must(dropDTs(fmt.Sprint("p", partitions-1)))
		f.net.Delay("n1", "client", 50*time.Millisecond)
		n := f.traffic()
		r.DoAll(t.Context(), rows, func(ctx context.Context, _ RowBatch) error {
			<-ctx.Done()
			return ctx.Err()
		})
		if got := n.layouts.Load(); got > 3 {
			t.Errorf("the callback was canceled after %d consecutive reads, want at most 3", got)
		}
	})
}

func TestRouterDo_LimitsAttemptsAcrossReroutes(t *testing.T) {
	for _, rejection := range []catalog.Code{catalog.ErrPartitionNotExists, catalog.ErrNotLeaderOrFollower} {
		inBubble(t, func(t *testing.T) {
			_, r, _ := cachedRoute(t, RouterOptions{Attempts: 3})
			sent := 0
			send := func(context.Context, routing.Route) error {
				sent++
				if sent == 1 {
					return io.ErrUnexpectedEOF
				}
				return rejection
			}

			err := r.Do(t.Context(), rowOf(1, "p"), send, Idempotent(), CreatePartition())
			wantError(t, "result", err, routing.ErrAttempts)
			wantError(t, "result after a lost response", err, catalog.ErrOutcomeUnknown)
			wantEqual(t, "attempts", sent, 3)
		})
	}
}

func TestClassifySendError_AssumesExecutionUnlessDisproved(t *testing.T) {
	for _, tt := range []struct {
		err           error
		maybeExecuted bool
		want          catalog.Code
	}{
		{&net.OpError{Op: "dial", Err: io.EOF}, false, catalog.ErrNetwork},
		{&net.OpError{Op: "read", Err: io.EOF}, true, catalog.ErrNetwork},
		{io.EOF, true, catalog.ErrNetwork},
		{status.Error(codes.Unavailable, ""), true, catalog.ErrNetwork},
		{catalog.ErrRequestTimeOut, true, catalog.ErrNetwork},
		{catalog.ErrStorage, true, catalog.ErrStorage},
		{catalog.ErrNotEnoughReplicas, false, catalog.ErrNotEnoughReplicas},
		{wireError(catalog.ErrNotLeaderOrFollower), false, catalog.ErrNotLeaderOrFollower},
	} {
		maybeExecuted, cause := router.ClassifySendError(tt.err)
		wantEqual(t, tt.err.Error(), maybeExecuted, tt.maybeExecuted)
		wantCode(t, tt.err.Error(), cause, tt.want)
	}
}
