package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// Shape specifies the number of nodes in a cluster.
type Shape struct {
	Voters int
	// Readers is the number of non-voting members, which replicate the log and serve reads. This
	// package supports readers only for Stave.
	Readers int
}

// Three is the cluster shape used to compare systems.
var Three = Shape{Voters: 3}

// readyTimeout is how long to wait for the nodes to become ready, and leaderTimeout how long to
// wait for a leader. pollEvery is the interval between checks.
const (
	readyTimeout  = 3 * time.Minute
	leaderTimeout = 30 * time.Second
	pollEvery     = 10 * time.Millisecond
)

// Cluster is a running cluster of one of the benchmarked systems. Each cluster has its own
// directory. It is not safe for concurrent use.
type Cluster struct {
	// Kind identifies the system that the cluster runs.
	Kind Kind
	// Access is set if the cluster requires TLS.
	Access   *Access
	launcher []string
	sys      system
	dir      string
	nodes    []*node
	ports    *testkit.Reservation
}

// Start creates a cluster in a subdirectory of parent and waits until every node is ready.
func Start(ctx context.Context, k Kind, p Programs, parent string, shape Shape) (*Cluster, error) {
	sys, err := newSystem(k, p)
	if err != nil {
		return nil, err
	}

	dir, err := os.MkdirTemp(parent, "bench-"+string(k)+"-")
	if err != nil {
		return nil, fmt.Errorf("create directory for %s: %w", k, err)
	}

	c := &Cluster{Kind: k, launcher: p.Launcher, sys: sys, dir: dir}
	size := shape.Voters + shape.Readers
	c.ports, err = testkit.Reserve(size * portsPerNode)
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(dir))
	}

	for i := range size {
		addrs := c.ports.Addrs[i*portsPerNode:]
		n := &node{
			name:         fmt.Sprintf("n%d", i+1),
			reader:       i >= shape.Voters,
			clientPort:   portOf(addrs[0]),
			peerPort:     portOf(addrs[1]),
			auxPort:      portOf(addrs[2]),
			listenerPort: portOf(addrs[3]),
		}
		n.dir = filepath.Join(dir, n.name)
		if err := os.Mkdir(n.dir, 0o755); err != nil {
			return nil, errors.Join(err, c.Close())
		}
		c.nodes = append(c.nodes, n)
	}

	start := c.Run
	if p.Tuning.TLS {
		start = c.runWithTLS
	}
	if err := start(ctx); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	if shape.Readers > 0 {
		if err := c.addReaders(ctx); err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	return c, nil
}

func portOf(addr string) int { return int(netip.MustParseAddrPort(addr).Port()) }

// addReaders adds the readers as members and waits until they are ready.
func (c *Cluster) addReaders(ctx context.Context) error {
	s, ok := c.sys.(staveSystem)
	if !ok {
		return fmt.Errorf("%s does not support read-only nodes", c.Kind)
	}

	for _, n := range c.nodes {
		if !n.reader {
			continue
		}
		add := exec.CommandContext(ctx, s.program, "cluster", "add", n.name+"="+loopback(n.peerPort),
			"--endpoints", c.Endpoints()[0])
		if out, err := add.CombinedOutput(); err != nil {
			return fmt.Errorf("add %s: %w: %s", n.name, err, out)
		}
	}
	return c.Ready(ctx, true)
}

// Endpoints returns the client addresses in node order.
func (c *Cluster) Endpoints() []string {
	out := make([]string, len(c.nodes))
	for i, n := range c.nodes {
		port := n.clientPort
		if c.Kind == Listener {
			port = n.listenerPort
		}
		out[i] = loopback(port)
	}
	return out
}

// API returns a Stave node's gRPC address, even if Endpoints returns those of the ZooKeeper listeners.
func (c *Cluster) API(i int) string { return loopback(c.nodes[i].clientPort) }

// PID returns the ID of a node's process.
func (c *Cluster) PID(i int) int { return c.nodes[i].pid }

// HTTP returns a Stave node's HTTP address, at which the node serves profiles.
func (c *Cluster) HTTP(i int) string { return loopback(c.nodes[i].auxPort) }

// Run starts the nodes that are not running and waits until every voter is ready.
func (c *Cluster) Run(ctx context.Context) error {
	for i := range c.nodes {
		if err := c.launch(i); err != nil {
			return err
		}
	}
	return c.Ready(ctx, false)
}

func (c *Cluster) launch(i int) error {
	n := c.nodes[i]
	if n.proc != nil && n.proc.IsRunning() {
		return nil
	}
	args, err := c.sys.command(c.nodes, i)
	if err != nil {
		return err
	}
	return n.start(slices.Concat(c.launcher, args))
}

// Ready waits until every voter is ready. If the readers argument is true, it also waits for every
// non-voter. If a node exits during the wait, the error includes the end of that node's log.
func (c *Cluster) Ready(ctx context.Context, readers bool) error {
	ctx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	errs := make([]error, len(c.nodes))
	var group sync.WaitGroup
	for i, n := range c.nodes {
		if !n.reader || readers {
			group.Go(func() { errs[i] = c.awaitNode(ctx, n) })
		}
	}
	group.Wait()
	return errors.Join(errs...)
}

func (c *Cluster) awaitNode(ctx context.Context, n *node) error {
	for {
		try, cancel := context.WithTimeout(ctx, probeTimeout)
		err := c.sys.checkReady(try, n)
		cancel()
		if err == nil {
			return nil
		}

		select {
		case <-time.After(pollEvery):
		case <-n.proc.Exited():
			return fmt.Errorf("%s node %s exited: %s", c.Kind, n.name, n.proc.LogTail())
		case <-ctx.Done():
			return fmt.Errorf("%s node %s is not ready: %w", c.Kind, n.name, err)
		}
	}
}

// Kill sends SIGKILL to one node.
func (c *Cluster) Kill(i int) { c.nodes[i].proc.Kill() }

// Pause stops one node for the given time, or until ctx is done.
func (c *Cluster) Pause(ctx context.Context, i int, d time.Duration) error {
	proc := c.nodes[i].proc
	if err := proc.Signal(syscall.SIGSTOP); err != nil {
		return err
	}
	interrupted := platform.Sleep(ctx, d)
	resumeErr := proc.Signal(syscall.SIGCONT)
	return errors.Join(interrupted, resumeErr)
}

// IsRunning reports whether a node's process is running.
func (c *Cluster) IsRunning(i int) bool { return c.nodes[i].proc.IsRunning() }

// Term returns a node's Raft term or ZooKeeper epoch, which grows with every election.
func (c *Cluster) Term(ctx context.Context, i int) (int64, error) { return c.sys.term(ctx, c.nodes[i]) }

// Stop shuts down all nodes gracefully. Their data is kept for the next Run.
func (c *Cluster) Stop() {
	var group sync.WaitGroup
	for _, n := range c.nodes {
		if n.proc != nil {
			group.Go(n.stop)
		}
	}
	group.Wait()
}

// Close kills all nodes and removes their data.
func (c *Cluster) Close() error {
	var group sync.WaitGroup
	for _, n := range c.nodes {
		if n.proc != nil {
			group.Go(n.proc.Kill)
		}
	}
	group.Wait()
	return errors.Join(c.ports.Close(), os.RemoveAll(c.dir))
}

// Resident returns the resident memory of every node in bytes.
func (c *Cluster) Resident() ([]int64, error) { return c.memory("VmRSS") }

// PeakResident returns the highest resident memory of every node since it was started, in bytes.
func (c *Cluster) PeakResident() ([]int64, error) { return c.memory("VmHWM") }

func (c *Cluster) memory(field string) ([]int64, error) {
	var out []int64
	for _, n := range c.nodes {
		b, err := n.memory(field)
		if err != nil {
			return nil, err
		}
		out = append(out, b)
	}
	return out, nil
}

// CPUTime returns the CPU time that each node has used.
func (c *Cluster) CPUTime() ([]time.Duration, error) {
	var out []time.Duration
	for _, n := range c.nodes {
		d, err := ProcessCPUTime(n.pid)
		if err != nil {
			return nil, err
		}
		out = append(out, d)
	}
	return out, nil
}

// CountWakeups returns a function that reports how often the threads of all nodes have slept since
// this call (their voluntary context switches). Threads that have exited are not counted.
func (c *Cluster) CountWakeups() func() int64 {
	read := func() map[string]int64 {
		out := map[string]int64{}
		for _, n := range c.nodes {
			threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", n.pid)) // a valid pattern
			for _, path := range threads {
				if count, err := statusField(path, "voluntary_ctxt_switches"); err == nil {
					out[path] = count
				}
			}
		}
		return out
	}

	before := read()
	return func() (sum int64) {
		for thread, count := range read() {
			sum += count - before[thread]
		}
		return sum
	}
}

// Leader waits until exactly one node reports that it is the leader, and returns its index.
func (c *Cluster) Leader(ctx context.Context) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, leaderTimeout)
	defer cancel()

	for {
		var leaders []int
		for i, n := range c.nodes {
			if c.sys.isLeader(ctx, n) {
				leaders = append(leaders, i)
			}
		}

		if len(leaders) == 1 {
			return leaders[0], nil
		}

		select {
		case <-time.After(pollEvery):
		case <-ctx.Done():
			return 0, fmt.Errorf("find the leader of %s: %w", c.Kind, ctx.Err())
		}
	}
}

// Snapshots returns, for each node, the modification times of its snapshot files by path.
func (c *Cluster) Snapshots() []map[string]time.Time {
	out := make([]map[string]time.Time, len(c.nodes))
	for i, n := range c.nodes {
		out[i] = map[string]time.Time{}
		paths, _ := filepath.Glob(filepath.Join(n.dir, "data", c.sys.snapshotPattern())) // the pattern is valid
		for _, path := range paths {
			if info, err := os.Stat(path); err == nil { // a node deletes its old snapshots
				out[i][path] = info.ModTime()
			}
		}
	}
	return out
}

// Logged reports whether the log of any node contains the given text.
func (c *Cluster) Logged(text string) bool {
	return slices.ContainsFunc(c.nodes, func(n *node) bool {
		b, err := os.ReadFile(n.logPath())
		return err == nil && strings.Contains(string(b), text)
	})
}

// Metrics reads the metrics of a Stave node. The returned function adds up the samples whose lines
// start with a regular expression.
func (c *Cluster) Metrics(ctx context.Context, i int) (func(pattern string) float64, error) {
	b, err := c.nodes[i].fetch(ctx, "/metrics")
	return func(pattern string) (sum float64) {
		for _, m := range regexp.MustCompile(`(?m)^`+pattern+`.* (\S+)$`).FindAllSubmatch(b, -1) {
			v, _ := strconv.ParseFloat(string(m[len(m)-1]), 64) // a sample ends with a number
			sum += v
		}
		return sum
	}, err
}

// Profile returns a CPU profile of a Stave node. Its duration is d, rounded down to whole seconds
// but at least one second.
func (c *Cluster) Profile(ctx context.Context, i int, d time.Duration) ([]byte, error) {
	return c.nodes[i].fetch(ctx, fmt.Sprintf("/debug/pprof/profile?seconds=%d", max(1, int(d.Seconds()))))
}

// HeapProfile returns a profile of the live heap of a Stave node.
func (c *Cluster) HeapProfile(ctx context.Context, i int) ([]byte, error) {
	return c.nodes[i].fetch(ctx, "/debug/pprof/heap?gc=1")
}

func loopback(port int) string { return fmt.Sprintf("127.0.0.1:%d", port) }
