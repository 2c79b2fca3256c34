package raftnode

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// issuer creates a CA and certificates for size nodes, valid for the given duration.
func issuer(t *testing.T, size int, valid time.Duration) certs.Issue {
	t.Helper()
	i := certs.Issue{Dir: t.TempDir(), ValidFor: 1000 * time.Hour}
	if err := i.CA(); err != nil {
		t.Fatal(err)
	}
	i.ValidFor = valid
	issueAll(t, i, size)
	return i
}

func issueAll(t *testing.T, i certs.Issue, size int) {
	t.Helper()
	for k := range size {
		id := fmt.Sprintf("n%d", k+1)
		if _, err := i.Node(id, []string{id}); err != nil {
			t.Fatal(err)
		}
	}
}

// The "using" function returns an option that configures each node with its certificate from the
// given issuer.
func using(t *testing.T, i certs.Issue) func(*Config) {
	return func(c *Config) {
		var err error
		c.TLS, err = certs.Open(certs.InDir(filepath.Join(i.Dir, c.ID)))
		if err != nil {
			t.Error(err)
		}
	}
}

// A node that is reachable from other machines requires its own certificate or Config.Insecure.
func TestConfig_Insecure(t *testing.T) {
	i := issuer(t, 2, time.Hour)
	for _, tt := range []struct {
		name, addr string
		change     func(*Config)
		want       string // empty if the configuration is valid
	}{
		{name: "loopback", addr: "127.0.0.1:7601"},
		{
			name: "other machines", addr: "10.0.0.1:7601",
			want: "10.0.0.1:7601 is reachable from other machines, but no certificates are configured",
		},
		{name: "all addresses", addr: ":7601", want: "is reachable from other machines"},
		{name: "insecure", addr: "10.0.0.1:7601", change: func(c *Config) { c.Insecure = true }},
		{name: "certificate", addr: "10.0.0.1:7601", change: using(t, i)},
		{name: "another node's certificate", addr: "127.0.0.1:7601", change: func(c *Config) {
			c.ID = "n2"
			using(t, i)(c)
			c.ID = "n1"
		}, want: `is valid for nodes ["n2"], not for node "n1"`},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := Config{ID: "n1", Dir: "d", RaftAddr: tt.addr, AdvertiseRaft: "10.0.0.1:7601"}
			if tt.change != nil {
				tt.change(&c)
			}
			err := c.Validate()
			wrongMessage := err != nil && !strings.Contains(err.Error(), tt.want)
			if (err == nil) != (tt.want == "") || wrongMessage {
				t.Errorf("Validate() = %v, want %q", err, tt.want)
			}
		})
	}
}

// Certificates can be rotated on running nodes without failing any write. Before the rotation, a
// health issue reports that the certificates expire soon. A node that was down during the rotation
// starts with its new certificate.
func TestNode_CertificatesReplaced(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		i := issuer(t, 3, time.Minute)
		c := newCluster(t, 3, using(t, i))
		ctx, stop := context.WithCancel(t.Context())
		writes := 0
		ended := make(chan struct{})
		c.leader()
		go func() {
			defer close(ended)
			for ; ctx.Err() == nil; time.Sleep(250 * time.Millisecond) {
				if _, err := c.nodes["n1"].Propose(t.Context(), catalog.PutKV{Key: fmt.Sprint(writes)}); err != nil {
					t.Errorf("write %d: %v", writes, err)
				}
				writes++
			}
		}()

		for id, n := range c.nodes {
			if !hasHealth(n, "CERTIFICATE") {
				t.Errorf("%s: health %v, want a certificate expiration warning", id, n.Status().Health)
			}
		}

		time.Sleep(30 * time.Second)
		i.Overwrite = true
		i.ValidFor = 500 * time.Hour
		issueAll(t, i, 3)
		time.Sleep(certificateInterval)
		for id, n := range c.nodes {
			if hasHealth(n, "CERTIFICATE") {
				t.Errorf("%s: unexpected health issues after the files were replaced: %v", id, n.Status().Health)
			}
		}

		time.Sleep(time.Minute) // let the old certificates expire
		stop()
		<-ended
		if writes < 100 {
			t.Errorf("only %d writes completed, want at least 100", writes)
		}

		for id := range c.peers {
			c.stop(id)
			c.start(id)
		}

		c.leader()
		c.converge()
	})
}
