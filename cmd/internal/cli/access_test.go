package cli

import (
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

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

	created := decode[issuedToken](t, alice.must(t, "access", "token", "bob", "--ttl", "1h", "-o", "json"))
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
		var l map[string]string
		if err := json.Unmarshal([]byte(line), &l); err != nil {
			t.Fatalf("%q: %v", line, err)
		}
		words := []string{
			l["principal"], l["method"][strings.LastIndexByte(l["method"], '/')+1:], l["subject"], l["permission"],
			l["database"], l["code"],
		}
		// clients may repeat a call
		if s := strings.Join(strings.Fields(strings.Join(words, " ")), " "); len(got) == 0 || got[len(got)-1] != s {
			got = append(got, s)
		}
	}

	if d := cmp.Diff([]string{
		"bob RegisterClient AUTHORIZATION_EXCEPTION", "alice Grant alice operator OK",
		"bob ListDatabases AUTHORIZATION_EXCEPTION",
		"alice Grant bob reader shpo OK", "alice Revoke bob reader shpo OK",
		"alice Grant bob reader shop OK", "bob DropDatabase shop AUTHORIZATION_EXCEPTION", "alice AddToken bob OK",
		"bob DropDatabase shop AUTHORIZATION_EXCEPTION", "alice Revoke bob OK", "bob shop AUTHENTICATE_EXCEPTION",
		"bob Status AUTHENTICATE_EXCEPTION",
	}, got); d != "" {
		t.Errorf("audit log (-want +got):\n%s", d)
	}
}
