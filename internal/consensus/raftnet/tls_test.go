package raftnet

import (
	"bytes"
	"errors"
	"io"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/base/tlscreds"
	"github.com/stavedb/stave/internal/testing/memnet"
)

// issuer returns a new CA whose certificates expire after an hour.
func issuer(t testing.TB) certs.Issue {
	t.Helper()
	i := certs.Issue{Dir: t.TempDir(), ValidFor: 100 * time.Hour}
	if err := i.CA(); err != nil {
		t.Fatal(err)
	}
	i.ValidFor = time.Hour
	return i
}

// issueCredentials issues credentials for a node or a client.
func issueCredentials(t testing.TB, i certs.Issue, name string, isNode bool) *tlscreds.Credentials {
	t.Helper()
	var err error
	if isNode {
		_, err = i.Node(name, nil)
	} else {
		_, err = i.Client(name)
	}
	if err != nil {
		t.Fatal(err)
	}

	c, err := certs.Open(certs.InDir(filepath.Join(i.Dir, name)))
	if err != nil {
		t.Fatal(err)
	}
	return (*tlscreds.Credentials)(c)
}

// withTLS makes a node's port require certificates.
func withTLS(t testing.TB, i certs.Issue, node string) func(*MuxConfig) {
	return func(c *MuxConfig) { c.TLS = issueCredentials(t, i, node, true) }
}

// A caller without a node's private key can neither read nor change anything, even if it knows all
// of the cluster's IDs. Its messages reach neither the Mux's callbacks nor Raft.
func TestTLS_ForgedPeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ours := issuer(t)
		theirs := issuer(t)
		n := memnet.New()
		calls := 0
		m := newMux(t, n, "n1", func(c *MuxConfig) {
			c.TLS = issueCredentials(t, ours, "n1", true)
			c.Admit = func(Peer) error { calls++; return nil }
			c.Identity = func() ([]byte, error) { calls++; return []byte(testCluster), nil }
		})

		tr := newTransport(m, testOwner{})
		defer tr.Close()

		for _, who := range []struct {
			name string
			tls  *tlscreds.Credentials // nil if the caller does not use TLS
		}{
			{"without TLS", nil},
			{"client", issueCredentials(t, ours, "alice", false)},
			{"node from another CA", issueCredentials(t, theirs, "n2", true)},
			{"another node", issueCredentials(t, ours, "n3", true)},
		} {
			forged := newMux(t, n, "n2", func(c *MuxConfig) {
				c.TLS = who.tls
				c.Self.Run.Number = 256
			})
			if _, err := forged.connect(t.Context(), dirOf("n1"), connCalls); err == nil {
				t.Errorf("%s: connection succeeded, want a rejection", who.name)
			}
			if _, received, err := forged.QueryIdentity(t.Context(), addrOf("n1")); err == nil || received != nil {
				t.Errorf("%s: the caller received %s, want no data", who.name, received)
			}
			_ = forged.Close()
		}

		if calls > 0 {
			t.Errorf("the owner was called %d times, want 0", calls)
		}

		raw, err := n.Host("n2").Dial(t.Context(), addrOf("n1"))
		if err != nil {
			t.Fatal(err)
		}
		defer raw.Close()

		h := validHello()
		b, err := encodeHandshake(frameHello, &h)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := raw.Write(b); err != nil {
			t.Fatal(err)
		}

		if got, _ := io.ReadAll(raw); len(got) != 7 || !tlscreds.IsAlert(got) {
			t.Errorf("a Hello without TLS got an unexpected response: %q", got)
		}
	})
}

// On both sides of a connection, a node is identified by the ID in its certificate. A node that
// responds at another node's address is rejected, and its response is ignored.
func TestTLS_Impersonation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := issuer(t)
		n := memnet.New()
		received := 0
		here := newMux(t, n, "n1", func(c *MuxConfig) {
			c.TLS = issueCredentials(t, ca, "n1", true)
			c.OnRejected = func(_ Peer, r *RejectedError) {
				if r.Code != RejectedCertificate {
					received++
				}
			}
		})

		newMux(t, n, "n2", func(c *MuxConfig) {
			c.TLS = issueCredentials(t, ca, "n3", true)
			c.Admit = func(Peer) error { return &RejectedError{Code: RejectedOldCopy} }
		})

		_, err := here.connect(t.Context(), dirOf("n2"), connCalls)
		if r := (*RejectedError)(nil); !errors.As(err, &r) || r.Code != RejectedCertificate || received > 0 {
			t.Errorf("error = %v and OnRejected was called %d times, want RejectedCertificate and no calls", err, received)
		}
		if _, _, err := here.QueryIdentity(t.Context(), addrOf("n2")); !errors.As(err, new(*RejectedError)) {
			t.Errorf("QueryIdentity() = %v, want a *RejectedError", err)
		}
	})
}

// If only one side has certificates, both sides report the mismatch.
func TestTLS_OneSideOnly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := issuer(t)
		n := memnet.New()
		var logs [2]bytes.Buffer
		logger := func(i int) *slog.Logger { return slog.New(slog.NewTextHandler(&logs[i], nil)) }
		secure := newMux(t, n, "n1", func(c *MuxConfig) { withTLS(t, ca, "n1")(c); c.Logger = logger(0) })
		plain := newMux(t, n, "n2", func(c *MuxConfig) { c.Logger = logger(1) })
		for _, tt := range []struct {
			from *Mux
			to   string
			want string
		}{
			{plain, "n1", "the peer requires TLS, but this node has no certificates"},
			{secure, "n2", "the peer does not use TLS"},
		} {
			if _, err := tt.from.connect(t.Context(), dirOf(tt.to), connCalls); err == nil ||
				!strings.Contains(err.Error(), tt.want) {
				t.Errorf("connect to %s = %v, want an error containing %q", tt.to, err, tt.want)
			}
		}

		synctest.Wait() // wait until both sides have logged
		_ = secure.Close()
		_ = plain.Close()
		for i, want := range []string{"does not use TLS", "uses TLS, but this node has no certificates"} {
			if !strings.Contains(logs[i].String(), want) {
				t.Errorf("log of n%d = %s, want it to contain %q", i+1, logs[i].String(), want)
			}
		}
	})
}

// A cluster that uses TLS elects a leader, replicates, sends snapshots, and replaces a stopped
// leader. Existing connections survive certificate expiration, but new connections require valid
// certificates.
func TestTLS_Cluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := issuer(t)
		ca.ValidFor = 5 * time.Second
		creds := map[string]*tlscreds.Credentials{}
		c := newCluster(t, 3, clusterOptions{mux: func(m *MuxConfig) {
			creds[m.Self.Node] = issueCredentials(t, ca, m.Self.Node, true)
			m.TLS = creds[m.Self.Node]
		}})
		defer c.close()

		l := c.leader()
		time.Sleep(6 * time.Second)
		if err := l.raft.Apply([]byte("x"), time.Second).Error(); err != nil {
			t.Errorf("write over existing connections failed after the certificates expired: %v", err)
		}

		lost := c.others(l)[0]
		c.isolate(lost)
		for _, o := range c.others(lost) {
			c.net.Reset(lost.id, o.id)
		}

		c.net.HealAll()
		time.Sleep(time.Second)
		if err := l.raft.Apply([]byte("without it"), time.Second).Error(); err != nil {
			t.Fatal(err)
		}
		if slices.Contains(lost.fsm.list(), "without it") {
			t.Error("a node connected with an expired certificate")
		}

		ca.Overwrite = true
		ca.ValidFor = time.Hour
		for id, cr := range creds {
			if _, err := ca.Node(id, nil); err != nil {
				t.Fatal(err)
			}
			if changed, err := cr.Refresh(); !changed || err != nil {
				t.Fatalf("%s: %v", id, err)
			}
		}
		poller.Await(t, "the node reconnects", func() bool { return slices.Contains(lost.fsm.list(), "without it") })
	})
}
