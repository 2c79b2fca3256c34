package router

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
)

func TestDelivery_RemainingRowsExcludeFailedOnes(t *testing.T) {
	d := (&Router{}).newDelivery(make([][]routing.Value, 3), nil, RowOptions{})
	d.fail(Bucket{Rows: []int{1}, maybeExecuted: true}, errBucketRemoved)
	wantEqual(t, "remaining rows", d.remainingRows(), []int{0, 2})
	wantEqual(t, "error", d.errs[1].Error(), errBucketRemoved.Error())
}

func TestMergeBuckets_KeepsWorstHistory(t *testing.T) {
	doubtful := Bucket{Rows: []int{0}, attempts: 5, maybeExecuted: true}
	fresh := Bucket{Rows: []int{1}, attempts: 1}
	for _, pair := range [][]Bucket{{doubtful, fresh}, {fresh, doubtful}} {
		merged := mergeBuckets(pair)
		if len(merged) != 1 || len(merged[0].Rows) != 2 || merged[0].attempts != 5 || !merged[0].maybeExecuted {
			t.Errorf("merged = %+v, want both rows, 5 attempts and an unknown outcome", merged)
		}
	}
}

func TestHasSameLeader_ComparesTableServerAndAddress(t *testing.T) {
	sent := ledAt(t, 1, 0, "a:1")
	route := routing.Route{Table: 1, Count: 1}
	route.In, _ = sent.Partition("p")

	wantEqual(t, "unchanged", hasSameLeader(ledAt(t, 1, 0, "a:1"), route), true)
	wantEqual(t, "other table", hasSameLeader(ledAt(t, 2, 0, "a:1"), route), false)
	wantEqual(t, "other server", hasSameLeader(ledAt(t, 1, 1, "a:1"), route), false)
	wantEqual(t, "other address", hasSameLeader(ledAt(t, 1, 0, "b:1"), route), false)
	wantEqual(t, "no leader", hasSameLeader(ledAt(t, 1, catalog.NoServer, "a:1"), route), false)
}

func TestRouter_BlockedRequestIsCanceledOnlyIfLeaderIsGone(t *testing.T) {
	cases := map[string]struct {
		change func(*fake, *Router)
		want   error
	}{
		"nothing": {func(*fake, *Router) {}, nil},
		"cluster is down": {
			func(f *fake, _ *Router) { f.hook(func([]string) error { return catalog.ErrUnavailable }) },
			nil,
		},
		"partition dropped":   {func(f *fake, _ *Router) { f.must(dropDTs("p")) }, errLeaderChanged},
		"partition recreated": {func(f *fake, _ *Router) { f.must(dropDTs("p"), createDTs("p")) }, errLeaderChanged},
		"table dropped":       {func(f *fake, _ *Router) { f.must(catalog.DropTable{Table: orders}) }, errLeaderChanged},
		"router closed":       {func(_ *fake, r *Router) { r.Close() }, errFakeClosed},
	}
	for name, tt := range cases {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f, r, route := cachedRoute(t, Options{})
				tt.change(f, r)
				w := r.watchLeaders(t.Context(), []routing.Route{route})
				defer w.stop()
				time.Sleep(15 * leaderCheckInterval)
				wantError(t, "cause", context.Cause(w.ctx), tt.want)
			})
		})
	}
}

func TestRouterDo_SendsNothingAfterCancellation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, r, route := cachedRoute(t, Options{})
		row := rowOf(1, "p")
		send := func(context.Context, routing.Route) error { return errors.New("sent") }
		sendAll := func(context.Context, string, []Bucket) (map[int]error, error) { return nil, errors.New("sent") }
		wantStopped := func(ctx context.Context, want error) {
			t.Helper()
			errs := r.DoAll(ctx, [][]routing.Value{row}, sendAll, RowOptions{})
			for _, err := range append(errs, r.Do(ctx, row, send, RowOptions{})) {
				if !errors.Is(err, want) || errors.Is(err, catalog.ErrOutcomeUnknown) {
					t.Errorf("error = %v, want only %v", err, want)
				}
			}
		}

		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		wantStopped(canceled, context.Canceled)

		// The calls time out while they wait for an earlier one with the same key.
		testkit.NoError(t, r.Do(t.Context(), row, func(context.Context, routing.Route) error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
			defer cancel()
			wantStopped(ctx, context.DeadlineExceeded)
			return nil
		}, RowOptions{}))

		r.finder.close()
		wantStopped(t.Context(), errFakeClosed)
		wantError(t, "route of a closed router", r.checkOpen(t.Context(), &route), errFakeClosed)
	})
}

func TestDelivery_DoesNotRepeatWriteThatReshardMayHaveCopied(t *testing.T) {
	for isReadOnly, want := range map[bool]error{false: errReshardedMeanwhile, true: nil} {
		synctest.Test(t, func(t *testing.T) {
			f := newFake(t, 4)
			f.must(createDTs("p"))
			f.edit = func(s *Snapshot) {
				for i, p := range s.Partitions {
					successor := *p
					successor.Origin = &catalog.Origin{}
					s.Partitions[i] = &successor
				}
			}
			r := openRouter(t, f, Options{})
			source := mustRoute(t, r, rowOf(1, "p"))
			source.Partition++

			d := r.newDelivery([][]routing.Value{rowOf(1, "p")}, nil, RowOptions{Idempotent: true, ReadOnly: isReadOnly})
			d.reroute(t.Context(), Bucket{Route: source, Rows: []int{0}, maybeExecuted: true}, catalog.ErrPartitionNotExists)
			wantError(t, "row", errors.Join(d.errs...), want)
		})
	}
}

func TestRouterDo_UsesLayoutThatItFindsAfterItsTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, r, _ := cachedRoute(t, Options{})
		row := rowOf(1, "p")
		later := make(chan routing.Route, 1)
		var want routing.Route
		testkit.NoError(t, r.Do(t.Context(), row, func(context.Context, routing.Route) error {
			go r.Do(t.Context(), row, func(_ context.Context, route routing.Route) error {
				later <- route
				return nil
			}, RowOptions{})
			synctest.Wait()

			f.must(dropDTs("p"), createDTs("p"))
			r.EvictIfIn(orders, f.state.Load().Revision())
			want = mustRoute(t, r, row)
			return nil
		}, RowOptions{}))
		wantEqual(t, "partition", (<-later).Partition, want.Partition)
	})
}

func TestRouter_ExplainsCancellationOnlyAfterClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, r, _ := cachedRoute(t, Options{})
		wantEqual(t, "open router is closed", errors.Is(r.explainCancellation(context.Canceled), errFakeClosed), false)

		r.Close()
		wantError(t, "closed router", r.explainCancellation(context.Canceled), errFakeClosed)
	})
}
