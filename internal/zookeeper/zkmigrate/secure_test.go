package zkmigrate

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/zookeeper/jute"
	"github.com/stavedb/stave/internal/zookeeper/sasl"
	"github.com/stavedb/stave/stavetest"
)

var ann = &sasl.Login{User: "ann", Password: "hunter2"}

// secured returns a configuration that requires authentication, and a client's TLS 1.2 configuration
// with the subject CN=app.
func secured(t *testing.T) (func(*stave.ZooKeeperConfig), *tls.Config) {
	issue := certs.Issue{Dir: t.TempDir(), ValidFor: time.Hour}
	jaas := filepath.Join(issue.Dir, "jaas.conf")
	testkit.Must(0, issue.CA())(t)
	testkit.Must(0, os.WriteFile(jaas, []byte(`Server { M required user_ann="hunter2" user_root="root"; };`), 0o600))(t)
	server := certs.InDir(testkit.Must(issue.Node("server", nil))(t))
	client := testkit.Must(certs.Open(certs.InDir(testkit.Must(issue.Client("app"))(t))))(t).Client()
	client.MinVersion = tls.VersionTLS12
	client.MaxVersion = tls.VersionTLS12
	return func(z *stave.ZooKeeperConfig) {
		z.Plaintext = true
		z.TLSAddr = testkit.Addrs(t, 1)[0]
		z.TLS = testkit.Must(certs.OpenServer(server))(t)
		z.JAASFile = jaas
		z.RequireAuth = true
		z.Superusers = []string{"sasl:root"}
	}, client
}

func tryDial(t *testing.T, timeout time.Duration, c Credentials, addrs ...string) (*ZooKeeper, error) {
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	k, err := DialZooKeeper(ctx, addrs, c)
	if err == nil {
		t.Cleanup(k.Close)
	}
	return k, err
}

func only(scheme, id string) []zk.ACL { return []zk.ACL{{Perms: zk.PermAll, Scheme: scheme, ID: id}} }

func TestCopy_Secured(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	configure, client := secured(t)
	from, to := newNodes(t, configure, configure)
	both := Credentials{SASL: ann, TLS: client}
	source := testkit.Must(tryDial(t, time.Minute, both, from.tlsAddr))(t)
	testkit.Must(source.conn.Create("/in", []byte("a"), 0, only("sasl", "ann")))(t)

	o := options("/in")
	plaintext := testkit.Must(tryDial(t, time.Minute, Credentials{SASL: ann}, from.addr))(t)
	_, err := Copy(t.Context(), plaintext, to.stave, o)
	wantError(t, err, catalog.ErrInvalidArgument, "node n1 does not accept a client without TLS that has no credentials")

	// The TLS port serves no stranger, so no probe can be denied access to a znode.
	testkit.Must(source.conn.Create("/in/cert", []byte("b"), 0, only("x509", "CN=app")))(t)
	o.Credentials = both
	_, err = Copy(t.Context(), source, to.stave, o)
	wantError(t, err, catalog.ErrInvalidArgument, "add --assume-acls-enforced")

	o.AssumeACLsEnforced = true
	if s := testkit.Must(Copy(t.Context(), source, to.stave, o))(t); s.Znodes != systemZnodes+2 {
		t.Errorf("summary = %+v, want 2 copied znodes", s)
	}

	target := testkit.Must(tryDial(t, time.Minute, both, to.tlsAddr))(t)
	if data, _, err := target.conn.Get("/in/cert"); string(data) != "b" {
		t.Errorf("/in/cert contains %q, %v, want b", data, err)
	}

	for want, c := range map[string]Credentials{
		"requires authentication":            {},
		"rejected the user name or password": {SASL: &sasl.Login{User: "ann", Password: "hunter3"}},
	} {
		start := time.Now()
		_, err := tryDial(t, time.Minute, c, from.addr)
		wantError(t, err, catalog.ErrAuthorization, want)
		if time.Since(start) > 30*time.Second {
			t.Errorf("the failure %q was only reported at the deadline", want)
		}
		if strings.Contains(fmt.Sprint(err), "hunter") {
			t.Errorf("error %q contains the password", err)
		}
	}

	_, stranger := secured(t)
	_, err = tryDial(t, 2*time.Second, Credentials{TLS: stranger}, from.tlsAddr)
	wantError(t, err, catalog.ErrUnavailable, "unknown authority")

	// The connection is closed once, at the first request after the handshake.
	const opExists = 3
	var dropped atomic.Bool
	k := testkit.Must(tryDial(t, time.Minute, Credentials{SASL: ann}, proxy(t, from.addr, func(request []byte) bool {
		return binary.BigEndian.Uint32(request[4:]) != opExists || dropped.Swap(true)
	})))(t)

	if _, _, err := k.conn.Exists("/"); err == nil {
		t.Fatal("the connection was not closed")
	}
	if data, _, err := k.conn.Get("/in"); string(data) != "a" {
		t.Errorf("after a reconnect, /in contains %q, %v, want a", data, err)
	}
}

func TestCopy_RejectsUnusableACLs(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	configure, _ := secured(t)
	from := newNode(t, configure)
	withoutCA := func(z *stave.ZooKeeperConfig) {
		files := z.TLS.Files()
		files.CA = ""
		z.TLS = testkit.Must(certs.OpenServer(files))(t)
	}

	rootLogin := Credentials{SASL: &sasl.Login{User: "root", Password: "root"}}
	k := testkit.Must(tryDial(t, time.Minute, rootLogin, from.addr))(t)
	for i, c := range []struct{ scheme, id, remedy string }{
		{"sasl", "bob", "--zookeeper-jaas-file"},
		{"sasl", "kafka/host@EXAMPLE.COM", "Kerberos"},
		{"x509", "CN=app", "TLS port with their CA"},
	} {
		to := newNode(t, configure, withoutCA)
		parent := fmt.Sprint("/", i)
		testkit.Must(k.conn.Create(parent, nil, 0, append(zk.WorldACL(zk.PermRead), only(c.scheme, c.id)...)))(t)
		testkit.Must(k.conn.Create(parent+"/child", nil, 0, only("ip", "10.0.0.0/8")))(t)
		for _, root := range []string{parent, parent + "/child"} {
			o := options(root)
			o.Credentials = rootLogin
			_, err := Copy(t.Context(), k, to.stave, o)
			wantError(t, err, catalog.ErrInvalidArgument, fmt.Sprintf(`%s has the ACL entry "%s:%s"`, parent, c.scheme, c.id))
			wantError(t, err, catalog.ErrInvalidArgument, c.remedy)
		}

		if s := to.summary(); !s.isEmpty() || !s.Serving {
			t.Errorf("the rejected copy of %s left %+v", parent, s)
		}

		var log strings.Builder
		o := logTo(options(parent), &log)
		o.Credentials = rootLogin
		o.AllowUnusableACLs = true
		testkit.Must(Copy(t.Context(), k, to.stave, o))(t)
		if got := log.String(); !strings.Contains(got, c.id) || !strings.Contains(got, "ip:10.0.0.0/8") {
			t.Errorf("log = %s, want both ACL entries", got)
		}
	}
}

func TestCheck_RehearsesOnEveryNode(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	requireAuth, client := secured(t)
	acceptAnonymous := func(z *stave.ZooKeeperConfig) {
		requireAuth(z)
		z.RequireAuth = false
	}
	onlyTLS := func(z *stave.ZooKeeperConfig) {
		acceptAnonymous(z)
		z.Plaintext = false
		z.TLSAddr = ""
	}
	advertise := func(addr string) func(*stave.ZooKeeperConfig) {
		return func(z *stave.ZooKeeperConfig) { z.Advertise = cmp.Or(addr, z.Addr) }
	}

	for name, c := range map[string]struct {
		target      func(*stave.ZooKeeperConfig)
		credentials Credentials
		want        string
	}{
		"plaintext to TLS": {onlyTLS, Credentials{}, "does not accept a client without TLS"},
		"TLS to plaintext": {func(*stave.ZooKeeperConfig) {}, Credentials{TLS: client}, "does not accept a client with TLS"},
		"unknown user":     {func(*stave.ZooKeeperConfig) {}, Credentials{SASL: ann}, "JAAS file with users"},
		"anonymous source": {requireAuth, Credentials{SASL: ann}, "ZooKeeper accepts clients without a login"},
		"wrong address":    {advertise(testkit.Addrs(t, 1)[0]), Credentials{}, "refused"},
		"another server":   {advertise(fakeServer(t, sending(slices.Concat(session, response(0, nil))))), Credentials{}, "not Stave"},
		"chroot":           {advertise(""), Credentials{}, "would drop the chroot"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			from, to := newNodes(t, acceptAnonymous, c.target)
			from.create("/app")
			o := options("/app")
			o.Credentials = c.credentials
			addr := from.addr
			if c.credentials.TLS != nil {
				addr = from.tlsAddr
			}
			source := testkit.Must(tryDial(t, testkit.Patience, c.credentials, addr))(t)

			_, err := Copy(t.Context(), source, to.stave, o)
			wantError(t, err, catalog.ErrInvalidArgument, c.want)

			o.AllowUnreachable = true
			o.AllowAdvertised = true
			testkit.Must(Copy(t.Context(), source, to.stave, o))(t)
		})
	}

	t.Run("one node of three", func(t *testing.T) {
		inCluster(t, func(t *testing.T, c *stavetest.Cluster, to *Stave) {
			to.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
				return c.Dial(ctx, strings.Replace(addr, "n2:2181", "n2:1", 1))
			}
			c.Stop("n3")
			_, err := check(t.Context(), to, newInventory(), CheckOptions{})
			wantError(t, err, catalog.ErrInvalidArgument, "(2 problems): node n2 does not accept")
			wantError(t, err, catalog.ErrInvalidArgument, "node n3 has not responded")
		})
	})
}

// fakeServer serves each connection with f, and then waits until the client closes it.
func fakeServer(t *testing.T, f func(net.Conn)) string {
	l := testkit.Must(net.Listen("tcp", "127.0.0.1:0"))(t)
	var group sync.WaitGroup
	t.Cleanup(func() {
		l.Close()
		group.Wait()
	})

	group.Go(func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			group.Go(func() {
				defer c.Close()
				_ = c.SetDeadline(time.Now().Add(time.Minute))
				f(c)
				_, _ = io.Copy(io.Discard, c)
			})
		}
	})
	return l.Addr().String()
}

func sending(data []byte) func(net.Conn) { return func(c net.Conn) { _, _ = c.Write(data) } }

// withSession is a connect response with a timeout of 30 s and the session ID 1.
var session = jute.AppendBuffer(nil, jute.AppendBuffer([]byte{6: 0x75, 0x30, 15: 1}, make([]byte, 16)))

// response returns a response with the xid 1.
func response(code int32, body []byte) []byte {
	return jute.AppendBuffer(nil, append(binary.BigEndian.AppendUint32([]byte{3: 1, 11: 0}, uint32(code)), body...))
}

// The alert of a port that requires a certificate was taken for an outage, and retried until the deadline. Each check
// of such a source therefore waited for two probes to time out.
func TestDial_MissingCertificateIsRejection(t *testing.T) {
	t.Parallel()
	configure, client := secured(t)
	n := newNode(t, configure)

	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		anonymous := Credentials{TLS: client}.withoutIdentity()
		anonymous.TLS.MaxVersion = version
		_, err := tryDial(t, testkit.Patience, anonymous, n.tlsAddr)
		wantError(t, err, catalog.ErrAuthorization, "check the client certificate")
	}
}

func TestDial_SkipsUnusableAddresses(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	configure, _ := secured(t)
	good, withoutUsers := newNodes(t, configure)
	challenge := response(0, jute.AppendBuffer(nil, sasl.NewChallenge().Token()))
	forged := response(0, jute.AppendBuffer(nil, []byte("rspauth=0")))
	var group sync.WaitGroup
	defer group.Wait()

	for name, c := range map[string]struct{ addr, reason string }{
		"unresolvable":           {"a..b:2181", "no such host"},
		"malformed":              {"a:b:c", "too many colons"},
		"refused":                {testkit.Addrs(t, 1)[0], "refused"},
		"silent":                 {fakeServer(t, sending(nil)), "timeout"},
		"not serving":            {fakeServer(t, func(c net.Conn) { c.Close() }), ""},
		"HTTP":                   {fakeServer(t, sending([]byte("HTTP/1.1 400 Bad Request\r\n"))), "ZooKeeper protocol"},
		"partial response":       {fakeServer(t, sending(session[:10])), "timeout"},
		"silent after a session": {fakeServer(t, sending(session)), "timeout"},
		"TLS port":               {good.tlsAddr, "whether the port uses TLS"},
		"no SASL users":          {withoutUsers.addr, "JAAS file with users"},
		"impostor":               {fakeServer(t, sending(slices.Concat(session, challenge, forged))), "did not prove"},
	} {
		group.Go(func() {
			if k, err := tryDial(t, time.Minute, Credentials{SASL: ann}, c.addr, good.addr); err != nil {
				t.Errorf("%s: %v", name, err)
			} else if k.conn.Server() != good.addr {
				t.Errorf("%s: connected to %s, want %s", name, k.conn.Server(), good.addr)
			}
			_, err := tryDial(t, 2*time.Second, Credentials{SASL: ann}, c.addr)
			if got := fmt.Sprint(err); !strings.Contains(got, c.addr) || !strings.Contains(got, c.reason) {
				t.Errorf("%s: error = %v, want the address and %q", name, err, c.reason)
			}
		})
	}

	d := &dialer{Credentials: Credentials{SASL: ann}, lookup: func(context.Context, string) ([]string, error) {
		return []string{"::1", "127.0.0.1"}, nil
	}}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	testkit.Must(d.connect(ctx, []string{strings.Replace(good.addr, "127.0.0.1", "two-addresses", 1)}))(t).Close()
}

// ZooKeeper before 3.7 closes the connection after whoAmI.
func TestDial_WithoutWhoAmI(t *testing.T) {
	t.Parallel()
	var connections atomic.Int32
	addr := fakeServer(t, func(c net.Conn) {
		sending(session)(c)
		if connections.Add(1) == 1 {
			sending(response(codeUnimplemented, nil))(c)
			return
		}
		const connectAndCloseBytes = 48 + 12
		_, _ = io.CopyN(io.Discard, c, connectAndCloseBytes)
		c.Close()
	})

	testkit.Must(tryDial(t, 20*time.Second, Credentials{}, addr))(t)
}
