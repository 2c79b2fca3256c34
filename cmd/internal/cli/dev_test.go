package cli

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// backgroundCommand represents a command that runs in the background until it is interrupted.
type backgroundCommand struct {
	out, errs syncBuffer
	interrupt context.CancelFunc
	done      chan struct{}
	code      int // valid after done is closed
}

// inBackground starts a command. The test's cleanup waits for it, because a server that is still
// shutting down writes to the directory that the cleanup removes next.
func inBackground(t *testing.T, run func(ctx context.Context, out, errs io.Writer) int) *backgroundCommand {
	ctx, cancel := context.WithCancel(t.Context())
	b := &backgroundCommand{interrupt: cancel, done: make(chan struct{})}
	go func() {
		defer close(b.done)
		b.code = run(ctx, &b.out, &b.errs)
	}()
	t.Cleanup(func() { b.end(t) })
	return b
}

func (r runner) background(t *testing.T, args ...string) *backgroundCommand {
	return inBackground(t, func(ctx context.Context, out, errs io.Writer) int { return r.start(ctx, out, errs, args...) })
}

func (b *backgroundCommand) exited() bool {
	select {
	case <-b.done:
		return true
	default:
		return false
	}
}

// end interrupts the command and returns its exit code.
func (b *backgroundCommand) end(t *testing.T) int {
	t.Helper()
	b.interrupt()
	return b.wait(t)
}

// wait waits for the command to exit and returns its exit code.
func (b *backgroundCommand) wait(t *testing.T) int {
	t.Helper()
	select {
	case <-b.done:
		return b.code
	case <-time.After(testkit.Patience):
		t.Fatalf("the command did not exit; stdout %q, stderr %q", b.out.String(), b.errs.String())
		return 0
	}
}

// awaitText waits until the command's output contains the given string.
func (b *backgroundCommand) awaitText(t *testing.T, text string) {
	t.Helper()
	testkit.AwaitState(t, text, func() (bool, string) {
		return strings.Contains(b.out.String(), text), b.out.String() + b.errs.String()
	})
}

func TestInBackground_CleanupWaitsForShutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b *backgroundCommand
		t.Cleanup(func() { // runs last, like the removal of a data directory
			if !b.exited() {
				t.Error("the cleanup continued while the command was shutting down")
			}
		})
		b = inBackground(t, func(ctx context.Context, _, _ io.Writer) int {
			<-ctx.Done()
			time.Sleep(time.Second)
			return command.ExitOK
		})
	})
}

// devUp starts `stave dev` and returns it with a runner for its cluster.
func devUp(t *testing.T, args ...string) (*backgroundCommand, runner) {
	t.Helper()
	b := runner{}.background(t, append([]string{"dev"}, args...)...)
	b.awaitText(t, "ready: ")
	_, endpoints, ok := strings.Cut(strings.TrimSpace(b.out.String()), "ready: export STAVE_ENDPOINTS=")
	if !ok {
		t.Fatalf("stave dev printed %q, want a ready line with the endpoints", b.out.String())
	}
	return b, runner{endpoints: strings.Split(endpoints, ",")}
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

// A command succeeds even while the leader is shutting down, and a watch misses no events.
func TestWatch_LeaderStops(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	r, d := newDev(t, 3)
	w := r.background(t, "watch", "shop", "--from", "0", "-o", "json")
	r.must(t, "database", "create", "shop")
	r.must(t, "table", "create", "shop.t", "--column", "id INT", "--column", "p STRING", "--partition-key", "p",
		"--bucket-key", "id")
	w.awaitText(t, `"command":"CreateTable"`)
	leader := message[pb.StatusResponse](t,
		r.must(t, "cluster", "status", "-o", "json")).GetHeader().GetLeader().GetNodeId()
	for i, n := range d.Nodes {
		if n != nil && n.ID() == leader {
			if err := n.Close(); err != nil {
				t.Fatal(err)
			}
			d.Nodes[i] = nil
		}
	}

	for i := range 5 {
		r.must(t, "partition", "create", "shop.t", fmt.Sprintf("p=%d", i))
	}

	w.awaitText(t, `"name":"4"`)
	if code := w.end(t); code != command.ExitOK {
		t.Errorf("an interrupted watch exited with %d: %s", code, w.errs.String())
	}

	last := uint64(0)
	names := ""
	for line := range strings.Lines(w.out.String()) {
		e := message[pb.EventBatch](t, line)
		if e.Revision <= last {
			t.Errorf("got revision %d after revision %d, want increasing revisions", e.Revision, last)
		}
		last = e.Revision
		names += e.Command + " "
	}

	if want := "CreateDatabase CreateTable " + strings.Repeat("CreatePartitions ", 5); names != want {
		t.Errorf("events = %s, want %s", names, want)
	}
}

// A node that is waiting for its peers responds to probes and stops when interrupted.
func TestServer_Waiting(t *testing.T) {
	addrs := testkit.Addrs(t, 3)
	args := []string{
		"server", "--id", "n1", "--data-dir", t.TempDir(), "--raft-addr", addrs[2], "--api-addr", addrs[0],
		"--http-addr", addrs[1],
		"--initial-cluster", "n1=" + addrs[2] + ",n2=127.0.0.1:1", "--log-format", "json",
	}

	b := runner{}.background(t, args...)
	get := func(path string) (int, string, error) {
		resp, err := http.Get("http://" + addrs[1] + path)
		if err != nil {
			return 0, "", err
		}
		defer resp.Body.Close()
		body, err := io.ReadAll(resp.Body)
		return resp.StatusCode, string(body), err
	}

	testkit.AwaitState(t, "/livez", func() (bool, string) {
		code, _, err := get("/livez")
		return code == http.StatusOK, fmt.Sprint(code, err, b.errs.String())
	})

	testkit.AwaitState(t, "/readyz", func() (bool, string) {
		code, body, err := get("/readyz")
		return code == http.StatusServiceUnavailable &&
			strings.Contains(body, "it is waiting for the initial members n2"), fmt.Sprint(code, body, err)
	})

	runner{endpoints: []string{addrs[0]}}.fails(t, command.ExitUnavailable, []string{"UNAVAILABLE"}, "kv", "get", "a",
		"--timeout", "300ms")
	if code := b.end(t); code != command.ExitOK {
		t.Errorf("an interrupted server exited with %d: %s", code, b.errs.String())
	}
}

// The benchmark stops after its duration, counts its operations and deletes its data.
func TestBench(t *testing.T) {
	testkit.FullOnly(t)
	t.Parallel()
	r, _ := newDev(t, 1)
	results := decode[[]benchResult](t, r.must(t, "bench", "--duration", "200ms", "--clients", "4", "-o", "json"))
	if len(results) != 4 {
		t.Fatalf("got results for %d workloads, want 4", len(results))
	}

	for _, b := range results {
		if b.Operations == 0 || b.Errors > 0 || b.P50US > b.P99US || b.P99US > b.MaxUS {
			t.Errorf("%+v", b)
		}
	}

	if out := r.must(t, "database", "list", "-o", "json") + r.must(t, "kv", "list", "-o", "json"); !strings.Contains(out,
		`"databases":[]`) || !strings.Contains(out, `"key_values":[]`) {
		t.Errorf("stave bench did not delete its data: %s", out)
	}
}

// The demo can be restarted from its data directory, even if the directory's name is a malformed
// glob pattern.
func TestDev_Demo(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "data[1")
	for range 2 {
		dev, r := devUp(t, "--demo", "--nodes", "1", "--base-port", "0", "--data-dir", dir)
		if !strings.Contains(dev.errs.String(), "console: http://127.0.0.1:") {
			t.Errorf("stave dev did not print the console URL: %s", dev.errs.String())
		}

		tips := regexp.MustCompile(`(?m)^try: stave (.*)$`).FindAllStringSubmatch(dev.errs.String(), -1)
		if len(tips) == 0 {
			t.Errorf("stave dev suggested no commands: %s", dev.errs.String())
		}
		for _, tip := range tips {
			r.must(t, words(t, tip[1])...)
		}

		sessions := r.must(t, "session", "list", "-o", "json")
		for _, want := range []string{"demo-compaction", `"held":true`, "/demo/workers/worker-"} {
			if !strings.Contains(sessions, want) {
				t.Errorf("the sessions do not include %s: %s", want, sessions)
			}
		}

		r.awaitLines(t, "table get demo.clicks",
			"last automatic rescale demo.clicks was rescaled from 4 to 7 buckets .*",
			`history epoch 3: 7 buckets since revision \d+ \(automatic, for a target of 256 MiB\)`,
			"advice bucket 2 of demo.clicks .* will not help a hot key")
		r.awaitLines(t, "partition list demo.clicks", `dt=\S+ \d+ 2 0 .* 490 MiB`, `dt=\S+ \d+ 7 3 .*B`)

		r.must(t, "kv", "get", "demo/config/retention")
		for day, want := range map[string]int32{"2026-01-04": 4, "2026-01-05": 6} {
			testkit.AwaitState(t, "a leader", func() (bool, string) {
				out := r.must(t, "route", "demo.orders", "--row", `{"id":1,"dt":"`+day+`"}`, "-o", "json")
				route := message[pb.RouteResponse](t, out).GetOutcomes()[0].GetRoute()
				return route.GetBucketCount() == want && route.GetLeader() != nil, out
			})
		}

		if code := dev.end(t); code != 0 {
			t.Fatalf("stave dev exited with %d: %s", code, dev.errs.String())
		}
	}
}

func TestServer_Standalone(t *testing.T) {
	t.Parallel()
	addrs := testkit.Addrs(t, 3)
	dir := t.TempDir()
	r := runner{endpoints: addrs[:1]}
	for version := range 2 {
		server := runner{}.background(t, "server", "--data-dir", dir,
			"--api-addr", addrs[0], "--http-addr", addrs[1], "--raft-addr", addrs[2])
		r.must(t, "kv", "put", "k", "v", "--expect-version", fmt.Sprint(version), "--timeout", "1m")
		if code := server.end(t); code != 0 {
			t.Fatalf("stave server exited with %d: %s", code, server.errs.String())
		}
	}
}
