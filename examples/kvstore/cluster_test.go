package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stavedb/stave/admin"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/machine"
	"github.com/stavedb/stave/stavetest"
	"github.com/stavedb/stave/tablet"
	"github.com/stavedb/stave/tablet/replog"
)

const (
	testPort = 8000
	testTTL  = 2 * time.Second
)

// cluster runs this program on simulated hosts. Host n1 has tablet server 1, and so on.
type cluster struct {
	*stavetest.Cluster
	t        *testing.T
	certsDir string
	// lostGroup is set once the cluster must be replaced.
	lostGroup atomic.Pointer[string]
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func startCluster(t *testing.T) *cluster {
	c := &cluster{t: t, certsDir: t.TempDir()}
	issuer := certs.Issue{Dir: c.certsDir, ValidFor: 365 * 24 * time.Hour}
	if err := issuer.CA(); err != nil {
		t.Fatal(err)
	}
	must(issuer.Client("admin"))
	must(issuer.Client("app"))
	for _, id := range []string{"n1", "n2", "n3", "n4", "n5"} {
		must(issuer.Node(id, []string{id}))
	}

	c.Cluster = stavetest.NewEmbeddedCluster(t, 3, c.program)
	return c
}

// program is the main function of a host.
func (c *cluster) program(ctx context.Context, h *stavetest.Host) error {
	cfg := machine.Config{
		Node:   h.NodeConfig(),
		Tablet: tablet.Config{ID: catalog.ServerID(h.Index() + 1), Dir: filepath.Join(h.Dir(), "tablet"), TTL: testTTL},
		Addr:   fmt.Sprintf("%s:%d", h.Name(), testPort),
		Listen: h.Listen,
		Dial:   h.Dial,
	}
	cfg.Node.Logger = slog.New(slog.NewTextHandler(c.t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn}))
	cfg.Node.TLS = c.credentials(h.Name())
	cfg.Node.InitialOperators = []string{"admin"}
	if group := c.lostGroup.Load(); group != nil {
		cfg.Node.AwaitRestore = true
		cfg.Tablet.AdoptFrom = *group
	}
	return run(ctx, cfg, 5) // with so few records, a follower often has to copy the rows
}

// transport returns a transport with the certificate of a node.
func (c *cluster) transport(node string) *replog.Transport {
	isMember := func(string) bool { return true }
	return must(replog.NewTransport(replog.TransportConfig{TLS: c.credentials(node), IsMember: isMember, Dial: c.Dial}))
}

func (c *cluster) credentials(name string) *certs.Credentials {
	return must(certs.Open(certs.InDir(filepath.Join(c.certsDir, name))))
}

func (c *cluster) operator() *client.Client {
	return c.Client(client.WithCertsDir(filepath.Join(c.certsDir, "admin")), client.WithFollowRestore())
}

func (c *cluster) startRows(maxStall time.Duration) *stavetest.Rows {
	return c.StartRows(stavetest.RowOptions{
		Table: table, Client: c.operator(), Port: testPort, TLS: c.credentials("admin").Client(), MaxStall: maxStall,
	})
}

func (c *cluster) context() context.Context {
	ctx, cancel := context.WithTimeout(c.t.Context(), 3*time.Minute)
	c.t.Cleanup(cancel)
	return ctx
}

func (c *cluster) check(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *cluster) awaitHealthy() {
	c.t.Helper()
	deadline := time.Now().Add(20 * testTTL)
	a := admin.New(c.operator())
	for {
		health, err := a.Health(c.t.Context())
		if err == nil && len(health.Problems) == 0 {
			return
		}
		if time.Now().After(deadline) {
			c.t.Fatalf("the cluster is unhealthy: %+v, %v", health, err)
		}
		time.Sleep(500 * time.Millisecond)
	}
}

// call sends one request, and returns the status and the body of the response.
func (c *cluster) call(settings *tls.Config, method, host, path, body string) (int, string) {
	transport := &http.Transport{
		DialContext:     func(ctx context.Context, _, addr string) (net.Conn, error) { return c.Dial(ctx, addr) },
		TLSClientConfig: settings, DisableKeepAlives: true,
	}
	url := fmt.Sprintf("https://%s:%d%s", host, testPort, path)
	response, err := transport.RoundTrip(
		must(http.NewRequestWithContext(c.context(), method, url, strings.NewReader(body))),
	)
	if err != nil {
		return 0, err.Error()
	}
	defer response.Body.Close()
	return response.StatusCode, string(must(io.ReadAll(response.Body)))
}
