package node

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testcluster"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testzk"
)

// refreshTime is more than a node takes to notice a change of its certificate files.
const refreshTime = 6 * time.Second

// rotation is a cluster in the middle of a CA replacement. Everyone trusts both CAs. The node n3 still has a
// certificate from the old one.
type rotation struct {
	*testcluster.Cluster
	t            *testing.T
	oldCA, newCA certs.Issue
}

func startRotation(t *testing.T, size int) *rotation {
	r := &rotation{
		t:     t,
		oldCA: certs.Issue{Dir: t.TempDir(), ValidFor: 1000 * time.Hour},
		newCA: certs.Issue{Dir: t.TempDir(), ValidFor: 1000 * time.Hour},
	}
	testkit.NoError(t, r.oldCA.CA())
	testkit.NoError(t, r.newCA.CA())

	r.Cluster = testcluster.Start(t, testcluster.Options{Size: size}, func(cfg *stave.Config) {
		issuer := r.newCA
		if cfg.ID == "n3" {
			issuer = r.oldCA
		}
		cfg.TLS = r.open(testkit.Must(issuer.Node(cfg.ID, []string{cfg.ID}))(t))
		cfg.InitialOperators = []string{"ann", "eve"}
		cfg.HTTPAddr = cfg.ID + ":7501"
		cfg.ZooKeeper.Addr = cfg.ID + ":2181"
	})
	return r
}

func (r *rotation) open(dir string) *certs.Credentials {
	files := certs.InDir(dir)
	r.trust(files, r.oldCA, r.newCA)
	return testkit.Must(certs.Open(files))(r.t)
}

func (r *rotation) trust(files certs.Files, authorities ...certs.Issue) {
	var bundle []byte
	for _, ca := range authorities {
		bundle = append(bundle, testkit.Must(os.ReadFile(filepath.Join(ca.Dir, certs.CAFile)))(r.t)...)
	}
	testkit.NoError(r.t, os.WriteFile(files.CA, bundle, 0o600))
}

func (r *rotation) removeOldCA(nodes ...string) {
	for _, id := range nodes {
		r.trust(r.Configs[id].TLS.Files(), r.newCA)
	}
}

// mount serves the handler of n1 as an embedding application would.
func (r *rotation) mount() {
	listener := testkit.Must(r.Network.Host("n1").Listen("n1:443"))(r.t)
	host := &http.Server{Handler: r.Server("n1").Handler()}
	go func() { _ = host.Serve(tls.NewListener(listener, r.Configs["n1"].TLS.Server(tls.RequestClientCert))) }()
	r.t.Cleanup(func() { _ = host.Close() })
}

// connect opens a long-lived connection to each port of n1. A port's channel is closed when its connection is.
func (r *rotation) connect(issuer certs.Issue, name string) map[string]<-chan struct{} {
	config := r.open(testkit.Must(issuer.Client(name))(r.t)).Client()
	config.ServerName = "n1"
	return map[string]<-chan struct{}{
		"gRPC":      r.watchGRPC(config),
		"HTTP":      r.watchHTTP(config, "n1:7501"),
		"mounted":   r.watchHTTP(config, "n1:443"),
		"ZooKeeper": r.openSession(config),
	}
}

func (r *rotation) watchGRPC(config *tls.Config) <-chan struct{} {
	conn := testkit.Must(grpc.NewClient("passthrough:///n1:7401",
		grpc.WithContextDialer(r.Dial), grpc.WithTransportCredentials(credentials.NewTLS(config))))(r.t)
	r.t.Cleanup(func() { _ = conn.Close() })

	stream := testkit.Must(healthpb.NewHealthClient(conn).Watch(r.t.Context(), &healthpb.HealthCheckRequest{}))(r.t)
	testkit.Must(stream.Recv())(r.t)
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		_, _ = stream.Recv() // the status does not change
	}()
	return closed
}

func (r *rotation) watchHTTP(config *tls.Config, addr string) <-chan struct{} {
	transport := &http.Transport{
		TLSClientConfig: config, DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, addr string) (net.Conn, error) { return r.Dial(ctx, addr) },
	}
	url := "https://" + addr + "/v1/watch"
	request := testkit.Must(http.NewRequestWithContext(r.t.Context(), http.MethodGet, url, nil))(r.t)
	response := testkit.Must(transport.RoundTrip(request))(r.t)

	closed := make(chan struct{})
	go func() {
		defer close(closed)
		defer response.Body.Close()
		_, _ = io.Copy(io.Discard, response.Body)
	}()
	return closed
}

func (r *rotation) openSession(config *tls.Config) <-chan struct{} {
	conn := testkit.Must(r.Dial(r.t.Context(), "n1:2181"))(r.t)
	session := testkit.Must(testzk.Connect(tls.Client(conn, config), testzk.Session{Timeout: 30 * time.Second}))(r.t)
	r.t.Cleanup(session.Close)
	return session.Lost()
}

func wantClosed(t *testing.T, ports map[string]<-chan struct{}, want bool) {
	t.Helper()
	for port, done := range ports {
		closed := false
		select {
		case <-done:
			closed = true
		default:
		}
		if closed != want {
			t.Errorf("%s: closed = %t, want %t", port, closed, want)
		}
	}
}

// renew gives a node a new certificate and key, and leaves its ca.crt unchanged.
func (r *rotation) renew(id string, issuer certs.Issue) {
	r.t.Helper()
	dir := r.t.TempDir()
	testkit.NoError(r.t, os.CopyFS(dir, os.DirFS(issuer.Dir)))
	issuer.Dir = dir
	issuer.Overwrite = true

	from := certs.InDir(testkit.Must(issuer.Node(id, []string{id}))(r.t))
	to := r.Configs[id].TLS.Files()
	testkit.NoError(r.t, os.Rename(from.Cert, to.Cert))
	testkit.NoError(r.t, os.Rename(from.Key, to.Key))
}

// wantCutOff checks that a write through n1 does not reach a node.
func (r *rotation) wantCutOff(id string) {
	r.t.Helper()
	revision := testkit.Must(r.Server("n1").Client().Put(r.t.Context(), "secret", nil))(r.t)
	time.Sleep(time.Second)
	if got := r.Server(id).Node().State().Revision(); got >= revision {
		r.t.Errorf("%s is at revision %d, want less than %d", id, got, revision)
	}
}

func TestCertificates_ConnectionDoesNotOutliveTrust(t *testing.T) {
	const validity = time.Minute
	for name, distrust := range map[string]func(*rotation){
		"expired":    func(*rotation) { time.Sleep(validity) },
		"CA removed": func(r *rotation) { r.removeOldCA("n1") },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := startRotation(t, 1)
				r.mount()
				trusted := r.connect(r.newCA, "ann")
				stolen := r.connect(certs.Issue{Dir: r.oldCA.Dir, ValidFor: validity}, "eve")
				time.Sleep(refreshTime)
				wantClosed(t, stolen, false)

				distrust(r)
				time.Sleep(refreshTime)
				wantClosed(t, stolen, true)
				wantClosed(t, trusted, false)
			})
		})
	}
}

func TestCertificates_NodeOfRemovedCAReceivesNoEntries(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		r := startRotation(t, 3)
		r.removeOldCA("n1", "n2")
		time.Sleep(2 * refreshTime) // n3 may have been the leader

		r.wantCutOff("n3")
	})
}

func TestCertificates_ClientLeavesNodeOfRemovedCA(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		r := startRotation(t, 3)
		files := r.open(testkit.Must(r.newCA.Client("ann"))(t)).Files()
		dialOnlyN3 := func(ctx context.Context, addr string) (net.Conn, error) {
			if addr != "n3:7401" {
				return nil, net.ErrClosed
			}
			return r.Dial(ctx, addr)
		}
		c := r.Client(client.WithCertFiles(files), client.WithDialer(dialOnlyN3))
		testkit.Must(c.Put(t.Context(), "before", nil))(t)

		r.trust(files, r.newCA)
		time.Sleep(31 * time.Second)
		if _, err := c.Put(t.Context(), "secret", nil); err == nil {
			t.Error("the client still writes through n3, although it no longer trusts n3's CA")
		}
	})
}

// An operator copies whole certificate directories, and thereby replaces ca.crt before the other nodes are ready.
func TestCertificates_SwitchInOneStepKeepsQuorumAndIsReported(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		r := startRotation(t, 3)
		nextCA := certs.Issue{Dir: t.TempDir(), ValidFor: 1000 * time.Hour}
		testkit.NoError(t, nextCA.CA())

		for _, id := range r.IDs() {
			r.renew(id, nextCA)
			r.trust(r.Configs[id].TLS.Files(), nextCA)
			time.Sleep(2 * refreshTime)

			testkit.Must(r.Server(id).Client().Put(t.Context(), "key", nil))(t)
			wantIssue(t, r.Server(id), "CERTIFICATE", true)
		}

		for _, id := range r.IDs() {
			r.Restart(id)
			r.WaitReady()
			wantIssue(t, r.Server(id), "CERTIFICATE", false)
		}
	})
}

func TestCertificates_RenewalAfterExpiryIsNotACASwitch(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		r := startRotation(t, 3)
		for _, id := range []string{"n1", "n2"} {
			r.renew(id, certs.Issue{Dir: r.newCA.Dir, ValidFor: 20 * time.Second})
		}
		time.Sleep(31 * time.Second)

		r.renew("n1", r.newCA)
		r.renew("n2", r.newCA)
		r.removeOldCA("n1", "n2")
		time.Sleep(3 * refreshTime)
		r.wantCutOff("n3")
	})
}

func TestCertificates_TruncatedBundleKeepsConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startRotation(t, 1)
		r.mount()
		ports := r.connect(r.oldCA, "ann")
		files := r.Configs["n1"].TLS.Files()
		r.trust(files, r.newCA, r.oldCA) // the order of the guide
		testkit.NoError(t, os.Truncate(files.CA, testkit.Must(os.Stat(files.CA))(t).Size()-100))
		time.Sleep(refreshTime)
		wantClosed(t, ports, false)
		if r.Configs["n1"].TLS.Problem() == "" {
			t.Error("no problem is reported")
		}
	})
}

func TestCertificates_ClientOutlastsExpiredNodeCertificate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startRotation(t, 1)
		r.renew("n1", certs.Issue{Dir: r.newCA.Dir, ValidFor: time.Minute})
		time.Sleep(refreshTime)
		c := r.Client(client.WithCertFiles(r.open(testkit.Must(r.newCA.Client("ann"))(t)).Files()))
		for range 20 {
			testkit.Must(c.Put(t.Context(), "key", nil))(t)
			time.Sleep(5 * time.Second)
		}
	})
}
