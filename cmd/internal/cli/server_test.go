package cli

import (
	"encoding/json"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// oneNode returns the command line for a single-node cluster in dir. The id argument may differ
// from the node ID in the initial cluster.
func oneNode(t *testing.T, id, dir string) []string {
	t.Helper()
	addrs := testkit.Addrs(t, 3)
	return []string{
		"server", "--id", id, "--data-dir", dir, "--raft-addr", addrs[2], "--api-addr", addrs[0], "--http-addr", addrs[1],
		"--initial-cluster", id + "=" + addrs[2], "--log-level", "error",
	}
}

// flagOf returns the value of a flag in a command line.
func flagOf(args []string, name string) string {
	for i, a := range args {
		if a == name {
			return args[i+1]
		}
	}
	return ""
}

// serve runs a server until the test calls the returned stop function. That function checks that
// the server exits without an error.
func serve(t *testing.T, args []string) (r runner, stop func()) {
	t.Helper()
	b := runner{}.background(t, args...)
	r = runner{endpoints: []string{flagOf(args, "--api-addr")}}
	testkit.AwaitState(t, "the server", func() (bool, string) {
		o := r.run(t.Context(), "database", "list")
		return o.code == command.ExitOK, o.errs + b.errs.String()
	})
	return r, func() {
		if code := b.end(t); code != command.ExitOK {
			t.Errorf("the interrupted server exited with code %d, want 0: %s", code, b.errs.String())
		}
	}
}

// A server keeps its data across a restart. Its data directory cannot be used by a second process
// or by a node with a different ID.
func TestServer_Directory(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "not", "there", "yet")
	args := oneNode(t, "n1", dir)
	r, stop := serve(t, args)
	r.must(t, "database", "create", "shop")
	runner{}.fails(
		t,
		command.ExitFailure,
		[]string{"LOCAL", dir, "stop it, or change --data-dir"},
		oneNode(t, "n1", dir)...)
	stop()

	runner{}.fails(t, command.ExitFailure, []string{dir + " belongs to node n1, not to n2"}, oneNode(t, "n2", dir)...)

	r, stop = serve(t, args)
	if got := r.must(t, "database", "list"); !strings.Contains(got, "shop") {
		t.Errorf("database shop is missing after a restart: %s", got)
	}

	stop()

	if err := os.WriteFile(filepath.Join(dir, "identity.json"), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	runner{}.fails(t, command.ExitFailure, []string{"identity.json", "corrupt"}, args...)
}

// If a port is in use, the error identifies the flag that sets it.
func TestServer_PortInUse(t *testing.T) {
	for _, flag := range []string{"--raft-addr", "--api-addr", "--http-addr"} {
		t.Run(flag, func(t *testing.T) {
			args := oneNode(t, "n1", t.TempDir())
			l, err := net.Listen("tcp", flagOf(args, flag))
			if err != nil {
				t.Fatal(err)
			}
			defer l.Close()
			runner{}.fails(t, command.ExitFailure, []string{"LOCAL", "port " + flagOf(args, flag) + " is in use", flag}, args...)
		})
	}
}

// A data directory that cannot be created or written is rejected with a one-line error that
// includes its path.
func TestServer_BadDirectory(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}

	for _, c := range []struct{ name, dir, want string }{
		{"a file", file, "cannot be created; change --data-dir"},
		{"below a file", filepath.Join(file, "data"), "cannot be created"},
		{"below a device", "/dev/null/stave", "cannot be created"},
	} {
		t.Run(c.name, func(t *testing.T) {
			runner{}.fails(t, command.ExitFailure, []string{"LOCAL", c.dir, c.want}, oneNode(t, "n1", c.dir)...)
		})
	}
}

// If a node logs in JSON format, its final error is also a JSON line.
func TestServer_FatalErrorAsJSON(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "identity.json"), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{oneNode(t, "n1", dir), {"server", "--id", "n1"}} {
		o := runner{}.run(t.Context(), append(args, "--log-format", "json")...)
		var line struct{ Level, Msg, Code string }
		if err := json.Unmarshal([]byte(o.errs), &line); err != nil || line.Level != "ERROR" || line.Msg == "" ||
			line.Code == "" || o.code == command.ExitOK {
			t.Errorf("server exited with code %d; want one line of JSON on stderr (parse error: %v): %s", o.code, err, o.errs)
		}
	}
}

// The server reports all invalid flags and exits with 2.
func TestServer_Usage(t *testing.T) {
	good := []string{
		"server", "--id", "n1", "--data-dir", t.TempDir(), "--raft-addr", "127.0.0.1:1", "--api-addr", "127.0.0.1:2",
		"--http-addr", "127.0.0.1:3",
		"--initial-cluster", "n1=127.0.0.1:1",
	}
	with := func(more ...string) []string { return append(append([]string{}, good...), more...) }
	for _, c := range []struct {
		name string
		args []string
		want []string
	}{
		{"nothing", []string{"server"}, []string{"--data-dir is required"}},
		{"only a cluster", []string{"server", "--initial-cluster", "n1=127.0.0.1:1"}, []string{
			"--id is required", "--data-dir is required", "--raft-addr", "--api-addr", "--http-addr",
		}},
		{"id", with("--id", "a b"), []string{`--id "a b" is invalid`}},
		{"cluster", with("--initial-cluster", "nonsense"), []string{`"nonsense": expected ID=HOST:PORT`}},
		{"duplicate member", with("--initial-cluster", "n2=h:1,n2=h:2"), []string{"more than once"}},
		{"own address", with("--advertise-raft", "10.0.0.1:9"), []string{"address of n1 is 127.0.0.1:1"}},
		{"wildcard", with("--api-addr", "0.0.0.0:2"), []string{"--advertise-api", "wildcard"}},
		{"level", with("--log-level", "loud"), []string{`--log-level "loud"`}},
		{"format", with("--log-format", "xml"), []string{`--log-format "xml"`}},
		{"time", with("--heartbeat-timeout", "1ns"), []string{"--heartbeat-timeout 1ns"}},
		{"argument", with("extra"), []string{"takes no arguments, got 1"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			runner{}.fails(t, command.ExitUsage, c.want, c.args...)
		})
	}
}
