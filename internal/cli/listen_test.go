package cli

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"regexp"
	"runtime"
	"testing"
	"time"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/test/testport"
)

// checkAdvertised waits for the given number of members and checks the addresses of each.
func checkAdvertised(t *testing.T, r runner, members int) {
	t.Helper()
	await(t, "working advertised addresses", func() (bool, string) {
		o := r.run(t.Context(), "cluster", "status", "-o", "json")
		if o.code != exitDone {
			return false, o.errs
		}
		list := decode[api.ClusterStatus](t, o.out).Members
		for _, m := range list {
			if code, _ := probe(m.HTTPAddr, "/readyz"); code != http.StatusOK {
				return false, o.out
			}
			runner{endpoints: []string{m.APIAddr}}.must(t, "kv", "put", "k", "v")
			c, err := net.Dial("tcp", m.RaftAddr)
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
		b := runner{}.background(t, append([]string{"server", "--data-dir", t.TempDir(), "--raft-addr", zero, "--api-addr", zero, "--http-addr", zero}, args...)...)
		t.Cleanup(func() { b.end(t) })
		await(t, "the start", func() (bool, string) { return len(b.code) > 0 || logged.MatchString(b.errs.String()), b.errs.String() })
		if len(b.code) > 0 {
			t.Fatal(b.errs.String())
		}
		return logged.FindStringSubmatch(b.errs.String())[1]
	}
	first := start("--id", "n1", "--initial-cluster", "n1="+zero)
	start("--id", "n2", "--join", first, "--non-voter")
	checkAdvertised(t, runner{endpoints: []string{first}}, 2)
}

func TestServer_InheritedListeners(t *testing.T) {
	t.Parallel()
	cmd := nodeProcess("", "server", "--id", "n1", "--data-dir", t.TempDir(), "--initial-cluster", "n1=127.0.0.1:0",
		"--raft-addr", "fd://3", "--api-addr", "fd://4", "--http-addr", "fd://5")
	cmd.Env, cmd.Stderr = append(cmd.Environ(), programEnv+"=1"), t.Output()
	var addrs []string
	for range 3 {
		l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.ParseIP(devHost)})
		if err != nil {
			t.Fatal(err)
		}
		f, err := l.File()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { l.Close(); f.Close() })
		cmd.ExtraFiles, addrs = append(cmd.ExtraFiles, f), append(addrs, l.Addr().String())
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _, _ = cmd.Process.Kill(), cmd.Wait() }()
	checkAdvertised(t, runner{endpoints: addrs[1:2]}, 1)
}

// A forked child holds copies of all descriptors until it calls exec.
func TestListen_CloseReleasesCopiedSocket(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux can shut down a listening socket")
	}
	flags := devFlags{nodes: 1, addrs: testport.Addrs(t, 3)}
	for range 2 {
		cfg := flags.configs(nil)[0]
		if err := cfg.listen(""); err != nil {
			t.Fatal(err)
		}
		copied, err := cfg.listeners.api.(ownListener).File()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { copied.Close() })
		cfg.listeners.close()
	}
}

func TestNode_StopsWhenAPIListenerFails(t *testing.T) {
	t.Parallel()
	flags := devFlags{nodes: 1, addrs: testport.Addrs(t, 3)}
	cfg := flags.configs(slog.New(slog.DiscardHandler))[0]
	cfg.raft.Dir = t.TempDir()
	if err := cfg.listen(""); err != nil {
		t.Fatal(err)
	}
	n, err := openNode(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = n.close() })
	cfg.listeners.api.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	if err := n.wait(ctx); !errors.Is(err, net.ErrClosed) {
		t.Errorf("got %v, want the listener's error", err)
	}
}
