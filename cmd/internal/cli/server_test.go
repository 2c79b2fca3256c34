package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/server/seams"
	"github.com/stavedb/stave/internal/testing/memnet"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// A server keeps its data across a restart. Its data directory cannot be used by a second process
// or by a node with a different ID.
func TestServer_Directory(t *testing.T) {
	testkit.Slow(t)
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

func TestServer_Standalone(t *testing.T) {
	t.Parallel()
	addrs := testkit.Addrs(t, 3)
	dir := approveCreation(t, t.TempDir())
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

// probe requests a path on a node's HTTP port and returns the status and body. The status is 0 if
// there is no response.
func probe(addr, path string) (int, string) {
	resp, err := http.Get("http://" + addr + path) // the request goes to this test's own server
	if err != nil {
		return 0, err.Error()
	}
	defer resp.Body.Close() // the file is read-only
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		return 0, err.Error()
	}
	return resp.StatusCode, string(text)
}

// serviceManager returns a socket that receives a node's notifications, as systemd does.
func serviceManager(t *testing.T) (runner, *net.UnixConn) {
	t.Helper()
	dir, err := os.MkdirTemp("", "") //nolint:usetesting // t.TempDir may exceed the length limit of a socket path
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })

	path := filepath.Join(dir, "notify")
	l, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return runner{env: map[string]string{"NOTIFY_SOCKET": path}}, l
}

// readNotification returns the next message on the socket, or "" if none arrives within d.
func readNotification(t *testing.T, l *net.UnixConn, d time.Duration) string {
	t.Helper()
	if err := l.SetReadDeadline(time.Now().Add(d)); err != nil {
		t.Fatal(err)
	}
	buf := make([]byte, 100)
	n, _ := l.Read(buf)
	return string(buf[:n])
}

// The service manager is notified once, when the node is ready. It is not notified while the node
// is waiting to be added.
func TestServer_Notifies(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	first := oneNode(t, "n1", t.TempDir())
	r, stop := serve(t, first)
	manager, l := serviceManager(t)
	second := oneNode(t, "n2", t.TempDir())
	b := manager.background(t, append(second, "--initial-cluster", flagOf(first, "--initial-cluster"))...)
	testkit.AwaitState(t, "the node to wait to be added", func() (bool, string) {
		_, text := probe(flagOf(second, "--http-addr"), "/readyz")
		return strings.Contains(text, "stave cluster add"), text
	})

	if got := readNotification(t, l, time.Millisecond); got != "" {
		t.Errorf("the node sent notification %q before it was a member", got)
	}

	r.must(t, "cluster", "add", "n2="+flagOf(second, "--raft-addr"))
	if got := readNotification(t, l, time.Minute); got != "READY=1" {
		t.Errorf("notification after the node was added = %q, want READY=1: %s", got, b.errs.String())
	}
	if code := b.end(t); code != command.ExitOK {
		t.Errorf("unexpected exit code %d; stderr: %s", code, b.errs.String())
	}
	if got := readNotification(t, l, time.Millisecond); got != "" {
		t.Errorf("unexpected second notification %q", got)
	}
	stop()
}

// An orchestrator may start each node only after the previous node is ready, as a Kubernetes
// StatefulSet does. If it probes /readyz?exclude=peers, it can start both a new cluster and a fully
// stopped cluster. Without that parameter, the probe fails until there is a leader.
func TestServer_StartedOneByOne(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	const size = 3
	apiAddrs := testkit.Addrs(t, size)
	httpAddrs := testkit.Addrs(t, size)
	raftAddrs := testkit.Addrs(t, size)
	dir := t.TempDir()
	cluster := ""
	for i := range size {
		cluster += fmt.Sprintf(",%s=%s", nodeID(i), raftAddrs[i])
	}

	approveCreation(t, filepath.Join(dir, nodeID(0)))
	for _, when := range []string{"new", "stopped"} {
		var nodes []*backgroundCommand
		for i := range size {
			manager, l := serviceManager(t) // systemctl start waits for READY=1
			nodes = append(nodes, manager.background(t, "server", "--id", nodeID(i), "--data-dir", filepath.Join(dir, nodeID(i)),
				"--raft-addr", raftAddrs[i],
				"--api-addr", apiAddrs[i], "--http-addr", httpAddrs[i], "--initial-cluster", cluster[1:], "--log-level", "error"))
			if got := readNotification(t, l, time.Minute); got != "READY=1" {
				t.Errorf("node %s sent notification %q, want READY=1: %s", nodeID(i), got, nodes[i].errs.String())
			}

			for k := range i + 1 { // all earlier nodes are ready
				testkit.AwaitState(t, fmt.Sprintf("%s to be ready in a %s cluster with %d nodes running", nodeID(k), when, i+1),
					func() (bool, string) {
						code, text := probe(httpAddrs[k], "/readyz?exclude=peers")
						return code == http.StatusOK, text
					})
			}

			if code, text := probe(httpAddrs[0], "/readyz"); i == 0 && code != http.StatusServiceUnavailable {
				t.Errorf("/readyz of the only running node in a %s cluster returned %d %s, want 503", when, code, text)
			}
		}

		for i := range size {
			testkit.AwaitState(t, nodeID(i)+" to be ready", func() (bool, string) {
				code, text := probe(httpAddrs[i], "/readyz")
				return code == http.StatusOK, text
			})
		}

		if code, text := probe(httpAddrs[0], "/readyz?exclude=disk"); code != http.StatusBadRequest {
			t.Errorf("/readyz with an unknown exclude value returned %d %s, want 400", code, text)
		}

		for _, b := range nodes {
			if code := b.end(t); code != command.ExitOK {
				t.Errorf("unexpected exit code %d; stderr: %s", code, b.errs.String())
			}
		}
	}
}

func nodeID(index int) string { return fmt.Sprintf("n%d", index+1) }

// checkAdvertised waits for the given number of members and checks the addresses of each.
func checkAdvertised(t *testing.T, r runner, members int) {
	t.Helper()
	testkit.AwaitState(t, "working advertised addresses", func() (bool, string) {
		o := r.run(t.Context(), "cluster", "status", "-o", "json")
		if o.code != command.ExitOK {
			return false, o.errs
		}

		list := message[pb.StatusResponse](t, o.out).Members
		for _, m := range list {
			if code, _ := probe(m.GetMember().GetHttpAddress(), "/readyz"); code != http.StatusOK {
				return false, o.out
			}
			runner{endpoints: []string{m.GetMember().GetApiAddress()}}.must(t, "kv", "put", "k", "v")
			c, err := net.Dial("tcp", m.GetMember().GetRaftAddress())
			if err != nil {
				t.Fatal(err)
			}
			c.Close()
		}
		return len(list) == members, o.out
	})
}

func TestServer_PortZero(t *testing.T) {
	t.Parallel()
	const zero = "127.0.0.1:0"
	logged := regexp.MustCompile(`node started.* api=(\S+)`)
	start := func(args ...string) string {
		b := runner{}.background(t, append([]string{
			"server", "--data-dir", approveCreation(t, t.TempDir()),
			"--raft-addr", zero, "--api-addr", zero, "--http-addr", zero,
		}, args...)...)
		testkit.AwaitState(t, "the node to start", func() (bool, string) {
			return b.exited() || logged.MatchString(b.errs.String()), b.errs.String()
		})
		if b.exited() {
			t.Fatal(b.errs.String())
		}
		return logged.FindStringSubmatch(b.errs.String())[1]
	}

	first := start("--id", "n1", "--initial-cluster", "n1="+zero)
	start("--id", "n2", "--join", first, "--non-voter")
	checkAdvertised(t, runner{endpoints: []string{first}}, 2)
}

func TestServer_InheritedListeners(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	cmd := nodeProcess("", "server", "--id", "n1", "--data-dir", approveCreation(t, t.TempDir()),
		"--initial-cluster", "n1=127.0.0.1:0",
		"--raft-addr", "fd://3", "--api-addr", "fd://4", "--http-addr", "fd://5")
	cmd.Env = append(cmd.Environ(), programEnv+"=1")
	cmd.Stderr = t.Output()
	var addrs []string
	for range 3 {
		l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.ParseIP("127.0.0.1")})
		if err != nil {
			t.Fatal(err)
		}
		f, err := l.File()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { l.Close(); f.Close() })
		cmd.ExtraFiles = append(cmd.ExtraFiles, f)
		addrs = append(addrs, l.Addr().String())
	}

	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}()
	checkAdvertised(t, runner{endpoints: addrs[1:2]}, 1)
}

// A node with a new data directory joins automatically. A removed node does not rejoin.
func TestServer_Join(t *testing.T) {
	t.Parallel()
	first := oneNode(t, "n1", t.TempDir())
	r, stop := serve(t, first)
	defer stop()

	second := oneNode(t, "n2", t.TempDir())
	second = append(second[:len(second)-4], "--join", r.endpoints[0], "--log-level", "error")
	role := func(want string) {
		t.Helper()
		testkit.AwaitState(t, "n2 as "+want, func() (bool, string) {
			out := r.must(t, "cluster", "status")
			for line := range strings.Lines(out) {
				if f := strings.Fields(line); len(f) > 3 && f[0] == "n2" {
					return f[1] == want && f[3] == "true", out
				}
			}
			return want == "", out
		})
	}

	b := runner{}.background(t, second...)
	role("non_voter")
	if code := b.end(t); code != command.ExitOK {
		t.Fatalf("unexpected exit code %d; stderr: %s", code, b.errs.String())
	}

	r.must(t, "cluster", "remove", "n2")
	b = runner{}.background(t, second...)
	removed := runner{endpoints: []string{flagOf(second, "--api-addr")}}
	testkit.AwaitState(t, "REMOVED", func() (bool, string) {
		o := removed.run(t.Context(), "cluster", "status", "--timeout", "1s")
		return strings.Contains(o.out, "REMOVED"), o.out + o.errs
	})

	role("")
	if code := b.end(t); code != command.ExitOK {
		t.Errorf("unexpected exit code %d; stderr: %s", code, b.errs.String())
	}
}

func TestServer_NamesFlagsThatDifferAmongMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var nodes sync.WaitGroup
		defer nodes.Wait()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		network := memnet.New()
		started := make(chan *stave.Server, 2)
		for id, flag := range map[string]string{"n1": "--disable-leader-balancing", "n2": "--http-hosts=stave.example"} {
			p := Process{
				Stdout:    io.Discard,
				Stderr:    t.Output(),
				LookupEnv: func(k string) (string, bool) { return "100", k == "GOGC" },
			}
			hooks := seams.Set{Network: network.Host(id), OnStart: func(s any) { started <- s.(*stave.Server) }}
			args := []string{
				"server",
				"--id",
				id,
				"--data-dir",
				approveCreation(t, t.TempDir()),
				"--initial-cluster",
				"n1=n1:7601,n2=n2:7601",
				"--insecure",
				"--raft-addr",
				id + ":7601",
				"--api-addr",
				id + ":7401",
				"--http-addr",
				id + ":7501",
				flag,
			}
			nodes.Go(func() { Run(seams.With(ctx, hooks), p, args) })
		}

		first := <-started
		second := <-started
		testkit.NoError(t, first.Ready(ctx))
		testkit.NoError(t, second.Ready(ctx))

		status := testkit.Must(pb.NewClusterClient(first.Client()).Status(ctx, &pb.StatusRequest{QueryMembers: true}))(t)
		for _, want := range []string{"--disable-leader-balancing: true on n1, false on n2", "--http-hosts: one value"} {
			if !strings.Contains(status.String(), want) {
				t.Errorf("status = %s, want %q", status, want)
			}
		}
	})
}

// A node takes its first backup soon after the first write, and a cluster can be restored from it.
func TestServer_Backup(t *testing.T) {
	t.Parallel()
	place := filepath.Join(t.TempDir(), "backups")
	r, stop := serve(t, append(oneNode(t, "n1", t.TempDir()), "--backup-to", place, "--backup-interval", "1m"))
	defer stop()

	r.must(t, "database", "create", "shop")
	var list []listedBackup
	testkit.AwaitState(t, "a backup", func() (bool, string) {
		o := r.run(t.Context(), "snapshot", "list", place, "-o", "json")
		return o.code == command.ExitOK && json.Unmarshal([]byte(o.out), &list) == nil && len(list) == 1, o.out + o.errs
	})

	r.must(t, "database", "create", "later")
	r.must(t, "snapshot", "restore", filepath.Join(place, list[0].Name), "--yes")
	if got := r.must(t, "database", "list"); strings.Contains(got, "later") {
		t.Errorf("a database created after the backup survived the restore: %s", got)
	}
}

// Invalid backup flags are rejected before the node starts.
func TestServer_BackupFlags(t *testing.T) {
	for _, c := range []struct{ flags, want string }{
		{"--backup-to /b --backup-interval 1s", "--backup-interval is 1s, must be at least 1m"},
		{"--backup-to /b --backup-retention 1m", "--backup-retention is 1m0s, must be at least --backup-interval"},
		{"--backup-interval 5m", "no effect without --backup-to"},
		{"--backup-to ftp://b", "must be a directory or s3://BUCKET/PREFIX"},
	} {
		runner{}.fails(
			t,
			command.ExitUsage,
			[]string{c.want},
			append(oneNode(t, "n1", t.TempDir()), strings.Fields(c.flags)...)...)
	}
}

func TestServer_RejectsUnwritableBackupDirectory(t *testing.T) {
	o := runner{}.run(testkit.Context(t), append(oneNode(t, "n1", t.TempDir()), "--backup-to", "/dev/null/backups")...)
	if o.code != command.ExitFailure || !strings.Contains(o.errs, "--backup-to cannot be written") {
		t.Errorf("exit code %d: %s", o.code, o.errs)
	}
}

func TestServer_WaitsForItsAddress(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()

		network := memnet.New()
		booted := time.Now()
		var errs syncBuffer
		p := Process{
			Stdout:    io.Discard,
			Stderr:    &errs,
			LookupEnv: func(k string) (string, bool) { return "100", k == "GOGC" },
		}

		p.Start = func(ctx context.Context, cfg stave.Config) (*stave.Server, error) {
			if time.Since(booted) < 10*time.Second {
				return nil, fmt.Errorf("listen: %w", &net.OpError{Op: "listen", Err: syscall.EADDRNOTAVAIL})
			}
			defer cancel()
			return stave.Start(seams.With(ctx, seams.Set{Network: network.Host("127.0.0.1")}), cfg)
		}

		if code := Run(ctx, p, []string{"server", "--data-dir", t.TempDir()}); code != command.ExitOK ||
			!strings.Contains(errs.String(), "waiting for a listen address") || time.Since(booted) > time.Minute {
			t.Errorf("exit code %d after %s: %s", code, time.Since(booted), errs.String())
		}
	})
}

func TestServer_OutlivesItsLogReader(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	for reader, audit := range map[string]string{"exits": "-", "stops reading": "-", "stalls a path": "/dev/stdout"} {
		t.Run(reader, func(t *testing.T) {
			t.Parallel()
			read, write, err := os.Pipe()
			if err != nil {
				t.Fatal(err)
			}
			defer read.Close()

			if reader == "exits" {
				read.Close()
			} else if write.SetWriteDeadline(time.Now().Add(100*time.Millisecond)) == nil {
				_, _ = write.Write(bytes.Repeat([]byte{'x'}, 4<<20)) // fill the pipe
			}

			args := append(oneNode(t, "n1", t.TempDir()), "--log-level", "debug", "--audit-log", audit)
			node := nodeProcess("", args...)
			node.Env = append(os.Environ(), programEnv+"=1")
			node.Stdout = write
			node.Stderr = write
			if err := errors.Join(node.Start(), write.Close()); err != nil {
				t.Fatal(err)
			}
			defer func() { _ = node.Process.Kill() }()

			r := runner{endpoints: []string{flagOf(args, "--api-addr")}}
			testkit.AwaitState(t, "the server", func() (bool, string) {
				o := r.run(t.Context(), "cluster", "limits", "--buckets", "9")
				return o.code == command.ExitOK, o.errs
			})

			_ = node.Process.Signal(syscall.SIGHUP)
			r.must(t, "kv", "put", "k", "v")
			if err := errors.Join(node.Process.Signal(syscall.SIGTERM), node.Wait()); err != nil {
				t.Errorf("the node did not stop cleanly: %v", err)
			}
		})
	}
}
