package cli

import (
	"context"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testkit"
)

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
	testkit.FullOnly(t)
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

	const healthy = `\Ahealthy: 3 of 3 voters working, tolerates 1 more failure\n\nNODE .*\n(n\d .*\n){3}\ncounts `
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
