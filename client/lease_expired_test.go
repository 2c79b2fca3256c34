package client_test

import (
	"context"
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/syscmd"
)

// A command is rejected permanently if it is sent on behalf of a tablet server that has no lease.
// The SESSION_EXPIRED error refers to the tablet server, so the client keeps its registration.
func TestCluster_TabletServerWithoutLease(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		for _, batching := range []bool{true, false} {
			cl := c.client(client.WithBatching(batching))
			ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
			defer cancel()
			if _, err := cl.Do(ctx, catalog.PutKV{Key: "k"}); err != nil {
				t.Fatal(err)
			}
			begin := time.Now()
			_, err := cl.Do(ctx, syscmd.AckDeletion{Server: 7, Incarnation: 3, Objects: []syscmd.DeletionAck{{Table: 1}}})
			if !errors.Is(err, catalog.ErrSessionExpired) || time.Since(begin) > 5*time.Second {
				t.Errorf("batching=%t: call returned %v after %s, want %v immediately", batching, err, time.Since(begin),
					catalog.ErrSessionExpired)
			}
		}
	})
}

// With a connect timeout, a client that never reached a node fails early. A client that has
// connected before waits until the call times out.
func TestCluster_ConnectTimeout(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		cl := c.client(client.WithConnectTimeout(2*time.Second), client.WithTimeout(20*time.Second))
		for _, id := range []string{"n1", "n2", "n3"} {
			c.net.CutBoth("client", id)
		}

		begin := time.Now()
		if _, _, err := cl.Databases(t.Context()); !errors.Is(err, client.ErrNoNode) ||
			time.Since(begin) > 2500*time.Millisecond {
			t.Errorf("with no reachable node: call returned %v after %s, want an error at the connect timeout",
				err, time.Since(begin))
		}

		c.net.HealAll()
		if _, _, err := cl.Databases(t.Context()); err != nil {
			t.Fatal(err)
		}

		for _, id := range []string{"n1", "n2", "n3"} {
			c.net.CutBoth("client", id)
		}

		time.AfterFunc(8*time.Second, c.net.HealAll)
		if _, _, err := cl.Databases(t.Context()); err != nil {
			t.Errorf("call during an 8s outage failed: %v", err)
		}
	})
}

// If the client cannot reach the leader but the other nodes can, writes go through a follower. Only
// the first write waits for a connection to the leader.
func TestCluster_LeaderOutOfReach(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		if _, err := c.client().Do(t.Context(), catalog.PutKV{Key: "k"}); err != nil {
			t.Fatal(err)
		}

		leader := c.node("n1").Leader()
		follower := "n1"
		if leader == follower {
			follower = "n2"
		}

		cl, err := client.New([]string{follower + ":7401"},
			client.WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
				if addr == leader+":7401" {
					<-ctx.Done()
					return nil, ctx.Err()
				}
				return c.net.Host("client").Dial(ctx, addr)
			}))
		if err != nil {
			t.Fatal(err)
		}
		defer cl.Close()

		begin := time.Now()
		if _, err := cl.Do(t.Context(), catalog.PutKV{Key: "k"}); err != nil || time.Since(begin) > 200*time.Millisecond {
			t.Errorf("first write returned %v after %s, want success within 200ms", err, time.Since(begin))
		}
	})
}
