package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/stavedb/stave/internal/consensus/raftnet"
	"github.com/stavedb/stave/raftnode"
)

// Unshare prepares a command to run in new network, mount and PID namespaces, in which it can call
// NewNetns. Without root, the command also gets a new user namespace.
//
// The namespaces have no names and no connection to the host's network. When the command exits, the
// kernel kills all of its descendants and deletes the namespaces with their interfaces and rules.
func Unshare(cmd *exec.Cmd) error {
	mounts, err := mountNamespace()
	if err != nil {
		return err
	}
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{}
	}

	attr := cmd.SysProcAttr
	attr.Cloneflags = unix.CLONE_NEWNET | unix.CLONE_NEWPID
	// Unlike with Cloneflags, package syscall then stops mounts from propagating to the host.
	attr.Unshareflags = unix.CLONE_NEWNS
	if os.Geteuid() != 0 {
		attr.Cloneflags |= unix.CLONE_NEWUSER
		attr.UidMappings = []syscall.SysProcIDMap{{HostID: os.Geteuid(), Size: 1}}
		attr.GidMappings = []syscall.SysProcIDMap{{HostID: os.Getegid(), Size: 1}}
	}

	// Distributions install nft and ip outside the PATH of ordinary users.
	cmd.Env = append(cmd.Environ(), "PATH="+os.Getenv("PATH")+":/usr/sbin:/sbin", parentMountsEnv+"="+mounts)
	return nil
}

// CheckNamespaces builds a small network to find out whether this machine supports the netns
// backend. The process must have been started with Unshare.
func CheckNamespaces() error {
	f, err := newNamespaces([]string{"n1"}, NewDNS(func(string) {}))
	if err != nil {
		return err
	}
	all := links{{from: "n1", to: ClientHost}: {reject: true}, {from: ClientHost, to: "n1"}: {loss: 1, rate: 1e6}}
	return errors.Join(f.setLinks(all), f.close())
}

// router is the name of the namespace that forwards all packets.
const router = "router"

var routerIP = namespaceIP(253)

// namespaces is the fabric of the netns backend. Each host is a network namespace with one veth
// link to the router. The clients use the namespace of this process.
//
// Faults are nftables rules in the router. A rule in the sender's own namespace would not be a
// silent loss, because the kernel reports a locally dropped packet to the sending socket.
type namespaces struct {
	files map[string]*os.File // keeps each namespace alive
	ips   map[string]netip.Addr
	// canReset returns an error if the kernel cannot abort another process's connections.
	canReset func() error
	delays   *delayLine // nil while no link has a delay
	stopDNS  []func() error
}

const ownNamespace = "/proc/thread-self/ns/net"

func newNamespaces(hosts []string, dns *DNS) (fabric, error) {
	interfaces, err := net.Interfaces()
	if err != nil {
		return nil, err
	}
	if i := slices.IndexFunc(interfaces, func(i net.Interface) bool { return i.Flags&net.FlagUp != 0 }); i >= 0 {
		return nil, fmt.Errorf("the network namespace of this process is in use: interface %s is up", interfaces[i].Name)
	}

	for _, tool := range []string{"ip", "ss", "nft"} {
		if _, err := exec.LookPath(tool); err != nil {
			return nil, fmt.Errorf("%w; install iproute2 and nftables", err)
		}
	}

	if err := mountResolverFiles(); err != nil {
		return nil, err
	}

	n := &namespaces{files: map[string]*os.File{}, ips: map[string]netip.Addr{}}
	n.canReset = sync.OnceValue(n.tryReset)
	if err := n.build(hosts, dns); err != nil {
		return nil, errors.Join(err, n.close())
	}
	return n, nil
}

func (n *namespaces) build(hosts []string, dns *DNS) (err error) {
	n.files[ClientHost], err = os.Open(ownNamespace)
	if err != nil {
		return err
	}

	for _, host := range append([]string{router}, hosts...) {
		err := n.enter(ClientHost, func() (err error) {
			if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
				return err
			}
			n.files[host], err = os.Open(ownNamespace)
			return err
		})
		if err != nil {
			return fmt.Errorf("create a network namespace: %w", err)
		}
	}

	err = n.enter(router, func() error { return os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0) })
	if err != nil {
		return fmt.Errorf("enable forwarding in the router's namespace: %w", err)
	}

	for i, host := range append(slices.Clone(hosts), ClientHost) {
		n.ips[host] = namespaceIP(i)
		if err := n.connect(host); err != nil {
			return err
		}
	}

	// The name server is on the loopback interface of each host, where link faults do not affect it.
	for _, host := range hosts {
		err := n.enter(host, func() error {
			conn, err := net.ListenPacket("udp4", "127.0.0.1:53")
			if err != nil {
				return err
			}

			stop := serveDNS(conn, dns)
			n.stopDNS = append(n.stopDNS, stop)
			return nil
		})
		if err != nil {
			return fmt.Errorf("start the name server of %s: %w", host, err)
		}
	}

	_, err = n.run(router, exec.Command("ip", "route", "add", "blackhole", deadIP), "")
	return err
}

// connect links a host to the router. Segmentation offload is off, so that a rule applies to single
// packets instead of batches of 64 KiB.
func (n *namespaces) connect(host string) error {
	cmd := exec.Command("ip", "-batch", "-")
	cmd.ExtraFiles = []*os.File{n.files[host]}
	_, err := n.run(router, cmd, fmt.Sprintf(`link add name %[1]s type veth peer name eth0 netns /proc/self/fd/3
address add %[2]s peer %[3]s dev %[1]s
link set dev %[1]s up
`, "to-"+host, routerIP, n.ips[host]))
	if err != nil {
		return err
	}

	_, err = n.run(host, exec.Command("ip", "-batch", "-"), fmt.Sprintf(`link set dev lo up
address add %[1]s peer %[2]s dev eth0
link set dev eth0 gso_max_segs 1 up
route add default via %[2]s
`, n.ips[host], routerIP))
	return err
}

// enter calls do on a thread that is in the namespace of a host. The sockets and processes that it
// creates stay in that namespace.
func (n *namespaces) enter(host string, do func() error) error {
	setns := func(host string) error { return unix.Setns(int(n.files[host].Fd()), unix.CLONE_NEWNET) }
	done := make(chan error)
	go func() {
		runtime.LockOSThread()
		if err := setns(host); err != nil {
			runtime.UnlockOSThread()
			done <- fmt.Errorf("enter the network namespace of %s: %w", host, err)
			return
		}
		err := do()
		if setns(ClientHost) == nil { // otherwise, the thread exits with this goroutine
			runtime.UnlockOSThread()
		}
		done <- err
	}()
	return <-done
}

func (n *namespaces) start(host string, cmd *exec.Cmd) error { return n.enter(host, cmd.Start) }

func (n *namespaces) run(host string, cmd *exec.Cmd, input string) (string, error) {
	cmd.Stdin = strings.NewReader(input)
	return output(cmd, func() error { return n.start(host, cmd) })
}

func (n *namespaces) kind() string                  { return Netns }
func (n *namespaces) proxies(string) proxiedNetwork { return proxiedNetwork{} }

func (n *namespaces) addrs(host string) hostAddrs {
	ip := n.ips[host].String()
	return hostAddrs{
		raft: ip + RaftPort, api: ip + ":7401", http: ip + ":7501", zooKeeper: ip + ":2181",
		advertisedRaft: advertisedRaft(host, ip),
	}
}

func (n *namespaces) network(host string) raftnode.Network {
	if host == ClientHost {
		return raftnet.TCP{}
	}
	return namespaceNetwork{namespaces: n, host: host}
}

func (n *namespaces) probe(ctx context.Context, addr string) (net.Conn, error) {
	return n.network(router).Dial(ctx, addr)
}

// namespaceNetwork creates sockets in the namespace of a host.
type namespaceNetwork struct {
	namespaces *namespaces
	host       string
}

func (w namespaceNetwork) Listen(addr string) (l net.Listener, err error) {
	err = w.namespaces.enter(w.host, func() error {
		l, err = raftnet.TCP{}.Listen(addr)
		return err
	})
	return l, err
}

func (w namespaceNetwork) Dial(ctx context.Context, addr string) (c net.Conn, err error) {
	err = w.namespaces.enter(w.host, func() error {
		c, err = raftnet.TCP{}.Dial(ctx, addr)
		return err
	})
	return c, err
}

// setLinks replaces all rules in one transaction.
//
// The forward chain drops the packets of a delayed link, and the delay line sends copies of them
// later. Loss and rate limits are in the postrouting chain, through which those copies also pass.
func (n *namespaces) setLinks(all links) error {
	var forward, postrouting strings.Builder
	delays := delayTable{}
	for k, l := range all {
		from := n.ips[k.from]
		to := n.ips[k.to]
		rule := func(chain *strings.Builder, format string, args ...any) {
			fmt.Fprintf(chain, "ip saddr %s ip daddr %s %s\n", from, to, fmt.Sprintf(format, args...))
		}
		switch {
		case l.cut:
			rule(&postrouting, "drop")
		case l.reject:
			rule(&forward, "meta l4proto tcp reject with tcp reset")
		case l.delay > 0:
			rule(&forward, "drop")
			delays[flow{source: from, destination: to}] = l.delay
		}

		if l.loss > 0 {
			rule(&postrouting, "numgen random mod 100 < %d drop", l.loss)
		}
		if l.rate > 0 {
			rule(&postrouting, "limit rate over %d bytes/second drop", l.rate/8)
		}
	}

	if len(delays) > 0 && n.delays == nil {
		err := n.enter(router, func() (err error) {
			n.delays, err = newDelayLine()
			return err
		})
		if err != nil {
			return err
		}
	}

	_, err := n.run(router, exec.Command("nft", "-f", "-"), fmt.Sprintf(`table ip faults
delete table ip faults
table ip faults {
chain forward {
type filter hook forward priority 0
%s}
chain postrouting {
type filter hook postrouting priority 0
%s}
}
`, &forward, &postrouting))
	if n.delays != nil {
		n.delays.table.Store(&delays)
	}
	if len(delays) == 0 {
		err = errors.Join(err, n.closeDelays())
	}
	return err
}

func (n *namespaces) closeDelays() error {
	d := n.delays
	n.delays = nil
	if d == nil {
		return nil
	}
	return d.close()
}

func (n *namespaces) supports(f Feature) error {
	if f == Resets {
		return n.canReset()
	}
	return nil
}

// abort aborts the TCP connections of a host that match a filter, and returns a line for each.
func (n *namespaces) abort(host, filter string) (string, error) {
	return n.run(host, exec.Command("ss", "--kill", "--tcp", "--numeric", "--no-header", "state", "established", filter),
		"")
}

// tryReset aborts a connection, because ss reports no error if the kernel cannot do that.
func (n *namespaces) tryReset() error {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	defer func() { _ = l.Close() }()

	c, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()

	aborted, err := n.abort(ClientHost, "dst "+l.Addr().String())
	if err == nil && !strings.Contains(aborted, l.Addr().String()) {
		return unsupported(Resets, "the kernel was built without CONFIG_INET_DIAG_DESTROY")
	}
	return err
}

func (n *namespaces) reset(host string, peers ...string) error {
	var filters []string
	for _, peer := range peers {
		filters = append(filters, "dst "+n.ips[peer].String())
	}
	_, err := n.abort(host, strings.Join(filters, " or "))
	return err
}

// close leaves the namespaces to the kernel, which deletes them when this process exits. The
// archive may still be using one of them.
func (n *namespaces) close() error {
	errs := []error{n.closeDelays()}
	for _, stop := range n.stopDNS {
		errs = append(errs, stop())
	}
	n.stopDNS = nil
	return errors.Join(errs...)
}
