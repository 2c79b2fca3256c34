package client_test

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// pinned returns a client that can only reach one node.
func (c *cluster) pinned(id string, opts ...client.Option) *client.Client {
	return c.client(append(opts, client.WithTimeout(2*time.Second),
		client.WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			if !strings.HasPrefix(addr, id+":") {
				return nil, errors.New("the client is pinned to another node")
			}
			return c.Dial(ctx, addr)
		}))...)
}

// A follower that receives heartbeats but is far behind reports the age of its state.
func TestMaxAge_FollowerIsFarBehind(t *testing.T) {
	testkit.FullOnly(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		leader := c.Leader()
		follower := c.Followers()[0]
		writer := c.pinned(leader)
		readers := []*client.Client{c.pinned(follower), c.pinned(follower, client.WithBatching(false))}
		writeKeys(t, writer, "k=old")
		wantValue := func(want string) {
			t.Helper()
			for _, r := range slices.Repeat(readers, 5) {
				time.Sleep(130 * time.Millisecond)
				if got, _, err := r.Get(t.Context(), "k", client.MaxAge(10*time.Millisecond)); string(got) != want {
					t.Errorf("Get() on a healthy follower = %q, %v; want %q", got, err, want)
				}
			}
		}

		wantValue("old")

		c.net.Throttle(leader, follower, 1_000_000)
		for range 100 {
			writeKeys(t, writer, "filler="+strings.Repeat("x", 100<<10))
		}

		writeKeys(t, writer, "k=new")
		written := time.Now()
		time.Sleep(30 * time.Second)
		for _, r := range readers {
			least := time.Since(written)
			if kv, meta, err := r.KeyValue(t.Context(), "k", client.Stale()); err != nil {
				t.Fatal(err)
			} else if string(kv.Value) != "old" || meta.Age < least {
				t.Errorf("stale read = %q with age %s, want the old value and at least %s", kv.Value, meta.Age, least)
			}

			st, err := pb.NewClusterClient(r).Status(t.Context(), &pb.StatusRequest{})
			if age := st.GetHeader().GetAgeMs(); age < uint64(least.Milliseconds()) {
				t.Errorf("status has age %d ms (error %v), want at least %s", age, err, least)
			}

			_, _, getErr := r.Get(t.Context(), "k", client.MaxAge(time.Second))
			_, _, listErr := r.KeyValues(t.Context(), "k", client.MaxAge(time.Second))
			if _, _, err := r.Get(t.Context(), "k", client.MaxAge(0)); !errors.Is(err, catalog.ErrUnavailable) {
				t.Errorf("Get() with MaxAge(0) = %v, want UNAVAILABLE", err)
			}
			if !errors.Is(getErr, catalog.ErrUnavailable) || !errors.Is(listErr, catalog.ErrUnavailable) {
				t.Errorf("reads with MaxAge returned errors %v and %v, want UNAVAILABLE", getErr, listErr)
			}
		}

		time.Sleep(3 * time.Minute)
		wantValue("new")
	})
}

func TestMaxAge_DoesNotDelayStaleReads(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		follower := c.Followers()[0]
		cl := c.pinned(follower)
		writeKeys(t, cl, "k=v")
		if _, _, err := cl.Get(t.Context(), "k"); err != nil {
			t.Fatal(err)
		}

		for _, id := range c.IDs() {
			if id != follower {
				c.net.CutBoth(follower, id)
			}
		}

		time.Sleep(410 * time.Millisecond)
		var wg sync.WaitGroup
		defer wg.Wait()

		wg.Go(func() { _, _, _ = cl.Get(t.Context(), "k", client.MaxAge(400*time.Millisecond)) })
		time.Sleep(time.Millisecond)
		start := time.Now()
		if _, _, err := cl.Get(t.Context(), "k", client.Stale()); err != nil || time.Since(start) > 0 {
			t.Errorf("a plain stale read took %s (error %v), want it at once", time.Since(start), err)
		}
	})
}
