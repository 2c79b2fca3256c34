package client_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
)

func orderRow(key int32) []routing.Value {
	return []routing.Value{routing.Int(key), routing.String("monday")}
}

// failingRow returns a row whose bucket is led by the server at failingAddr.
func (s shop) failingRow(t *testing.T) []routing.Value {
	t.Helper()
	for key := range int32(100) {
		r, err := s.router.Route(t.Context(), orderRow(key), client.CreatePartition())
		checkErr(t, err, nil)
		if r.Addr() == failingAddr {
			return orderRow(key)
		}
	}
	t.Fatal("the server leads no bucket")
	return nil
}

func TestRouterDo_Failover(t *testing.T) {
	for name, tc := range map[string]struct {
		failure error // if nil, the server never responds
		opt     client.RouteOption
	}{
		"connection refused": {failure: fmt.Errorf("put: %w", &net.OpError{Op: "dial", Err: errors.New("refused")})},
		"lease expired":      {failure: catalog.ErrNotLeaderOrFollower},
		"connection reset":   {io.EOF, client.Idempotent()},
		"grpc unavailable":   {status.Error(codes.Unavailable, "down"), client.Idempotent()},
		"timeout":            {catalog.ErrRequestTimeOut, client.Idempotent()},
		"no response":        {opt: client.Idempotent()},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newShop(t, true)
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()

				checkErr(t, s.router.Do(ctx, s.failingRow(t), func(ctx context.Context, r routing.Route) error {
					switch {
					case r.Addr() != failingAddr:
						return nil
					case tc.failure != nil:
						return tc.failure
					}
					<-ctx.Done()
					return ctx.Err()
				}, tc.opt), nil)
			})
		})
	}
}

func TestRouterDo_UnknownOutcomeIsNotRepeated(t *testing.T) {
	for _, partitioned := range []bool{false, true} {
		for _, failure := range []error{io.EOF, catalog.ErrNetwork, catalog.ErrNotEnoughReplicasAfterAppend} {
			synctest.Test(t, func(t *testing.T) {
				s := newShop(t, partitioned)
				calls := 0
				row := s.failingRow(t)
				send := func(_ context.Context, r routing.Route) error {
					if r.Addr() != failingAddr {
						return nil
					}
					calls++
					return failure
				}

				err := s.router.Do(t.Context(), row, send)
				checkErr(t, err, catalog.ErrOutcomeUnknown)
				checkErr(t, err, failure)
				time.Sleep(20 * time.Second) // the lease expires
				if err := s.router.Do(t.Context(), row, send); err != nil || calls != 1 {
					t.Errorf("after the failover: Do() = %v with %d calls to the failed server, want nil and 1 call", err, calls)
				}
			})
		}
	}
}

func TestRouterDo_WaitsForLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newShop(t, true)
		ctx := t.Context()
		_, err := s.c.Do(ctx, catalog.CreatePartitions{
			Table: "shop.orders", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: "monday"}}},
			Assignment: slices.Repeat([][]catalog.ServerID{{0}}, 4),
		})

		checkErr(t, err, nil)
		time.Sleep(20 * time.Second) // the lease of the only replica expires
		var addrs []string
		done := make(chan error)
		go func() {
			done <- s.router.Do(ctx, orderRow(1), func(_ context.Context, r routing.Route) error {
				addrs = append(addrs, r.Addr())
				return nil
			})
		}()

		time.Sleep(20 * time.Second)
		_, err = s.c.Do(ctx, syscmd.RegisterServer{ID: 0, DirectoryID: "d0", Listeners: []string{"new:1"}, TTL: 10_000})
		if err = errors.Join(err, <-done); err != nil || !slices.Equal(addrs, []string{"new:1"}) {
			t.Errorf("Do sent to %q and returned %v, want one successful send to new:1", addrs, err)
		}
	})
}

func TestRouterDo_RoutesAgainAfterDrop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newShop(t, true)
		ctx := t.Context()
		old, err := s.router.Route(ctx, orderRow(1), client.CreatePartition())
		checkErr(t, err, nil)
		checkErr(t, s.c.DropPartition(ctx, "shop.orders", "monday"), nil)
		_, err = s.c.Rescale(ctx, client.Rescale{Table: "shop.orders", Buckets: 7})
		checkErr(t, err, nil)
		var counts []int32
		send := func(_ context.Context, r routing.Route) error {
			counts = append(counts, r.Count)
			if r.Partition == old.Partition {
				return catalog.ErrPartitionNotExists
			}
			return nil
		}

		checkErr(t, s.router.Do(ctx, orderRow(1), send, client.CreatePartition()), nil)
		if !slices.Equal(counts, []int32{4, 7}) {
			t.Errorf("requests were sent with bucket counts %v, want 4 and 7", counts)
		}

		typo := []routing.Value{routing.Int(1), routing.String("mondya")}
		checkErr(t, s.router.Do(ctx, typo, send), catalog.ErrPartitionNotExists)
		_, _, err = s.c.Partition(ctx, "shop.orders", "mondya")
		checkErr(t, err, catalog.ErrPartitionNotExists)
	})
}

func TestRouterDo_Stops(t *testing.T) {
	testkit.Slow(t)
	for _, tc := range []struct {
		failure, want error
		timeout       time.Duration
		calls         int // 0 allows any number of calls
	}{
		{catalog.ErrInvalidArgument, catalog.ErrInvalidArgument, time.Hour, 1},
		{catalog.ErrStaleMetadata, routing.ErrSameRoute, time.Hour, 1},
		{catalog.ErrNotLeaderOrFollower, routing.ErrAttempts, time.Hour, 64},
		{catalog.ErrPartitionNotExists, routing.ErrAttempts, time.Hour, 64},
		{catalog.ErrNotLeaderOrFollower, context.DeadlineExceeded, time.Second, 0},
		{io.EOF, catalog.ErrOutcomeUnknown, time.Second, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newShop(t, true)
			calls := 0
			checkErr(t, s.c.CreatePartition(t.Context(), "shop.orders", "monday"), nil)
			ctx, cancel := context.WithTimeout(t.Context(), tc.timeout)
			defer cancel()

			err := s.router.Do(ctx, orderRow(1), func(context.Context, routing.Route) error {
				calls++
				return tc.failure
			}, client.Idempotent())
			checkErr(t, err, tc.want)
			wantUnknown := errors.Is(tc.failure, io.EOF)
			wrongCallCount := tc.calls != 0 && calls != tc.calls
			if errors.Is(err, catalog.ErrOutcomeUnknown) != wantUnknown || wrongCallCount {
				t.Errorf("send failed with %v: Do returned %v after %d calls, want %d calls", tc.failure, err, calls, tc.calls)
			}
		})
	}
}

func TestRouterDo_KeepsKeyOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newShop(t, true)
		ctx := t.Context()
		checkErr(t, s.c.CreatePartition(ctx, "shop.orders", "monday"), nil)
		accept := time.Now().Add(3 * time.Second)
		stored := make(chan int, 4)
		var wg sync.WaitGroup
		for i, key := range []int32{1, 1, 1, 2} {
			wg.Go(func() {
				err := s.router.Do(ctx, orderRow(key), func(context.Context, routing.Route) error {
					if i == 0 && time.Now().Before(accept) {
						return catalog.ErrNotLeaderOrFollower
					}
					stored <- i
					return nil
				})
				if err != nil {
					t.Error(err)
				}
			})
			synctest.Wait()
		}

		wg.Wait()
		if got := []int{<-stored, <-stored, <-stored, <-stored}; !slices.Equal(got, []int{3, 0, 1, 2}) {
			t.Errorf("rows were stored in the order %v, want the other key first, then 0, 1, 2", got)
		}
	})
}
