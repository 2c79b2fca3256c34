package replog_test

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/internal/base/tlscreds"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/tablet/replog"
)

const echo replog.JSONCall[string, string] = "echo"

// transports has a server that is node n1, and a caller that is node n2.
type transports struct {
	addr        string
	credentials *certs.Credentials // of the server
	caller      *replog.Transport
	isRemoved   atomic.Bool
}

func newIssuer(t *testing.T) certs.Issue {
	issuer := certs.Issue{Dir: t.TempDir(), ValidFor: time.Hour}
	testkit.NoError(t, issuer.CA())
	return issuer
}

func startTransports(t *testing.T) *transports {
	issuer := newIssuer(t)
	ts := &transports{}
	open := func(node string) (*replog.Transport, *certs.Credentials) {
		credentials := testkit.Must(certs.Open(certs.InDir(testkit.Must(issuer.Node(node, []string{"127.0.0.1"}))(t))))(t)
		isMember := func(id string) bool { return id == "n2" && !ts.isRemoved.Load() }
		transport := testkit.Must(replog.NewTransport(replog.TransportConfig{TLS: credentials, IsMember: isMember}))(t)
		t.Cleanup(transport.Close)
		return transport, credentials
	}

	var server *replog.Transport
	server, ts.credentials = open("n1")
	ts.caller, _ = open("n2")
	echo.Handle(server, func(_ context.Context, text string) (string, error) {
		if text == "" {
			return "", fmt.Errorf("%w: no text", catalog.ErrNotLeaderOrFollower)
		}
		return text, nil
	})

	web := httptest.NewUnstartedServer(server)
	web.Listener = tls.NewListener(web.Listener, ts.credentials.Server(tls.RequestClientCert))
	web.Start()
	t.Cleanup(web.Close)
	ts.addr = web.Listener.Addr().String()
	return ts
}

func TestTransport_KeepsErrorCodes(t *testing.T) {
	ts := startTransports(t)
	for _, c := range []struct {
		call       replog.JSONCall[string, string]
		addr, text string
		want       error
	}{
		{call: echo, addr: ts.addr, text: "hello"},
		{call: echo, addr: ts.addr, want: catalog.ErrNotLeaderOrFollower},
		{call: echo, addr: ts.addr, text: strings.Repeat("x", replog.DefaultMaxMessageBytes), want: catalog.ErrInvalidArgument},
		{call: "unknown", addr: ts.addr, want: catalog.ErrInvalidArgument},
		{call: echo, addr: "127.0.0.1:0", want: catalog.ErrLeaderNotAvailable},
	} {
		got, err := c.call.Do(t.Context(), ts.caller, c.addr, c.text)
		if !errors.Is(err, c.want) || (err == nil && got != c.text) {
			t.Errorf("%s of %d bytes at %s returned %.20q, %v; want %v", c.call, len(c.text), c.addr, got, err, c.want)
		}
	}
}

// The connection of the first call stays open.
func TestTransport_RejectsAFormerMember(t *testing.T) {
	for name, expel := range map[string]func(*transports){
		"removed": func(ts *transports) { ts.isRemoved.Store(true) },
		"revoked": func(ts *transports) {
			(*tlscreds.Credentials)(ts.credentials).SetRevocations(func(string) bool { return true })
		},
	} {
		ts := startTransports(t)
		testkit.Must(echo.Do(t.Context(), ts.caller, ts.addr, "before"))(t)
		expel(ts)
		if _, err := echo.Do(t.Context(), ts.caller, ts.addr, "after"); !errors.Is(err, catalog.ErrLeaderNotAvailable) {
			t.Errorf("%s: the call returned %v, want a denial", name, err)
		}
	}
}

func TestTransport_RejectsAnotherCA(t *testing.T) {
	ts := startTransports(t)
	files := certs.InDir(testkit.Must(newIssuer(t).Node("n2", []string{"127.0.0.1"}))(t))
	foreign := testkit.Must(tls.LoadX509KeyPair(files.Cert, files.Key))(t)

	settings := ts.credentials.Client()
	settings.ServerName = "127.0.0.1"
	settings.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &foreign, nil }
	conn := testkit.Must(tls.Dial("tcp", ts.addr, settings))(t)
	defer conn.Close()

	testkit.Must(fmt.Fprint(conn, "POST /peer/echo HTTP/1.0\r\nContent-Length: 3\r\n\r\n\"x\""))(t)
	var version, status string
	testkit.Must(fmt.Fscan(conn, &version, &status))(t)
	if status != "403" {
		t.Errorf("the status is %s, want 403", status)
	}
}
