package cli

import (
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/testing/protocmp"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// An operator grants and revokes permissions and tokens. A caller that lacks a permission gets an
// error that names the missing permission. A token works over gRPC and HTTP until it is revoked.
// The audit log records every denied call and every operator call.
func TestAccess(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	ca := filepath.Join(dir, "certs")
	log := filepath.Join(dir, "audit.log")
	runner{}.must(t, "cert", "ca", "--dir", ca)
	runner{}.must(t, "cert", "node", "n1", "--dir", ca)
	for _, name := range []string{"alice", "bob"} {
		runner{}.must(t, "cert", "client", name, "--dir", ca)
	}

	args := append(oneNode(t, "n1", filepath.Join(dir, "data")), "--certs-dir",
		filepath.Join(ca, "n1"), "--audit-log", log, "--initial-operator", "alice")
	b := runner{}.background(t, args...)
	r := runner{endpoints: []string{flagOf(args, "--api-addr")}}
	alice := r.withCerts(filepath.Join(ca, "alice"))
	bob := r.withCerts(filepath.Join(ca, "bob"))
	testkit.AwaitState(t, "the server", func() (bool, string) {
		// An earlier attempt may have been applied even though it timed out.
		o := alice.run(t.Context(), "database", "create", "shop", "--if-not-exists")
		return o.code == command.ExitOK, o.errs + b.errs.String()
	})

	bob.fails(t, command.ExitFailure, []string{"AUTHORIZATION_EXCEPTION"}, "access", "grant", "bob", "operator")
	alice.must(t, "access", "grant", "alice", "operator")
	bob.fails(t, command.ExitFailure, []string{"AUTHORIZATION_EXCEPTION: permission denied: bob has no permissions"},
		"database", "list")
	if o := alice.run(t.Context(), "access", "grant", "bob", "reader", "shpo"); o.code != command.ExitOK ||
		!strings.Contains(o.errs, "database shpo does not exist yet") {
		t.Errorf("grant on a nonexistent database exited with code %d and stderr %q, want success with a notice", o.code,
			o.errs)
	}

	alice.must(t, "access", "revoke", "bob", "reader", "shpo")
	alice.must(t, "access", "grant", "bob", "reader", "shop")
	bob.must(t, "database", "get", "shop")
	bob.fails(t, command.ExitFailure, []string{"'stave access grant bob admin shop'"}, "database", "drop", "shop")

	alice.must(t, "database", "create", "old")
	alice.must(t, "access", "grant", "bob", "writer", "old")
	alice.must(t, "database", "drop", "old")
	wantText(t, alice.run(t.Context(), "database", "create", "old").errs, "revoked", "stave access grant bob writer old")

	redirected := testkit.Must(os.Create(filepath.Join(dir, "redirected")))(t)
	defer redirected.Close()
	testkit.NoError(t, redirected.Chmod(0o644))
	alice.start(t.Context(), redirected, io.Discard, "access", "token", "bob", "--ttl", "1h", "-o", "json")
	if mode := testkit.Must(redirected.Stat())(t).Mode(); mode != 0o600 {
		t.Errorf("the file with the token has the mode %s, want access only for its owner", mode)
	}

	created := decode[issuedToken](t, string(testkit.Must(os.ReadFile(redirected.Name()))(t)))
	file := filepath.Join(dir, "token")
	if err := os.WriteFile(file, []byte(created.Token+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	r.must(t, "database", "get", "shop", "--token-file", file, "--tls-ca", filepath.Join(ca, certs.CAFile))
	program := runner{endpoints: r.endpoints, env: map[string]string{"STAVE_TOKEN": created.Token, "STAVE_CERTS_DIR": ca}}
	program.must(t, "database", "get", "shop")
	if out := program.must(t, "access", "list"); !strings.Contains(out, created.ID) || strings.Contains(out, "alice") {
		t.Errorf("access list as bob: want only bob and his token, got:\n%s", out)
	}

	runner{
		endpoints: r.endpoints,
		env:       map[string]string{"STAVE_TOKEN": created.Token},
	}.fails(
		t,
		command.ExitUsage,
		[]string{
			"only sent over TLS",
		},
		"database",
		"list",
	)

	runner{endpoints: r.endpoints, env: map[string]string{"STAVE_TOKEN": "x"}}.fails(t, command.ExitUsage, []string{
		"STAVE_TOKEN: malformed token",
	}, "database", "list")

	web := func(method, path, token string) int {
		t.Helper()
		c, err := certs.Open(certs.Files{CA: filepath.Join(ca, certs.CAFile)})
		if err != nil {
			t.Fatal(err)
		}

		tr := &http.Transport{TLSClientConfig: c.Client()}
		defer tr.CloseIdleConnections()

		req, err := http.NewRequestWithContext(t.Context(), method, "https://"+flagOf(args, "--http-addr")+path,
			strings.NewReader("{}"))
		if err != nil {
			t.Fatal(err)
		}

		req.Header.Set("Authorization", "Bearer "+token)
		res, err := (&http.Client{Transport: tr}).Do(req)
		if err != nil {
			t.Fatal(err)
		}

		_ = res.Body.Close()
		return res.StatusCode
	}

	if code := web("GET", "/v1/databases/shop", created.Token); code != http.StatusOK {
		t.Errorf("HTTP request with a token returned unexpected status %d", code)
	}
	if code := web("DELETE", "/v1/databases/shop", created.Token); code != http.StatusForbidden {
		t.Errorf("HTTP request without the required permission returned unexpected status %d", code)
	}

	alice.must(t, "access", "revoke", "bob", "--token", created.ID)
	if code := web("GET", "/v1/databases/shop", created.Token); code != http.StatusUnauthorized {
		t.Errorf("HTTP request with a revoked token returned unexpected status %d", code)
	}

	program.failsInTime(t, command.ExitFailure, []string{"AUTHENTICATE_EXCEPTION", "token is unknown, revoked or expired"},
		"database", "list", "--timeout", "1s")

	left := message[pb.ListPrincipalsResponse](t, alice.must(t, "access", "list", "-o", "json")).GetPrincipals()
	want := []*pb.Principal{
		{Name: "alice", Permissions: []*pb.Permission{{Role: pb.Role_ROLE_OPERATOR, Database: "*"}}},
		{Name: "bob", Permissions: []*pb.Permission{{Role: pb.Role_ROLE_READER, Database: "shop"}}},
	}
	if d := cmp.Diff(want, left, protocmp.Transform(), protocmp.IgnoreFields(&pb.Principal{}, "mod_revision")); d != "" {
		t.Errorf("principals (-want +got):\n%s", d)
	}

	if code := b.end(t); code != command.ExitOK {
		t.Errorf("unexpected exit code %d; stderr: %s", code, b.errs.String())
	}

	text, err := os.ReadFile(log)
	if err != nil {
		t.Fatal(err)
	}

	var got []string
	for line := range strings.Lines(string(text)) {
		var l struct{ Principal, Method, Subject, Permission, Database, Code string }
		if err := json.Unmarshal([]byte(line), &l); err != nil {
			t.Fatalf("%q: %v", line, err)
		}
		words := []string{
			l.Principal, l.Method[strings.LastIndexByte(l.Method, '/')+1:], l.Subject, l.Permission, l.Database, l.Code,
		}
		// clients may repeat a call
		if s := strings.Join(strings.Fields(strings.Join(words, " ")), " "); len(got) == 0 || got[len(got)-1] != s {
			got = append(got, s)
		}
	}

	if d := cmp.Diff([]string{
		"alice CreateDatabase shop OK",
		"bob RegisterClient AUTHORIZATION_EXCEPTION", "bob Grant bob operator AUTHORIZATION_EXCEPTION",
		"alice Grant alice operator OK",
		"bob ListDatabases AUTHORIZATION_EXCEPTION",
		"alice Grant bob reader shpo OK", "alice Revoke bob reader shpo OK",
		"alice Grant bob reader shop OK", "bob DropDatabase shop AUTHORIZATION_EXCEPTION",
		"alice CreateDatabase old OK", "alice Grant bob writer old OK", "alice DropDatabase old OK",
		"alice CreateDatabase old OK", "alice AddToken bob OK",
		"bob DropDatabase shop AUTHORIZATION_EXCEPTION", "alice Revoke bob OK", "bob shop AUTHENTICATE_EXCEPTION",
		"bob Status AUTHENTICATE_EXCEPTION",
	}, got); d != "" {
		t.Errorf("audit log (-want +got):\n%s", d)
	}
}

// withCerts returns a runner that uses the certificates in dir.
func (r runner) withCerts(dir string) runner {
	return runner{endpoints: r.endpoints, env: map[string]string{"STAVE_CERTS_DIR": dir}}
}

// The three cert subcommands create everything that a node and its clients need. A caller without a
// valid certificate gets an error that explains what is missing. The history records the principal
// of each write, and no header can override that principal.
func TestServer_Certificates(t *testing.T) {
	testkit.Slow(t)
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
			errs := c.r.run(t.Context(), "database", "list", "--timeout", "1s").errs
			if strings.Contains(errs, c.want) && strings.Contains(errs, "cluster create") {
				t.Errorf("the error has a hint for a node that is starting: %s", errs)
			}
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
		{"", "GET", "/stopz", "", 200},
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

func TestDatabase_ReportsPermissionsThatPrecedeIt(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	dir := t.TempDir()
	cert := filepath.Join(dir, "n1")
	runner{}.must(t, "cert", "ca", "--dir", dir)
	runner{}.must(t, "cert", "node", "n1", "--dir", dir)
	args := append(oneNode(t, "n1", t.TempDir()), "--certs-dir", cert, "--initial-operator", "alice")
	runner{}.background(t, args...)

	r := runner{endpoints: []string{flagOf(args, "--api-addr")}}.withCerts(cert)
	r.must(t, "database", "create", "shop", "--timeout", "1m")
	r.must(t, "access", "grant", "ann", "reader", "shop")
	r.must(t, "database", "drop", "shop")
	r.must(t, "access", "grant", "bob", "reader", "shop")
	r.must(t, "access", "grant", "carol", "reader", "other")
	o := r.run(t.Context(), "database", "create", "shop")
	if o.code != command.ExitOK || !strings.Contains(o.errs, "those of bob with") {
		t.Errorf("exit code %d, output %q; want a note that names only bob", o.code, o.errs)
	}
}

func TestCertCopy(t *testing.T) {
	t.Parallel()
	r := runner{}
	ca := t.TempDir()
	to := t.TempDir()
	from := ca + "/n1"
	r.fails(t, command.ExitFailure, []string{from}, "cert", "copy", from, to)
	r.must(t, "cert", "ca", "--dir", ca)
	r.must(t, "cert", "node", "n1", "--dir", ca, "--days", "1")
	r.must(t, "cert", "copy", from, to)
	if info, err := os.Stat(to + "/tls.key"); err != nil || info.Mode().Perm() != 0o600 {
		t.Fatalf("the key is %v, %v; want mode 0600", info, err)
	}

	if err := os.WriteFile(from+"/tls.key", []byte("corrupt"), 0o600); err != nil {
		t.Fatal(err)
	}

	b := r.background(t, "cert", "copy", from, to, "--follow")
	testkit.AwaitState(t, "a warning",
		func() (bool, string) { return strings.Contains(b.errs.String(), "tls.key"), b.errs.String() })
	if _, err := certs.Open(certs.InDir(to)); err != nil {
		t.Errorf("a corrupt key was copied: %v", err)
	}

	r.must(t, "cert", "node", "n1", "--dir", ca, "--overwrite")
	testkit.AwaitState(t, "the renewed certificate", func() (bool, string) {
		c, err := certs.Open(certs.InDir(to))
		return err == nil && time.Until(c.Expiry()) > 48*time.Hour, b.errs.String()
	})

	if code := b.end(t); code != command.ExitOK {
		t.Errorf("unexpected exit code %d; stderr: %s", code, b.errs.String())
	}
}

// A job without permissions gets one lock by following its error, and can do nothing else.
func TestAccess_OneLock(t *testing.T) {
	t.Parallel()
	testkit.Slow(t)
	dir := t.TempDir()
	ca := filepath.Join(dir, "certs")
	runner{}.must(t, "cert", "ca", "--dir", ca)
	runner{}.must(t, "cert", "node", "n1", "--dir", ca)
	runner{}.must(t, "cert", "client", "alice", "--dir", ca)
	runner{}.must(t, "cert", "client", "job", "--dir", ca)

	args := append(oneNode(t, "n1", filepath.Join(dir, "data")),
		"--certs-dir", filepath.Join(ca, "n1"), "--initial-operator", "alice")
	server := runner{}.background(t, args...)
	r := runner{endpoints: []string{flagOf(args, "--api-addr")}}
	alice := r.withCerts(filepath.Join(ca, "alice"))
	job := r.withCerts(filepath.Join(ca, "job"))
	testkit.AwaitState(t, "the server", func() (bool, string) {
		o := alice.run(t.Context(), "database", "create", "shop", "--if-not-exists")
		return o.code == command.ExitOK, o.errs + server.errs.String()
	})
	wantProposal := func(permission string, args ...string) {
		t.Helper()
		job.fails(t, command.ExitFailure, []string{"'stave access grant job " + permission + "'"}, args...)
	}

	wantProposal("writer --prefix lock/x/", "lock", "x", "--", "true")
	wantProposal("writer --prefix a", "kv", "put", "a", "1")
	job.fails(t, command.ExitFailure, []string{"(stave access grant job reader --prefix '')"}, "kv", "list")
	wantProposal("writer --prefix a", "kv", "put", "a", "1", "--ttl", "1m")
	alice.must(t, "access", "grant", "job", "writer", "--prefix", "lock/x/")
	job.must(t, "lock", "x", "--", "true")

	wantProposal("writer --prefix lock/xy/", "lock", "xy", "--", "true")
	job.fails(t, command.ExitFailure, []string{`start with "lock/x/"; limit the request`}, "kv", "list")
	wantProposal("admin shop", "table", "drop", "shop.t")
	job.fails(t, command.ExitFailure, []string{"job has no permissions on databases"}, "tablet", "list")

	alice.fails(t, command.ExitUsage, []string{"requires a role"}, "access", "revoke", "job", "--prefix", "lock/x/")
	alice.fails(t, command.ExitUsage, []string{"use reader or writer"}, "access", "grant", "job", "admin", "--prefix", "a")
	alice.fails(t, command.ExitUsage, []string{"remove the argument"},
		"access", "grant", "job", "reader", "shop", "--prefix", "a")
	if out := alice.must(t, "access", "list"); !strings.Contains(out, "writer --prefix lock/x/") {
		t.Errorf("the list lacks the prefix:\n%s", out)
	}

	alice.must(t, "access", "revoke", "job", "writer", "--prefix", "lock/x/")
	wantProposal("writer --prefix lock/x/", "lock", "x", "--", "true")

	for prefix, want := range map[string]string{"": "all keys", "a/*": "not a wildcard", "lock/x": "longer names"} {
		if o := alice.run(
			t.Context(),
			"access",
			"grant",
			"job",
			"reader",
			"--prefix",
			prefix,
		); !strings.Contains(
			o.errs,
			want,
		) {
			t.Errorf("the grant of prefix %q printed %q, want a notice with %q", prefix, o.errs, want)
		}
	}
}
