package cli

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"io"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// readArchive returns the contents of each file in an archive, keyed by the path relative to the
// top-level directory.
func readArchive(t *testing.T, r io.Reader) map[string]string {
	t.Helper()
	zip, err := gzip.NewReader(r)
	if err != nil {
		t.Fatal(err)
	}

	out := map[string]string{}
	for files := tar.NewReader(zip); ; {
		h, err := files.Next()
		if errors.Is(err, io.EOF) {
			return out
		}
		if err != nil {
			t.Fatal(err)
		}

		text, err := io.ReadAll(files)
		if err != nil {
			t.Fatal(err)
		}

		_, name, _ := strings.Cut(h.Name, "/")
		out[name] = string(text)
	}
}

// debugFiles maps the name of each per-node file to a string that the file must contain.
var debugFiles = map[string]string{
	"status.json": `"node_id":"`, "activity.json": `"interval_ms":10000`, "metrics.txt": "stave_build_info{",
	"goroutines.txt": "goroutine profile: total ",
	"build.txt":      "github.com/stavedb/stave", "log.txt": `msg="node started"`,
}

// An archive contains the files of every reachable node, even if only one endpoint is given. For
// each unreachable node, it records why the node could not be reached.
func TestDebug_Collect(t *testing.T) {
	testkit.FullOnly(t)
	t.Parallel()
	r, d := newDev(t, 3)
	testkit.AwaitState(t, "the addresses of all members", func() (bool, string) {
		o := r.run(t.Context(), "cluster", "status")
		return strings.Count(o.out, "127.0.0.1:") == 9, o.out + o.errs
	})

	if err := d.Nodes[2].Close(); err != nil {
		t.Fatal(err)
	}

	d.Nodes[2] = nil
	file := filepath.Join(t.TempDir(), "debug.tar.gz")
	one := runner{endpoints: d.Endpoints[:1], defaultTimeouts: true} // the connection to n3 must time out
	one.must(t, "debug", "collect", file)
	f, err := os.Open(file)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	files := readArchive(t, f)
	var index debugIndex
	if err := json.Unmarshal([]byte(files["index.json"]), &index); err != nil {
		t.Fatal(err)
	}

	got := map[string]int{}
	for _, n := range index.Nodes {
		got[n.Node+" "+n.Address] = len(n.Files)
		lacks := len(n.Missing) > 0
		wrongReason := lacks && !strings.Contains(n.Missing[0], "connection refused")
		if lacks != (n.Node == "n3") || wrongReason {
			t.Errorf("node %s: missing files = %q; want missing files only for n3, with a connection refused error", n.Node,
				n.Missing)
		}

		for _, name := range n.Files {
			text := files[path.Join(n.Node, name)]
			wrongNode := name == "status.json" && !strings.Contains(text, `"node_id":"`+n.Node+`"`)
			if !strings.Contains(text, debugFiles[name]) || wrongNode {
				t.Errorf("file %s of node %s lacks the expected content: %.300q", name, n.Node, text)
			}
			if name == "log.txt" && strings.Contains(text, " node=n") &&
				strings.Count(text, " node="+n.Node) != strings.Count(text, " node=n") {
				t.Errorf("the log of %s contains lines from other nodes:\n%s", n.Node, text)
			}
		}
	}

	want := map[string]int{
		"n1 " + d.Endpoints[0]: len(debugFiles), "n2 " + d.Endpoints[1]: len(debugFiles), "n3 " + d.Endpoints[2]: 0,
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("files by node (-want +got):\n%s", diff)
	}

	// Each node appears once in the archive, even if it is also listed as an endpoint.
	r.defaultTimeouts = true
	r.endpoints = append(r.endpoints, strings.Replace(d.Endpoints[1], "127.0.0.1", "localhost", 1))
	again := readArchive(t, strings.NewReader(r.must(t, "debug", "collect", "-")))
	if n := strings.Count(again["index.json"], `"address"`); n != 3 || len(again) != len(files) {
		t.Errorf("collecting from all endpoints returned %d nodes and %d files, "+
			"but collecting from one endpoint returned %d files", n, len(again), len(files))
	}

	offline := runner{endpoints: []string{"127.0.0.1:1"}, defaultTimeouts: true}
	offline.failsInTime(t, command.ExitUnavailable, []string{"connection refused"}, "debug", "collect", file)
}

// Only operators can collect diagnostics, and the archive contains no user data or secrets.
func TestDebug_Secrets(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	dir := t.TempDir()
	for _, args := range []string{"ca", "node n1", "client alice", "client bob"} {
		runner{}.must(t, append([]string{"cert"}, append(strings.Fields(args), "--dir", dir)...)...)
	}

	args := append(oneNode(t, "n1", filepath.Join(dir, "data")), "--certs-dir", filepath.Join(dir, "n1"),
		"--initial-operator", "alice", "--log-level", "debug")
	b := runner{}.background(t, args...)
	r := runner{endpoints: []string{flagOf(args, "--api-addr")}}
	alice := r.withCerts(filepath.Join(dir, "alice"))
	bob := r.withCerts(filepath.Join(dir, "bob"))
	testkit.AwaitState(t, "the server", func() (bool, string) {
		o := alice.run(t.Context(), "database", "list")
		return o.code == command.ExitOK, o.errs + b.errs.String()
	})

	alice.must(t, "access", "grant", "alice", "operator")
	alice.must(t, "access", "grant", "bob", "admin", "*")
	alice.must(t, "access", "grant", "robot", "reader", "shop")
	token := strings.TrimSpace(alice.must(t, "access", "token", "robot"))
	alice.must(t, "kv", "put", "canary-key", "canary-value")
	alice.must(t, "database", "create", "shop")
	alice.must(t, "table", "create", "shop.t", "--column", "id INT -- canary-comment", "--column", "day STRING",
		"--partition-key", "day", "--property", "owner=canary-owner")
	alice.must(t, "partition", "create", "shop.t", "day=canary-day")
	alice.fails(t, command.ExitFailure, []string{"canary-day"}, "partition", "create", "shop.t", "day=canary-day")

	bob.fails(t, command.ExitFailure, []string{"AUTHORIZATION_EXCEPTION", "operator"}, "debug", "collect",
		filepath.Join(dir, "none"))
	if _, err := os.Stat(filepath.Join(dir, "none")); err == nil {
		t.Error("an archive was written for bob, who is not an operator")
	}

	files := readArchive(t, strings.NewReader(alice.must(t, "debug", "collect", "-")))
	if len(files) != len(debugFiles)+1 {
		t.Errorf("the archive has %d files, want one node's files and the index", len(files))
	}

	secrets := []string{"canary-", "PRIVATE KEY", token}
	for _, file := range []string{"ca.key", "n1/tls.key", "alice/tls.key"} {
		key, err := os.ReadFile(filepath.Join(dir, file))
		if err != nil {
			t.Fatal(err)
		}
		secrets = append(secrets, string(bytes.Split(key, []byte("\n"))[1]))
	}

	for name, text := range files {
		for _, s := range secrets {
			if strings.Contains(text, s) {
				t.Errorf("archive file %s contains the secret %.20q", name, s)
			}
		}
	}

	if code := b.end(t); code != command.ExitOK {
		t.Errorf("unexpected exit code %d; stderr: %s", code, b.errs.String())
	}
}
