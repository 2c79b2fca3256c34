package cli

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testkit"
)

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
