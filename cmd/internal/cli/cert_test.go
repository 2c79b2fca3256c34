package cli

import (
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// withCerts returns a runner that uses the certificates in dir.
func (r runner) withCerts(dir string) runner {
	return runner{endpoints: r.endpoints, env: map[string]string{"STAVE_CERTS_DIR": dir}}
}

// The three cert subcommands create everything that a node and its clients need. A caller without a
// valid certificate gets an error that explains what is missing. The history records the principal
// of each write, and no header can override that principal.
func TestServer_Certificates(t *testing.T) {
	testkit.FullOnly(t)
	t.Parallel()
	dir := t.TempDir()
	ours := filepath.Join(dir, "ours")
	theirs := filepath.Join(dir, "theirs")
	for _, ca := range []string{ours, theirs} {
		runner{}.must(t, "cert", "ca", "--dir", ca)
		runner{}.must(t, "cert", "client", "alice", "--dir", ca)
	}

	runner{}.must(t, "cert", "node", "n1", "--dir", ours)
	runner{}.fails(t, command.ExitFailure, []string{"no such file", "'stave cert ca'"}, "cert", "client", "alice", "--dir",
		filepath.Join(dir, "none"))
	runner{}.fails(t, command.ExitFailure, []string{"tls.key", "replace it with --overwrite"}, "cert", "client",
		"alice", "--dir", ours)
	ended := certs.Issue{Dir: ours, ValidFor: -time.Minute}
	if _, err := ended.Client("bob"); err != nil {
		t.Fatal(err)
	}

	args := append(oneNode(t, "n1", filepath.Join(dir, "data")), "--certs-dir", filepath.Join(ours, "n1"),
		"--initial-operator", "alice")
	b := runner{}.background(t, args...)
	r := runner{endpoints: []string{flagOf(args, "--api-addr")}}
	alice := r.withCerts(filepath.Join(ours, "alice"))
	testkit.AwaitState(t, "the server", func() (bool, string) {
		o := alice.run(t.Context(), "database", "list")
		return o.code == command.ExitOK, o.errs + b.errs.String()
	})

	alice.must(t, "database", "create", "shop")
	r.withCerts(filepath.Join(ours, "n1")).must(t, "database", "create", "by-node")

	for _, c := range []struct {
		name string
		r    runner
		want string
	}{
		{"no certificate", r, "the node requires TLS, but this client has no certificate; set --certs-dir"},
		{
			"other CA", r.withCerts(filepath.Join(theirs, "alice")),
			"is not signed by a CA in " + filepath.Join(theirs, "alice", "ca.crt"),
		},
		{"ended", r.withCerts(filepath.Join(ours, "bob")), "expired on"},
		{
			"HTTP port", runner{endpoints: []string{flagOf(args, "--http-addr")}}.withCerts(filepath.Join(ours, "alice")),
			"is it the HTTP port",
		},
		{
			"raft port", runner{endpoints: []string{flagOf(args, "--raft-addr")}}.withCerts(filepath.Join(ours, "alice")),
			"is it the Raft port",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			c.r.failsInTime(t, command.ExitUnavailable, []string{c.want}, "database", "list", "--timeout", "1s")
		})
	}

	alice.fails(t, command.ExitUsage, []string{"USAGE: certificates: open", "no such file"}, "database",
		"list", "--certs-dir", dir)

	web := "https://" + flagOf(args, "--http-addr")
	get := func(cert, method, path, body string) (int, string) {
		conf := &tls.Config{InsecureSkipVerify: true} // skip verification, as a kubelet probe does
		if cert != "" {
			c, err := certs.Open(certs.InDir(filepath.Join(ours, cert)))
			if err != nil {
				t.Fatal(err)
			}
			conf = c.Client()
		}

		tr := &http.Transport{TLSClientConfig: conf}
		defer tr.CloseIdleConnections()

		req, err := http.NewRequestWithContext(t.Context(), method, web+path, strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}

		for _, h := range []string{"Stave-Caller-Bin", "Grpc-Metadata-Stave-Caller-Bin"} {
			req.Header.Set(h, "cm9vdA==") // "root" in base64
		}

		res, err := (&http.Client{Transport: tr}).Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close() // the body is fully read

		text, err := io.ReadAll(res.Body)
		if err != nil {
			t.Fatal(err)
		}
		return res.StatusCode, string(text)
	}

	for _, c := range []struct {
		cert, method, path, body string
		code                     int
	}{
		{"", "GET", "/livez", "", 200},
		{"", "GET", "/readyz", "", 200},
		{"", "GET", "/metrics", "", 401},
		{"", "GET", "/v1/databases", "", 401},
		{"", "POST", "/v1/databases", `{"name":"forged"}`, 401},
		{"alice", "GET", "/metrics", "", 200},
		{"alice", "POST", "/v1/databases", `{"name":"web"}`, 200},
	} {
		if code, text := get(c.cert, c.method, c.path, c.body); code != c.code {
			t.Errorf("%s %s with certificate %q returned %d %s, want status %d", c.method, c.path, c.cert, code, text, c.code)
		}
	}

	if _, text := get("alice", "GET", "/metrics", ""); !strings.Contains(text,
		"stave_tls_certificate_end_timestamp_seconds") {
		t.Error("the certificate expiry metric is missing")
	}

	last := message[pb.DatabaseResponse](t, alice.must(t, "database", "create", "last", "-o", "json")).GetResult()
	actors := map[string]string{}
	for line := range strings.Lines(alice.must(t, "watch", "--from", "1", "--until",
		fmt.Sprint(last.Revision), "-o", "json")) {
		for _, db := range []string{"shop", "by-node", "web", "last"} {
			if strings.Contains(line, `"name":"`+db+`"`) {
				_, rest, _ := strings.Cut(line, `"actor":"`)
				actors[db], _, _ = strings.Cut(rest, `"`)
			}
		}
	}

	if d := cmp.Diff(map[string]string{"shop": "alice", "by-node": "n1", "web": "alice", "last": "alice"},
		actors); d != "" {
		t.Errorf("the databases were created by unexpected principals: %s", d)
	}
	if code := b.end(t); code != command.ExitOK {
		t.Errorf("unexpected exit code %d; stderr: %s", code, b.errs.String())
	}
}

func TestDatabase_ReportsPermissionsThatOutliveIt(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	cert := filepath.Join(dir, "n1")
	runner{}.must(t, "cert", "ca", "--dir", dir)
	runner{}.must(t, "cert", "node", "n1", "--dir", dir)
	args := append(oneNode(t, "n1", t.TempDir()), "--certs-dir", cert, "--initial-operator", "alice")
	runner{}.background(t, args...)

	r := runner{endpoints: []string{flagOf(args, "--api-addr")}}.withCerts(cert)
	r.must(t, "database", "create", "shop", "--timeout", "1m")
	r.must(t, "access", "grant", "bob", "reader", "shop")
	r.must(t, "access", "grant", "carol", "reader", "other")
	for _, subcommand := range []string{"drop", "create"} {
		o := r.run(t.Context(), "database", subcommand, "shop")
		if o.code != command.ExitOK || !strings.Contains(o.errs, "those of bob with") {
			t.Errorf("%s: exit code %d, output %q; want a note that names only bob", subcommand, o.code, o.errs)
		}
	}
}
