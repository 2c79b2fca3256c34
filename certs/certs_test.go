package certs_test

import (
	"context"
	"crypto/tls"
	"errors"
	"io/fs"
	"net"
	"os"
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

const year = 365 * 24 * time.Hour

// newCA creates a CA, and returns an issuer whose certificates are valid for a year.
func newCA(t *testing.T) certs.Issue {
	t.Helper()
	i := certs.Issue{Dir: t.TempDir(), ValidFor: 10 * year}
	if err := i.CA(); err != nil {
		t.Fatal(err)
	}
	i.ValidFor = year
	return i
}

func opened(t *testing.T, dir string, err error) *tlscreds.Credentials {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
	c, err := certs.Open(certs.InDir(dir))
	if err != nil {
		t.Fatal(err)
	}
	return (*tlscreds.Credentials)(c)
}

func node(t *testing.T, i certs.Issue, id string, addresses ...string) *tlscreds.Credentials {
	t.Helper()
	dir, err := i.Node(id, addresses)
	return opened(t, dir, err)
}

func client(t *testing.T, i certs.Issue, name string) *tlscreds.Credentials {
	t.Helper()
	dir, err := i.Client(name)
	return opened(t, dir, err)
}

// handshake connects two peers. Each returned error includes the result of the first read, because
// the dialer only learns on that read whether its certificate was rejected.
func handshake(t *testing.T, dials, accepts *tlscreds.Credentials) (dialed, accepted []string, derr, aerr error) {
	t.Helper()
	a, b := pipe(t)
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer b.Close()
		var s *tls.Conn
		s, accepted, aerr = accepts.AcceptPeer(t.Context(), b)
		if aerr == nil {
			_, _ = s.Write([]byte("x"))
		}
	}()

	c, dialed, derr := dials.DialPeer(t.Context(), a)
	if derr == nil {
		_, err := c.Read(make([]byte, 1))
		derr = dials.Explain(err)
	}

	_ = a.Close()
	<-done
	return dialed, accepted, derr, aerr
}

// pipe returns both ends of an in-memory connection.
func pipe(t *testing.T) (a, b net.Conn) {
	t.Helper()
	n := memnet.New()
	l, err := n.Host("b").Listen("b:1")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	a, err = n.Host("a").Dial(t.Context(), "b:1")
	if err != nil {
		t.Fatal(err)
	}

	b, err = l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	return a, b
}

// Nodes with the same CA connect and learn each other's IDs. Clients, nodes with another CA and
// nodes with an expired certificate cannot connect, regardless of which side dials.
func TestCredentials_Peers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ours := newCA(t)
		theirs := newCA(t)
		n1 := node(t, ours, "n1")
		n2 := node(t, ours, "n2", "10.0.0.2")
		dialed, accepted, derr, aerr := handshake(t, n1, n2)
		if derr != nil || aerr != nil || !slices.Equal(dialed, []string{"n2"}) || !slices.Equal(accepted, []string{"n1"}) {
			t.Fatalf("n1 dials n2: dialer got IDs %v and error %v, acceptor got IDs %v and error %v; want n2 and n1", dialed,
				derr, accepted, aerr)
		}

		short := ours
		short.ValidFor = time.Hour
		old := node(t, short, "n3")
		time.Sleep(2 * time.Hour)
		for _, tt := range []struct {
			name     string
			peer     *tlscreds.Credentials
			rejected string // the error expected on n1
			peerErr  string // the error expected on n1's peer
		}{
			{"client", client(t, ours, "alice"), "not a node certificate", "rejected the certificate of \"alice\""},
			{"other CA", node(t, theirs, "n1"), "rejected the certificate of \"n1\"", "is not signed by a CA in"},
			{
				"ended", old,
				"valid from 1999-12-31 23:00 UTC to 2000-01-01 01:00 UTC, but the local time is 2000-01-01 02:00 UTC", "expired on",
			},
		} {
			_, _, derr, aerr := handshake(t, tt.peer, n1)
			if aerr == nil || !strings.Contains(aerr.Error(), tt.rejected) {
				t.Errorf("when %s dials: error on n1 = %v, want %q", tt.name, aerr, tt.rejected)
			}
			if derr == nil || !strings.Contains(derr.Error(), tt.peerErr) {
				t.Errorf("when %s dials: error on the dialer = %v, want %q", tt.name, derr, tt.peerErr)
			}
			_, _, derr, _ = handshake(t, n1, tt.peer)
			if derr == nil {
				t.Errorf("%s: n1 dialed successfully, want an error", tt.name)
			}
		}
	})
}

// If only one side uses TLS, both sides get an error that reports the mismatch.
func TestCredentials_Plain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n1 := node(t, newCA(t), "n1")
		for _, accept := range []bool{true, false} {
			a, b := pipe(t)
			shake := n1.DialPeer
			if accept {
				shake = n1.AcceptPeer
			}

			_, _ = b.Write([]byte("STVh and more than a header"))
			if _, _, err := shake(t.Context(), a); !errors.Is(err, tlscreds.ErrNotTLS) {
				t.Errorf("handshake (accept=%v) error = %v, want ErrNotTLS", accept, err)
			}

			_ = a.Close()
			got := make([]byte, 2)
			if _, err := b.Read(got); accept && (err != nil || !tlscreds.IsAlert(got)) {
				t.Errorf("the plaintext peer read %v with error %v, want a TLS alert", got, err)
			}
		}
	})
}

// Changed files are used after the next Refresh. If the certificate and key do not match, the old
// credentials stay in use, and Problem reports the reason.
func TestCredentials_Refresh(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newCA(t)
		n1 := node(t, ca, "n1")
		n2 := node(t, ca, "n2")
		if changed, err := n1.Refresh(); changed || err != nil || n1.Problem() != "" {
			t.Errorf("with unchanged files: Refresh() = %v, %v and Problem() = %q; want no change and no problem",
				changed, err, n1.Problem())
		}

		time.Sleep(year - 13*24*time.Hour)
		if p := n1.Problem(); !strings.Contains(p, "expires on 2000-12-31 00:00 UTC") {
			t.Errorf("13 days before expiry: Problem() = %q, want an expiry warning", p)
		}

		time.Sleep(14 * 24 * time.Hour)
		if p := n1.Problem(); !strings.Contains(p, "expired on") {
			t.Errorf("after expiry: Problem() = %q, want a report of the expiry", p)
		}

		key := filepath.Join(ca.Dir, "n1", certs.KeyFile)
		old, err := os.ReadFile(key)
		if err != nil {
			t.Fatal(err)
		}

		ca.Overwrite = true
		for _, id := range []string{"n1", "n2"} {
			if _, err := ca.Node(id, nil); err != nil {
				t.Fatal(err)
			}
		}

		fresh, err := os.ReadFile(key)
		if err != nil {
			t.Fatal(err)
		}

		for _, half := range [][]byte{old, fresh[:len(fresh)/2], nil} {
			if err := os.WriteFile(key, half, 0o600); err != nil {
				t.Fatal(err)
			}
			if changed, err := n1.Refresh(); changed || err == nil || !strings.Contains(n1.Problem(), key) {
				t.Errorf("with mismatched files: Refresh() = %v, %v and Problem() = %q; want an error about the key",
					changed, err, n1.Problem())
			}
		}

		if err := os.WriteFile(key, fresh, 0o600); err != nil {
			t.Fatal(err)
		}

		for _, c := range []*tlscreds.Credentials{n1, n2} {
			if changed, err := c.Refresh(); !changed || err != nil || c.Problem() != "" {
				t.Errorf("with replaced files: Refresh() = %v, %v and Problem() = %q; want a change and no problem",
					changed, err, c.Problem())
			}
		}

		if _, _, derr, aerr := handshake(t, n1, n2); derr != nil || aerr != nil {
			t.Errorf("handshake with the new certificates failed: dial error %v, accept error %v", derr, aerr)
		}
	})
}

// Only the file's owner can read a private key. Existing files are replaced only if Overwrite is
// true.
func TestIssue_Files(t *testing.T) {
	ca := newCA(t)
	node(t, ca, "n1")
	for _, f := range []string{certs.CAKeyFile, "n1/" + certs.KeyFile} {
		if st, err := os.Stat(filepath.Join(ca.Dir, f)); err != nil || st.Mode().Perm() != 0o600 {
			t.Errorf("%s: %v, %v", f, st.Mode(), err)
		}
	}

	if _, err := os.Stat(filepath.Join(ca.Dir, "n1", certs.CAKeyFile)); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Stat() of the CA key in n1's directory: error = %v, want fs.ErrNotExist", err)
	}
	if _, err := ca.Client("n1"); !errors.Is(err, fs.ErrExist) {
		t.Errorf("issuing a second certificate for n1: error = %v, want fs.ErrExist", err)
	}
	if err := ca.CA(); !errors.Is(err, fs.ErrExist) {
		t.Errorf("creating a second CA: error = %v, want fs.ErrExist", err)
	}

	for _, id := range []string{"", "..", "a/b", "a b", strings.Repeat("x", 65)} {
		if _, err := ca.Node(id, nil); err == nil {
			t.Errorf("invalid node ID %q was accepted", id)
		}
	}

	for _, a := range []string{"10.0.0.300", "", "10.0.0.1:7601", "a b", "http://x"} {
		if _, err := ca.Node("n9", []string{a}); err == nil {
			t.Errorf("invalid address %q was accepted", a)
		}
	}
}

// Open rejects unusable files and reports the reason.
func TestOpen_InvalidFiles(t *testing.T) {
	ours := newCA(t)
	theirs := newCA(t)
	node(t, ours, "n1")
	node(t, ours, "n2")
	good := certs.InDir(filepath.Join(ours.Dir, "n1"))
	junk := filepath.Join(t.TempDir(), "junk")
	if err := os.WriteFile(junk, []byte("no PEM"), 0o600); err != nil {
		t.Fatal(err)
	}

	leaf, err := os.ReadFile(good.Cert)
	if err != nil {
		t.Fatal(err)
	}
	halfChain := filepath.Join(t.TempDir(), "half")
	if err := os.WriteFile(halfChain, append(leaf, leaf[:100]...), 0o600); err != nil {
		t.Fatal(err)
	}

	for _, tt := range []struct {
		name   string
		change func(*certs.Files)
		want   string
	}{
		{"missing", func(f *certs.Files) { f.Cert = "nowhere/tls.crt" }, "nowhere/tls.crt: no such file"},
		{"no CA", func(f *certs.Files) { f.CA = junk }, "contains no PEM certificate"},
		{"no certificate", func(f *certs.Files) { f.Cert = junk }, "junk with"},
		{"truncated chain", func(f *certs.Files) { f.Cert = halfChain }, "half is truncated"},
		{"key of another", func(f *certs.Files) {
			f.Key = filepath.Join(ours.Dir, "n2", certs.KeyFile)
		}, "private key does not match"},
		{"other CA", func(f *certs.Files) { f.CA = filepath.Join(theirs.Dir, certs.CAFile) }, "cannot be verified"},
		{"CA as a client", func(f *certs.Files) {
			f.Cert = filepath.Join(theirs.Dir, certs.CAFile)
			f.Key = filepath.Join(theirs.Dir, certs.CAKeyFile)
		}, "cannot be verified"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := good
			tt.change(&f)
			if _, err := certs.Open(f); err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("Open() error = %v, want %q", err, tt.want)
			}
		})
	}
}

// An API port uses its node's latest certificate and identifies the caller. A client requires the
// certificate to be valid for the dialed address.
func TestCredentials_Server(t *testing.T) {
	ca := newCA(t)
	server := node(t, ca, "n1", "stave-1.internal", "10.0.0.1")
	alice := client(t, ca, "alice")
	call := func(c *tlscreds.Credentials, host string, auth tls.ClientAuthType) (caller string, err error) {
		a, b := pipe(t)
		s := tls.Server(b, server.Server(auth))
		served := make(chan error, 1)
		go func() { served <- s.HandshakeContext(context.Background()) }()
		conf := c.Client()
		conf.ServerName = host
		err = tls.Client(a, conf).HandshakeContext(t.Context())
		_ = a.Close()
		serr := <-served
		if err == nil {
			err = serr
		}
		return certs.Caller(s.ConnectionState()), err
	}

	for _, host := range []string{"stave-1.internal", "10.0.0.1", "localhost", "127.0.0.1"} {
		if caller, err := call(alice, host, tls.RequireAndVerifyClientCert); caller != "alice" || err != nil {
			t.Errorf("call to %s: caller = %q, error = %v; want alice", host, caller, err)
		}
	}

	if caller, err := call(server, "localhost", tls.RequireAndVerifyClientCert); caller != "n1" || err != nil {
		t.Errorf("call from a node: caller = %q, error = %v; want n1", caller, err)
	}

	_, err := call(alice, "10.0.0.2", tls.RequireAndVerifyClientCert)
	if err = alice.Explain(err); err == nil || !strings.Contains(err.Error(), "is not valid for the dialed address") {
		t.Errorf("call to an address that is not in the certificate: error = %v, want an address mismatch", err)
	}
	if _, err := call(client(t, newCA(t), "alice"), "localhost", tls.VerifyClientCertIfGiven); err == nil {
		t.Error("a call from a client with a certificate from another CA succeeded, want an error")
	}
}

func TestLoopback(t *testing.T) {
	for addr, want := range map[string]bool{
		"127.0.0.1:7601": true, "127.1.2.3:1": true, "[::1]:1": true, "localhost:1": true,
		":7601": false, "0.0.0.0:7601": false, "[::]:1": false, "10.0.0.1:1": false,
		"localhost.example:1": false, "127.0.0.1": false,
	} {
		if got := tlscreds.Loopback(addr); got != want {
			t.Errorf("%s: %v", addr, got)
		}
	}
}

// Issuing a certificate without a validity period fails.
func TestIssue_RequiresValidFor(t *testing.T) {
	made := newCA(t)
	made.ValidFor = 0
	_, nodeErr := made.Node("n1", nil)
	_, clientErr := made.Client("alice")
	for _, err := range []error{certs.Issue{Dir: t.TempDir()}.CA(), nodeErr, clientErr} {
		if err == nil || !strings.Contains(err.Error(), "ValidFor") {
			t.Errorf("error = %v, want an error about ValidFor", err)
		}
	}
}
