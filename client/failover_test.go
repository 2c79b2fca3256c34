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

// The network silently drops the packets of the leader, to which the client is not connected. Its calls wait in its
// node, and so need no retry after the election.
func TestFailover_CallsFollowNewLeader(t *testing.T) {
	for _, batching := range []bool{true, false} {
		t.Run(fmt.Sprint("batching=", batching), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newSecuredCluster(t)
				old := c.Leader()
				c.net.CutBoth("client", old)
				cl := c.client(client.WithCertsDir(filepath.Join(c.ca.Dir, "alice")), client.WithBatching(batching))
				write := func() {
					if _, err := cl.Do(t.Context(), catalog.PutKV{Key: "k"}); err != nil {
						t.Errorf("write: %v", err)
					}
				}

				for range 5 {
					time.Sleep(530 * time.Millisecond)
					write()
				}

				for _, id := range c.IDs() {
					c.net.CutBoth(id, old)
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
				if took := time.Since(serving); took > 100*time.Millisecond {
					t.Errorf("calls completed %s after the new leader started serving, want at most 100ms", took)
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
		c.net.Cut(cl.State().Node, "client")
		defer c.net.HealAll()

		start := time.Now()
		_, err := stream.Recv()
		if took := time.Since(start); !errors.Is(err, catalog.ErrNetwork) || took > 15*time.Second {
			t.Errorf("Recv() returned %v after %s, want NETWORK_EXCEPTION within 15s", err, took)
		}
	})
}

// The embedded client's own node responds, but cannot apply anything.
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
			// The client may first dial the leader, whose responses are behind the same narrow link.
			ctx, cancel := context.WithTimeout(t.Context(), 8*time.Second)
			testkit.Must(cl.Put(ctx, "k", nil))(t)
			_, _, err := cl.KeyValue(ctx, "large")
			cancel()
			testkit.NoError(t, err)
			time.Sleep(time.Second)
		}
	})
}

// The embedded client returns even from the leader, where any other client would stay.
func TestFailover_EmbeddedClientReturnsToOwnNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		own := c.Followers()[0]
		cl := c.embedded(own)

		leader := c.Leader()
		c.net.Throttle(leader, own, 100_000)
		testkit.Must(c.Client().Put(t.Context(), "large", make([]byte, 500<<10)))(t)
		_, _, err := cl.KeyValue(t.Context(), "large")
		testkit.NoError(t, err)
		c.net.Throttle(leader, own, 0)

		other := cl.State().Node
		if other == own {
			t.Fatalf("the client has not left its own node")
		}
		if leader != other {
			testkit.NoError(t, c.node(leader).TransferLeadership(t.Context(), other))
		}

		for range 45 {
			time.Sleep(time.Second)
			testkit.Must(cl.Put(t.Context(), "k", nil))(t)
		}
		if got := cl.State().Node; got != own {
			t.Errorf("the client uses node %s, want its own node %s", got, own)
		}
	})
}
