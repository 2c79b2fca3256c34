package testcluster

import (
	"context"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/internal/server/seams"
	"github.com/stavedb/stave/internal/testing/world"
)

// Program is the main function of a host. It must return when ctx is done.
type Program func(ctx context.Context, p *Process) error

// programHost is a host that runs a Program. Only the test's goroutine changes it.
type programHost struct {
	program Program
	index   int
	starts  int
}

// Process is one run of a Program. Its methods are safe for concurrent use.
type Process struct {
	*world.Process
	Name      string
	Index     int
	Endpoints []string
	// Node is the configuration for a node on this host.
	Node stave.Config
}

// Listen implements raftnode.Network. An address without a host refers to this one.
func (p *Process) Listen(addr string) (net.Listener, error) {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, err
	}
	if host != "" && host != p.Name {
		return nil, fmt.Errorf("listen on %s: this host is %s", addr, p.Name)
	}
	return p.Process.Listen(net.JoinHostPort(p.Name, port))
}

// AddHost starts a program on a host. If the cluster has a stopped node of that name, the program takes its place.
func (c *Cluster) AddHost(name string, program Program) {
	c.t.Helper()
	isNode := slices.Contains(c.ids, name)
	isRunningNode := isNode && c.server(name) != nil
	if name == "" || c.program(name) != nil || isRunningNode {
		c.t.Fatalf("stavetest: the host name %q is empty or in use", name)
	}
	synctest.Wait() // it panics outside a bubble, where a crash could not stop the program's own writes

	dir, err := os.MkdirTemp(c.dir, "host")
	if err != nil {
		c.t.Fatalf("stavetest: %v", err)
	}
	if !isNode {
		c.addMachine(name)
	}
	c.world.Machine(name).SetDir(dir)

	c.mu.Lock()
	if !isNode {
		c.addHost(name)
	}
	c.programs[name] = &programHost{program: program, index: len(c.programs)}
	c.mu.Unlock()
	c.startProgram(name)
}

func (c *Cluster) program(name string) *programHost {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.programs[name]
}

// programHosts returns the names of the hosts that have a program, in order.
func (c *Cluster) programHosts() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Sorted(maps.Keys(c.programs))
}

// RunningHosts returns the hosts whose programs are running. It is safe for concurrent use.
func (c *Cluster) RunningHosts() []string {
	return slices.DeleteFunc(c.programHosts(), func(name string) bool { return c.runningProcess(name) == nil })
}

// Restarts returns how often programs have been started again on their hosts.
func (c *Cluster) Restarts() (n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, h := range c.programs {
		n += h.starts - 1
	}
	return n
}

// ExitedHosts returns the hosts whose programs have returned by themselves, unless AwaitExit has reported that.
func (c *Cluster) ExitedHosts() []string {
	return slices.DeleteFunc(c.programHosts(), func(name string) bool {
		p := c.world.Machine(name).Process()
		return p == nil || !p.HasExited()
	})
}

// Dir returns the current data directory of a node or a host.
func (c *Cluster) Dir(name string) string {
	c.t.Helper()
	m := c.machine(name)
	if c.program(name) != nil {
		return m.Dir()
	}
	return c.Configs[name].Dir
}

func (c *Cluster) startProgram(name string) {
	h := c.program(name)
	h.starts++
	m := c.world.Machine(name)
	p := &Process{Name: name, Index: h.index, Endpoints: c.Endpoints()}

	var isInitialMember bool
	p.Node, isInitialMember = c.Configs[name]
	if !isInitialMember {
		p.Node = stave.Config{ID: name, RaftAddr: name + ":7601", APIAddr: name + ":7401", Join: p.Endpoints}
	}
	p.Node.Dir = filepath.Join(m.Dir(), "node")

	m.Start(func(ctx context.Context, process *world.Process) error {
		p.Process = process
		environment := seams.From(ctx)
		environment.Network = p

		err := h.program(seams.With(ctx, environment), p)
		if ctx.Err() != nil {
			return err
		}

		c.t.Logf("stavetest: the program on %s has exited: %v", name, err)
		if isInitialMember && p.Server() == nil {
			c.t.Log("stavetest: a node only uses the simulated network if stave.Start gets the program's context")
		}
		return err
	})
}

// AwaitExit waits until a host's program returns by itself, and returns its error. The host is then stopped.
func (c *Cluster) AwaitExit(name string) error {
	c.t.Helper()
	if c.program(name) == nil || c.machine(name).Process() == nil {
		c.t.Fatalf("stavetest: %q is not a host that has been started", name)
	}

	m := c.machine(name)
	select {
	case <-m.Process().Exited():
	case <-time.After(timeout):
		c.t.Fatalf("stavetest: the program on %s has not exited within %s", name, timeout)
	}
	return m.Stop(context.Background())
}

// Wipe crashes a node or a host, and deletes its files.
func (c *Cluster) Wipe(name string) {
	c.t.Helper()
	c.Crash(name)
	dir := c.Dir(name)
	if err := os.RemoveAll(dir); err != nil {
		c.t.Fatalf("stavetest: wipe %s: %v", name, err)
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		c.t.Fatalf("stavetest: wipe %s: %v", name, err)
	}
}

// closePrograms stops all programs at once. It only reports the errors of those that had exited by themselves.
func (c *Cluster) closePrograms() {
	var stopping sync.WaitGroup
	for _, name := range c.programHosts() {
		m := c.world.Machine(name)
		if p := m.Process(); p != nil && p.Failure() != nil {
			c.t.Errorf("stavetest: the program on %s has failed: %v", name, p.Failure())
		}
		stopping.Go(func() { _ = m.Stop(context.Background()) }) // the other hosts may be gone
	}
	stopping.Wait()
}

// Partition drops all packets between hosts of different groups, until Heal is called.
func (c *Cluster) Partition(groups ...[]string) {
	c.t.Helper()
	for i, group := range groups {
		for _, a := range group {
			for _, b := range slices.Concat(groups[:i]...) {
				c.Cut(a, b)
				c.Cut(b, a)
			}
		}
	}
}

// Cut drops all packets from one host to another, until Heal is called.
func (c *Cluster) Cut(from, to string) {
	c.t.Helper()
	c.check(from)
	c.check(to)
	if from == to {
		c.t.Fatalf("stavetest: cannot cut %s off from itself", from)
	}
	c.Network.Cut(from, to)
}
