package raftnet

import (
	"testing"
	"testing/synctest"

	"github.com/stavedb/stave/internal/testing/memnet"
)

// Idle connections cannot lock nodes out, even if a client opens as many connections as the port
// accepts.
func TestMux_IdleConnectionsDoNotBlockPeers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New()
		ca := issuer(t)
		m := newMux(t, n, "n1", withTLS(t, ca, "n1"))
		defer m.Close()

		for range 2 * maxHandshakes {
			c, err := n.Host("stranger").Dial(t.Context(), addrOf("n1"))
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close() // the connection sends nothing
			synctest.Wait()
		}

		if _, err := newMux(t, n, "n2", withTLS(t, ca, "n2")).connect(t.Context(), dirOf("n1"), connCalls); err != nil {
			t.Fatalf("a legitimate node failed to connect: %v", err)
		}
	})
}
