package migration

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/test/interop/internal/ensemble"
	"github.com/stavedb/stave/test/interop/internal/relay"
)

// commandGroup is the group ID by which the firewall recognizes the packets of the stave command.
const commandGroup = 54321

// inOwnNetwork runs the test again in a network namespace of its own, and returns true in that process.
func inOwnNetwork(t *testing.T) bool {
	skipIfShort(t)
	if os.Getenv("STAVE_TEST_OWN_NETWORK") != "" {
		mustRun(t, "ip", "link", "set", "lo", "up")
		return true
	}
	if _, err := exec.LookPath("nft"); err != nil || os.Geteuid() != 0 {
		t.Skip("it needs root and nftables")
	}

	// Nothing can be downloaded in the namespace.
	testkit.Must(ensemble.ZooKeeperClassPath(t.Context(), ensemble.ZooKeeper39))(t)
	binary := testkit.Must(ensemble.StaveBinary(t.Context()))(t)

	child := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.run", "^"+t.Name()+"$")
	child.Env = append(os.Environ(), "STAVE_TEST_OWN_NETWORK=1", "STAVE_BIN="+binary)
	child.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	child.Stdout = t.Output()
	child.Stderr = child.Stdout
	testkit.NoError(t, child.Run())
	return false
}

func mustRun(t *testing.T, name string, args ...string) {
	t.Helper()
	if out, err := exec.CommandContext(t.Context(), name, args...).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", name, err, out)
	}
}

// filter applies nftables rules to all packets, and returns a function that removes them.
func filter(t *testing.T, rules ...string) (remove func()) {
	mustRun(
		t,
		"nft",
		"table ip test { chain rules { type filter hook output priority 0; "+strings.Join(rules, "; ")+"; }; }",
	)
	return func() { mustRun(t, "nft", "delete table ip test") }
}

func portOf(addr string) string {
	_, port, _ := net.SplitHostPort(addr)
	return port
}

// loseRoute cuts the command off from ZooKeeper's quorum and election ports, and drops what ZooKeeper sends on the
// command's open connections.
func (l *live) loseRoute(action string) (restore func()) {
	var ports []string
	for i := range 3 {
		ports = append(ports, portOf(l.source.QuorumAddr(i)), portOf(l.source.APIAddr(i)))
	}
	connections := string(testkit.Must(exec.Command("ss", "-Htnp", "state", "established").Output())(l.t))
	rules := []string{fmt.Sprintf("meta skgid %d tcp dport { %s } %s", commandGroup, strings.Join(ports, ", "), action)}
	for line := range strings.Lines(connections) {
		fields := strings.Fields(line)
		isToZooKeeper := len(fields) > 4 && slices.Contains(ports, portOf(fields[3]))
		if isToZooKeeper && strings.Contains(fields[4], "stave") {
			rules = append(rules, "tcp dport "+portOf(fields[2])+" drop")
		}
	}
	return filter(l.t, rules...)
}

func TestMigrate_UnreachableIsNotStopped(t *testing.T) {
	if !inOwnNetwork(t) {
		return
	}

	for name, c := range map[string]struct {
		action      string
		stopsUnseen bool
	}{
		"no route":                               {action: "reject with icmp type host-unreachable"},
		"stopped without a route":                {action: "reject with icmp type host-unreachable", stopsUnseen: true},
		"stopped behind a firewall":              {action: "drop", stopsUnseen: true},
		"stopped behind a firewall that refuses": {action: "reject with icmp type port-unreachable", stopsUnseen: true},
	} {
		t.Run(name, func(t *testing.T) {
			l := startLive(t, ensemble.ZooKeeper39, true)
			l.attributes = &syscall.SysProcAttr{Credential: &syscall.Credential{Gid: commandGroup}}
			l.mustMigrate("--once")
			a := l.startApplication()
			unblocked := dial(t, 40*time.Second, l.source.Addrs()...)

			isFirst := true
			out, err := l.command(func(line string, _ *os.Process) {
				switch {
				case strings.HasPrefix(line, "step 1"):
					l.relays.Block()
				case strings.HasPrefix(line, "step 2") && !isFirst:
					l.stopSource()
				case strings.HasPrefix(line, "step 2"):
					isFirst = false
					restore := l.loseRoute(c.action)
					testkit.Must(unblocked.Create("/late", nil, 0, zk.WorldACL(zk.PermAll)))(t)
					if c.stopsUnseen {
						l.stopSource()
					}
					time.Sleep(3 * time.Second)
					l.wantStaveClosed()
					restore()
				}
			}, "migrate", "--from", strings.Join(l.relays.Addrs(), ","), "--cut-over", "--yes", "--session-wait", "0")

			if c.stopsUnseen {
				wantFailure(t, "stave zookeeper import")(out, err)
				l.mustImport()
			} else {
				testkit.NoError(t, err)
			}
			l.wantSourceStopped()
			a.check(l.stave)
			l.wantZnode("/late")
		})
	}
}

// Each server has a wildcard for its own host, and the service only forwards the leader's client port.
func TestMigrate_WildcardBehindAService(t *testing.T) {
	if !inOwnNetwork(t) {
		return
	}

	l := newLive(t, ensemble.Config{Wildcard: true})
	leader := testkit.Must(l.source.Leader(t.Context()))(t)
	l.relays = testkit.Must(relay.StartAt("127.0.0.2", l.source.Addrs()[leader:leader+1]))(t)
	t.Cleanup(l.relays.Close)
	restore := filter(t, "ip daddr 127.0.0.2 tcp dport != "+portOf(l.relays.Addrs()[0])+" reject")
	l.mustMigrate("--once")
	restore()

	// Without any route to the servers, the command gives up.
	l.attributes = &syscall.SysProcAttr{Credential: &syscall.Credential{Gid: commandGroup}}
	restore = l.loseRoute("reject with icmp type host-unreachable")
	wantFailure(t, "can reach its quorum port")(l.migrate("", nil, "--once"))
	restore()

	a := l.startApplication()
	l.mustMigrate("--cut-over", "--yes")
	a.check(l.stave)
}
