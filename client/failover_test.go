package client_test

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// The network silently drops the leader's packets to the other nodes. In one variant, it also drops
// the leader's packets to the client.
func TestFailover_CallsFollowNewLeader(t *testing.T) {
	for _, wholeHost := range []bool{false, true} {
		t.Run(fmt.Sprint("whole host=", wholeHost), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newSecuredCluster(t)
				cl := c.client(client.WithCertsDir(filepath.Join(c.ca.Dir, "alice")))
				write := func() {
					if _, err := cl.Do(t.Context(), catalog.PutKV{Key: "k"}); err != nil {
						t.Errorf("write: %v", err)
					}
				}

				for range 5 {
					time.Sleep(530 * time.Millisecond)
					write()
				}

				old := c.node("n1").Leader()
				for _, id := range c.IDs() {
					c.net.CutBoth(id, old)
				}

				if wholeHost {
					c.net.CutBoth("client", old)
				}
				defer c.net.HealAll()

				var calls sync.WaitGroup
				calls.Go(write)
				calls.Go(func() {
					if _, _, err := cl.KeyValue(t.Context(), "k"); err != nil {
						t.Errorf("read: %v", err)
					}
				})

				isSuccessor := func(id string) bool { return id != old && c.node(id).Leads() }
				testkit.Poller{Interval: time.Millisecond}.Await(t, "a new leader", func() bool {
					return slices.ContainsFunc(c.IDs(), isSuccessor)
				})

				serving := time.Now()
				calls.Wait()
				if took := time.Since(serving); took > 300*time.Millisecond {
					t.Errorf("calls completed %s after the new leader started serving, want at most 300ms", took)
				}
			})
		})
	}
}

// A stream that its caller resumes is closed on a silent link, as it would be on a broken one.
func TestFailover_OpenStreamLeavesSilentLink(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		cl := c.client()
		stream := testkit.Must(pb.NewWatchClient(cl).Watch(t.Context(), &pb.WatchRequest{}))(t)
		testkit.Must(stream.Recv())(t)
		for _, n := range cl.State().Nodes {
			if n.Calls > 0 {
				c.net.Cut(n.Node, "client")
			}
		}
		defer c.net.HealAll()

		start := time.Now()
		_, err := stream.Recv()
		if took := time.Since(start); !errors.Is(err, catalog.ErrNetwork) || took > 5*time.Second {
			t.Errorf("Recv() returned %v after %s, want NETWORK_EXCEPTION within 5s", err, took)
		}
	})
}

// The embedded client's own node responds to probes, but cannot apply anything.
func TestFailover_EmbeddedClientLeavesOwnNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		leader := c.Leader()
		own := c.Followers()[0]
		cl := c.embedded(own)
		c.net.Throttle(leader, own, 100_000)
		testkit.Must(c.Client().Put(t.Context(), "large", make([]byte, 500<<10)))(t)

		for range 5 {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			testkit.Must(cl.Put(ctx, "k", nil))(t)
			_, _, err := cl.KeyValue(ctx, "large")
			cancel()
			testkit.NoError(t, err)
			time.Sleep(time.Second)
		}
	})
}
