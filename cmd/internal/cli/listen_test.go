package cli

import (
	"net"
	"net/http"
	"regexp"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testkit"
)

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
			"server", "--data-dir", t.TempDir(), "--raft-addr", zero, "--api-addr", zero, "--http-addr", zero,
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
	t.Parallel()
	cmd := nodeProcess("", "server", "--id", "n1", "--data-dir", t.TempDir(), "--initial-cluster", "n1=127.0.0.1:0",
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
