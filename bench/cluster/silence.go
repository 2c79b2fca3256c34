package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
)

// hostNamespaceVar is the environment variable in which Isolated passes the identity of the
// original network namespace.
const hostNamespaceVar = "STAVE_BENCH_HOST_NETNS"

const ownNamespace = "/proc/self/ns/net"

// Isolated returns a command that runs this program again in a new network namespace, where it can
// call Silence. Without root, the command also gets a new user namespace.
//
// The command receives SIGTERM when the thread that started it exits, so the caller must lock its
// goroutine to the thread until the command has exited.
func Isolated(ctx context.Context, args []string) (*exec.Cmd, error) {
	host, err := os.Readlink(ownNamespace)
	if err != nil {
		return nil, err
	}

	self, err := os.Executable()
	if err != nil {
		return nil, err
	}

	cmd := exec.CommandContext(ctx, "sh",
		append([]string{"-c", `ip link set lo up && exec "$@"`, "sh", self}, args...)...)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr

	// Distributions install nft and ip outside the PATH of ordinary users.
	cmd.Env = append(cmd.Environ(), hostNamespaceVar+"="+host, "PATH="+os.Getenv("PATH")+":/usr/sbin:/sbin")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGTERM}
	if uid := os.Geteuid(); uid != 0 {
		cmd.SysProcAttr.Cloneflags |= syscall.CLONE_NEWUSER
		cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{HostID: uid, Size: 1}}
		cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{HostID: os.Getegid(), Size: 1}}
	}
	return cmd, nil
}

// IsIsolated reports whether this process was started by Isolated.
func IsIsolated() bool {
	own, err := os.Readlink(ownNamespace)
	host := os.Getenv(hostNamespaceVar)
	return err == nil && host != "" && host != own
}

// Silence makes a node look like a machine that has lost power: it drops every packet from and to
// the node's sockets, and freezes the process so that it cannot open new ones. The returned
// function kills the node and stops dropping packets.
//
// Silence fails unless IsIsolated is true, so it never changes the host's packet filter.
func (c *Cluster) Silence(ctx context.Context, i int) (end func() error, err error) {
	if !IsIsolated() {
		return nil, errors.New("dropping packets requires a private network namespace")
	}

	p := c.nodes[i].proc
	if err := p.Signal(syscall.SIGSTOP); err != nil {
		return nil, err
	}

	rules, err := dropRules(p.PID())
	if err != nil {
		p.Kill()
		return nil, err
	}

	// The rules are in the input hook, because the kernel reports a drop on output to the sender.
	script := "table inet silence {\nchain input {\ntype filter hook input priority 0\n" + rules + "}\n}\n"
	if err := nft(ctx, script); err != nil {
		p.Kill()
		return nil, err
	}

	return func() error {
		p.Kill()
		return nft(context.WithoutCancel(ctx), "delete table inet silence\n")
	}, nil
}

// dropRules returns nftables rules that drop the packets of all TCP sockets of a process.
func dropRules(pid int) (string, error) {
	fds, err := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
	if err != nil {
		return "", err
	}

	owned := map[string]bool{}
	for _, fd := range fds {
		if target, err := os.Readlink(fd); err == nil {
			owned[target] = true
		}
	}

	var rules strings.Builder
	for _, table := range []string{"tcp", "tcp6"} { // the JVM uses IPv6 sockets for IPv4 addresses
		b, err := os.ReadFile("/proc/net/" + table)
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return "", err
		}

		for line := range strings.Lines(string(b)) {
			f := strings.Fields(line)
			if len(f) < 10 || !owned["socket:["+f[9]+"]"] {
				continue
			}
			_, local, _ := strings.Cut(f[1], ":")
			_, remote, _ := strings.Cut(f[2], ":")
			if remote == "0000" { // a listener
				fmt.Fprintf(&rules, "tcp dport 0x%[1]s drop\ntcp sport 0x%[1]s drop\n", local)
			} else {
				fmt.Fprintf(&rules, "tcp dport 0x%[1]s tcp sport 0x%[2]s drop\ntcp sport 0x%[1]s tcp dport 0x%[2]s drop\n",
					local, remote)
			}
		}
	}

	if rules.Len() == 0 {
		return "", fmt.Errorf("process %d has no TCP sockets", pid)
	}
	return rules.String(), nil
}

func nft(ctx context.Context, script string) error {
	cmd := exec.CommandContext(ctx, "nft", "-f", "-")
	cmd.Stdin = strings.NewReader(script)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("nft: %w: %s", err, out)
	}
	return nil
}
