package cli

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func (r runner) background(t *testing.T, args ...string) *backgroundCommand {
	return inBackground(t, func(ctx context.Context, out, errs io.Writer) int { return r.start(ctx, out, errs, args...) })
}

// A data directory persists across runs. It is rejected if the subdirectory of one node is missing.
// If the whole directory is missing, a new cluster starts with a new incarnation.
func TestDev_DataDir(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "data")
	args := []string{"--nodes", "3", "--data-dir", dir, "--base-port", "0"}
	current := func(r runner) command.Incarnation {
		return command.IncarnationOf(message[pb.StatusResponse](t, r.must(t, "cluster", "status", "-o", "json")))
	}

	b, r := devUp(t, args...)
	r.must(t, "kv", "put", "a", "kept")
	first := current(r)
	if code := b.end(t); code != command.ExitOK {
		t.Fatalf("dev exited with %d: %s", code, b.errs.String())
	}

	b, r = devUp(t, args...)
	if got := r.must(t, "kv", "get", "a", "--raw"); got != "kept" {
		t.Errorf("value after a restart = %q, want kept", got)
	}
	if again := current(r); again != first {
		t.Errorf("incarnation changed to %s after a restart, want %s", again, first)
	}

	checkAdvertised(t, r, 3)
	runner{}.fails(t, command.ExitFailure, []string{"another node is running in"}, append([]string{"dev"}, args...)...)
	taken := fmt.Sprint(netip.MustParseAddrPort(r.endpoints[0]).Port() - 1)
	runner{}.fails(t, command.ExitFailure, []string{"is in use", "--base-port"}, "dev", "--base-port", taken)
	b.end(t)
	runner{}.fails(t, command.ExitFailure, []string{"more than 2 nodes", dir}, "dev", "--nodes", "2", "--data-dir", dir)

	if err := os.RemoveAll(filepath.Join(dir, "n2")); err != nil {
		t.Fatal(err)
	}

	runner{}.fails(t, command.ExitFailure, []string{
		"n1, n3", "the data for n2 is missing", "restore " + filepath.Join(dir, "n2"), "delete " + dir,
	}, append([]string{"dev"}, args...)...)

	if _, err := os.Stat(filepath.Join(dir, "n2")); err == nil {
		t.Error("the rejected start created the directory of n2")
	}
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}

	b, r = devUp(t, args...)
	r.fails(t, command.ExitFailure, []string{"KEY_NOT_EXIST"}, "kv", "get", "a")
	if again := current(r); catalog.Incarnation(again).Number <= catalog.Incarnation(first).Number {
		t.Errorf("incarnation of a new directory = %s, want one higher than %s", again, first)
	}
	b.end(t)
}

// If --data-dir is not set, 'stave dev' leaves no files behind.
func TestDev_Temporary(t *testing.T) {
	testkit.Slow(t)
	tmp := t.TempDir()
	t.Setenv("TMPDIR", tmp)
	b, r := devUp(t, "--nodes", "1", "--base-port", "0")
	r.must(t, "database", "create", "shop")
	if code := b.end(t); code != command.ExitOK {
		t.Errorf("dev exited with %d: %s", code, b.errs.String())
	}
	if left, err := os.ReadDir(tmp); err != nil || len(left) > 0 {
		t.Errorf("temporary directory after dev exited: entries = %v, error = %v; want it empty", left, err)
	}
}

// Only --insecure opens the API to other addresses. The nodes still advertise the loopback address.
func TestDev_Insecure(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	if runtime.GOOS != "linux" {
		t.Skip("127.0.0.2 is a local address only on Linux")
	}

	for _, insecure := range []bool{false, true} {
		b, r := devUp(t, "--nodes", "1", "--base-port", "0", fmt.Sprint("--insecure=", insecure))
		checkAdvertised(t, r, 1)
		c, err := net.Dial("tcp", strings.Replace(r.endpoints[0], "127.0.0.1", "127.0.0.2", 1))
		if err == nil {
			c.Close()
		}
		if (err == nil) != insecure {
			t.Errorf("with --insecure=%t, connecting to another address returned %v", insecure, err)
		}
		b.end(t)
	}
}

// Every command that the demo suggests works, and no row is missing afterward. Package demo tests the failovers.
func TestDev_Demo(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	in, keyboard := io.Pipe()
	defer keyboard.Close()
	dir := filepath.Join(t.TempDir(), "data[1") // a malformed glob pattern
	args := []string{"dev", "--demo", "--nodes", "1", "--base-port", "0", "--data-dir", dir}
	dev := inBackground(t, func(ctx context.Context, out, errs io.Writer) int {
		inv := &command.Invocation{
			Stdin: in, Stdout: out, Stderr: errs, MinTimeout: testkit.Patience,
			LookupEnv: func(string) (string, bool) { return "", false },
		}
		return run(ctx, inv, args)
	})
	dev.awaitText(t, "ready: ")
	_, endpoint, _ := strings.Cut(strings.TrimSpace(dev.out.String()), "=")
	r := runner{endpoints: []string{endpoint}}

	awaitOutput := func(pattern string) {
		t.Helper()
		testkit.AwaitState(t, pattern, func() (bool, string) {
			return regexp.MustCompile("(?m)^" + pattern).MatchString(dev.errs.String()), dev.errs.String()
		})
	}
	enter := func(line, response string) {
		t.Helper()
		testkit.Must(fmt.Fprintln(keyboard, line))(t)
		awaitOutput(response)
	}

	awaitOutput(`console: http://127\.0\.0\.1:`)
	awaitOutput(`rows written [1-9]\d* \| stale routes rejected 0 `)
	r.awaitLines(t, "table get demo.clicks",
		"comment .* made up.*",
		"last automatic rescale demo.clicks was rescaled from 4 to 8 buckets .*",
		`history epoch 3: 8 buckets since revision \d+, \S+ \(automatic, for a target of 256 MiB\)`)
	r.awaitLines(t, "partition list demo.clicks", `dt=\S+ \d+ 2 0 .* 490 MiB`, `dt=\S+ \d+ 8 3 .*B`)
	r.must(t, "kv", "get", "demo/config/retention")
	sessions := r.must(t, "session", "list", "-o", "json")
	for _, want := range []string{"demo-compaction", `"held":true`, "/demo/workers/worker-"} {
		if !strings.Contains(sessions, want) {
			t.Errorf("the sessions do not include %s: %s", want, sessions)
		}
	}

	awaitOutput(`rows written \d{3,} `) // both tables have rows by now
	suggestions := regexp.MustCompile(`(?m)^try: stave (.*)$`).FindAllStringSubmatch(dev.errs.String(), -1)
	if len(suggestions) == 0 {
		t.Errorf("stave dev suggested no commands: %s", dev.errs.String())
	}
	for _, suggestion := range suggestions {
		r.must(t, words(t, suggestion[1])...)
	}
	awaitOutput(`demo.orders: found [1-9]\d* of \d+ rows; buckets 4 4 4 4 8;`)
	awaitOutput(`demo.orders: the stale writer assumed 4 buckets, and sent the row id=\d+ dt=2026-01-05 to bucket`)
	awaitOutput(`demo.customers: found [1-9]\d* of \d+ rows; buckets 12;`)

	enter("restart tablet", "no tablet server is stopped")
	enter("stop tablet 4", `unknown tablet server "4": must be between 0 and 3`)
	enter("isolate tablet 1", "unknown command .* can only stop or restart")
	enter("stop tablet 1", "tablet server 1 stopped")
	enter("stop tablet 1", "tablet server 1 is already stopped")
	enter("stop", "no majority")
	enter("restart tablet", "a tablet server cannot start without a majority")
	enter("restart", "tablet server 1 restarted")
	if code := dev.end(t); code != command.ExitOK {
		t.Fatalf("stave dev exited with %d: %s", code, dev.errs.String())
	}

	if regexp.MustCompile("rows missing [1-9]").MatchString(dev.errs.String()) {
		t.Errorf("rows are missing: %s", dev.errs.String())
	}
	runner{}.fails(t, command.ExitFailure, []string{dir, "keeps its rows in memory", "omit --data-dir"}, args...)
}

// The README's commands work on the cluster of its quick start, with and without --demo.
func TestReadme_Commands(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../../../README.md")
	if err != nil {
		t.Fatal(err)
	}

	commands := regexp.MustCompile(`(?m)^stave ([^#\n]*)`).FindAllStringSubmatch(
		strings.ReplaceAll(string(text), "\\\n", ""), -1)
	if len(commands) < 7 {
		t.Fatalf("found %d commands, want at least 7", len(commands))
	}

	for _, mode := range []string{"--demo=false", "--demo"} {
		t.Run(mode, func(t *testing.T) {
			dev, r := devUp(t, mode, "--base-port", "0")
			for _, c := range commands {
				if !strings.HasPrefix(c[1], "zookeeper migrate") { // test/interop runs it, with a ZooKeeper ensemble
					r.must(t, words(t, c[1])...)
				}
			}
			if code := dev.end(t); code != command.ExitOK {
				t.Errorf("stave dev exited with %d: %s", code, dev.errs.String())
			}
		})
	}
}

// The cluster keeps its data and serves writes after each terminal command that leaves a majority.
func TestDev_Controls(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	r, d := newDev(t, 3)
	execute := func(line, want string) {
		t.Helper()
		var said strings.Builder
		say := func(format string, args ...any) { fmt.Fprintf(&said, format+"\n", args...) }
		if err := d.Execute(t.Context(), line, say); err != nil {
			say("%v", err)
		}
		if !regexp.MustCompile(want).MatchString(said.String()) {
			t.Fatalf("%q printed %q, want %q", line, said.String(), want)
		}
	}

	status := func(want string) {
		t.Helper()
		testkit.AwaitState(t, want, func() (bool, string) {
			o := r.run(t.Context(), "cluster", "status")
			return regexp.MustCompile(want).MatchString(o.out), o.out + o.errs
		})
	}

	const healthy = `\Ahealthy: 3 of 3 voters working, tolerates 1 more failure\n\nNODE .*\n(n\d .*\n){3}\nwrites `
	for version, c := range []struct{ fail, repair string }{
		{"stop", "restart"}, {"isolate", "heal"}, {"isolate", "restart %s"},
	} {
		status(healthy)
		leader, err := d.AwaitLeader(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		execute(c.fail+" "+leader.ID(), `failover took \d+ ms`)
		status(`\Aunhealthy: 2 of 3 voters working, tolerates 0 more failures\nproblem +` + leader.ID() + ": UNREACHABLE")
		other := slices.IndexFunc(d.Endpoints, func(addr string) bool { return addr != leader.APIAddr() })
		majority := runner{endpoints: []string{d.Endpoints[other]}}
		majority.must(t, "kv", "put", "k", "v", "--expect-version", fmt.Sprint(version), "--timeout", "1m")
		execute(strings.ReplaceAll(c.repair, "%s", leader.ID()), "the leader")
	}

	status(healthy)
	execute("heal", "no node is isolated")
	execute("stop n4", `unknown node "n4"`)
	execute("kill", `unknown command "kill"`)
	execute("stop n1", "n1 stopped")
	execute("isolate n1", "n1 is stopped")
	execute("stop n2", "no majority: 1 of 3")
	execute("stop n3", "no majority: 0 of 3")
	execute("restart", "n3 restarted\n.* is the leader")
	if got := r.must(t, "kv", "get", "k", "--raw", "--timeout", "1m"); got != "v" {
		t.Errorf("value after all nodes restarted = %q, want v", got)
	}
}

// Commands are read from a terminal or a pipe, and the end of the input does not stop the cluster.
func TestDev_ReadsCommands(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	for _, terminal := range []bool{false, true} {
		in := strings.NewReader("stop\nrestart\n")
		b := inBackground(t, func(ctx context.Context, out, errs io.Writer) int {
			inv := &command.Invocation{
				Stdin:      in,
				AtTerminal: terminal,
				Stdout:     out,
				Stderr:     errs,
				LookupEnv:  func(string) (string, bool) { return "", false },
			}
			return run(ctx, inv, []string{"dev", "--nodes", "1", "--base-port", "0"})
		})
		b.awaitText(t, "ready: ")
		testkit.AwaitState(t, "the restart", func() (bool, string) {
			return strings.Contains(b.errs.String(), "n1 is the leader"), b.errs.String()
		})

		_, endpoint, _ := strings.Cut(strings.TrimSpace(b.out.String()), "=")
		runner{endpoints: []string{endpoint}}.must(t, "kv", "put", "k", "v")
		if code := b.end(t); code != command.ExitOK || strings.Contains(b.errs.String(), "hint: type stop") != terminal {
			t.Errorf("terminal = %t: exit code = %d, stderr = %s; want 0, and a hint only at a terminal", terminal, code,
				b.errs.String())
		}
	}
}

// The replaced network of the nodes does not disable the check for ports that other machines can reach.
func TestDev_RejectsExposedPort(t *testing.T) {
	t.Parallel()
	runner{}.fails(t, command.ExitFailure, []string{"--zookeeper-addr", "other machines"},
		"dev", "--nodes", "1", "--base-port", "0", "--zookeeper-addr", "0.0.0.0:0")
}
