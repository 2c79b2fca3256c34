package client_test

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testdirect"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// The tests that do not cut the client's connections also pass if every node is in the client's process.
func TestDirect(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	testdirect.Run(t,
		TestCluster_LeadersKilled,
		TestCluster_Reads,
		TestCluster_WidePartitionsTogether,
		TestFailover_CallsFollowNewLeader,
	)
}

// embedded returns the client of a node, once that client is connected.
func (c *cluster) embedded(id string) *client.Client {
	c.t.Helper()
	cl := c.Server(id).Client()
	if _, err := cl.Put(c.t.Context(), "k", []byte("v")); err != nil {
		c.t.Fatal(err)
	}
	time.Sleep(time.Second) // until the node knows that it is up to date
	return cl
}

// scribble overwrites all memory that v refers to.
func scribble(v reflect.Value) {
	switch v.Kind() {
	case reflect.Pointer, reflect.Interface:
		scribble(v.Elem())
	case reflect.Slice:
		for i := range v.Len() {
			scribble(v.Index(i))
		}
	case reflect.Struct:
		for i := range v.NumField() {
			scribble(v.Field(i))
		}
	default:
	}

	if v.CanSet() {
		v.SetZero()
	}
}

// Both paths return the same values and errors, and the caller owns what it receives.
func TestEmbedded_MatchesRemoteClient(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		ctx := t.Context()
		remote := c.client()
		if err := errors.Join(remote.CreateDatabase(ctx, "d"), remote.CreateTable(ctx, "d.t", client.TableSpec{
			Columns:    []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "p", Type: "STRING"}},
			PrimaryKey: []string{"a", "p"}, PartitionKeys: []string{"p"},
		}), remote.CreatePartition(ctx, "d.t", "x")); err != nil {
			t.Fatal(err)
		}

		row := func(v any, _ client.Meta, err error) []any { return []any{v, err} }
		calls := func(cl *client.Client) (out [][]any) {
			for _, opts := range [][]client.ReadOption{
				nil,
				{client.Stale()},
				{client.MaxAge(time.Minute)},
				{client.AtLeast(1)},
				{client.In(catalog.Incarnation{Number: 9, Random: 9})},
			} {
				for _, name := range []string{"k", "d", "d.t", "x", "", "\xff"} {
					out = append(out, row(cl.KeyValue(ctx, name, opts...)), row(cl.Database(ctx, name, opts...)),
						row(cl.Table(ctx, name, opts...)), row(cl.Partition(ctx, "d.t", name, opts...)),
						row(cl.Layout(ctx, "d.t", []string{name}, opts...)))
				}
			}

			for _, cmd := range []catalog.Command{
				catalog.PutKV{},
				catalog.PutKV{Key: "\xff"},
				catalog.PutKV{Key: "k", Value: make([]byte, 1<<20-32)},
				catalog.PutKV{Key: "k", ExpectedVersion: catalog.Some[uint64](99)},
				catalog.CreateDatabase{Name: "d"},
				catalog.CreatePartitions{Table: "d.t", IfNotExists: true, Specs: []catalog.PartitionSpec{{{Key: "p", Value: "x"}}}},
				catalog.Grant{Principal: "alice"},
			} {
				res, err := cl.Do(ctx, cmd)
				res.Revision = 0
				if errors.Is(err, catalog.ErrTooLarge) { // the size includes the caller's name
					res = catalog.Result{}
					err = catalog.ErrTooLarge
				}
				out = append(out, []any{&res, err})
			}
			return out
		}

		for _, id := range []string{c.Leader(), c.Followers()[0]} {
			cl := c.embedded(id)
			want := calls(remote)
			scribble(reflect.ValueOf(calls(cl)))
			for i, got := range calls(cl) {
				if !reflect.DeepEqual(got, want[i]) {
					t.Errorf("call %d on %s returned %+v, want %+v", i, id, got, want[i])
				}
			}
		}
	})
}

// Direct calls use no stream, and stop waiting when their context is done or the client is closed.
func TestEmbedded_InterruptedCalls(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	for _, cause := range []error{context.Canceled, client.ErrClosed} {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, func(cfg *stave.Config) { cfg.HeartbeatTimeout = 2 * time.Second })
			leader := c.Leader()
			followers := c.Followers()
			cl := c.embedded(leader)
			for _, id := range followers {
				c.net.CutBoth(leader, id)
			}

			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()

			put := make(chan error, 1)
			get := make(chan error, 1)
			go func() { _, err := cl.Put(ctx, "k", nil); put <- err }()
			go func() { _, _, err := cl.Get(ctx, "k"); get <- err }()
			synctest.Wait()
			if s := cl.State(); s.Open != 1 || s.Sent+s.ReadsSent != 0 {
				t.Errorf("want one open write and no calls on streams, got %s", s)
			}
			if errors.Is(cause, context.Canceled) {
				cancel()
			} else {
				_ = cl.Close()
			}

			synctest.Wait()
			if len(put)+len(get) != 2 {
				t.Errorf("%v: %d of 2 calls have returned", cause, len(put)+len(get))
			}
			if err := <-put; !errors.Is(err, catalog.ErrOutcomeUnknown) || !errors.Is(err, cause) {
				t.Errorf("Put() = %v, want OUTCOME_UNKNOWN and %v", err, cause)
			}
			if err := <-get; !errors.Is(err, cause) {
				t.Errorf("Get() = %v, want %v", err, cause)
			}
		})
	}
}

// A read never misses an acknowledged write, although its node lags or has lost the leadership.
func TestEmbedded_ReadsAreLinearizable(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		leader := c.Leader()
		slow := c.Followers()[0]
		writer := c.client()
		reader := c.embedded(slow)
		deposed := c.embedded(leader)
		c.net.Delay(leader, slow, 20*time.Millisecond)
		for i := range 20 {
			go reader.Get(t.Context(), "k") // its round starts before the write
			time.Sleep(time.Millisecond)
			_, err := writer.Put(t.Context(), "k", fmt.Append(nil, i))
			if v, _, getErr := reader.Get(t.Context(), "k"); err != nil || string(v) != fmt.Sprint(i) {
				t.Fatalf("Get() = %q, %v after writing %d (%v)", v, getErr, i, err)
			}
		}

		c.Isolate(leader)
		if v, _, err := deposed.Get(t.Context(), "k"); !errors.Is(err, catalog.ErrUnavailable) {
			t.Errorf("Get() without a quorum = %q, %v; want UNAVAILABLE", v, err)
		}
	})
}

func TestEmbedded_RateLimit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, func(cfg *stave.Config) { cfg.MaxRequestsPerSecond = 10 })
		cl := c.embedded(c.Leader())
		start := time.Now()
		for range 20 {
			_, err := cl.Put(t.Context(), "k", nil)
			if _, _, getErr := cl.Get(t.Context(), "k"); err != nil || getErr != nil {
				t.Fatal(err, getErr)
			}
		}
		if took := time.Since(start); took < 3*time.Second {
			t.Errorf("40 calls at 10 per second took %s", took)
		}
	})
}
