package testcluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/internal/server/seams"
	"github.com/stavedb/stave/internal/testing/memnet"
)

// Program is the main function of a host. It must return when ctx is done.
type Program func(ctx context.Context, p *Process) error

// programHost is a host that runs a Program. Only the test's goroutine changes it.
type programHost struct {
	program Program
	index   int
	dir     string
	starts  int
	process atomic.Pointer[Process] // nil while the host is stopped
}

// Process is one run of a Program. Its methods are safe for concurrent use.
type Process struct {
	Name      string
	Index     int
	Dir       string
	Endpoints []string
	// Node is the configuration for a node on this host.
	Node stave.Config

	network *memnet.Host
	// isDead cuts the process off for good. Its goroutines cannot be killed, and may outlive the next start.
	isDead atomic.Bool
	server atomic.Pointer[stave.Server]
	stop   context.CancelFunc
	exited chan struct{}
	// err is valid once exited is closed. isUnexpected is set if the program returned before it was told to.
	err          error
	isUnexpected bool
}

var errDead = fmt.Errorf("the process has exited: %w", net.ErrClosed)

// Listen implements raftnode.Network. An address without a host refers to this one.
func (p *Process) Listen(addr string) (net.Listener, error) {
	if p.isDead.Load() {
		return nil, errDead
	}
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, err
	}
	if host != "" && host != p.Name {
		return nil, fmt.Errorf("listen on %s: this host is %s", addr, p.Name)
	}
	return p.network.Listen(net.JoinHostPort(p.Name, port))
}

// Dial implements raftnode.Network.
func (p *Process) Dial(ctx context.Context, addr string) (net.Conn, error) {
	if p.isDead.Load() {
		return nil, errDead
	}
	conn, err := p.network.Dial(ctx, addr)
	if err == nil && p.isDead.Load() {
		return nil, errors.Join(errDead, conn.Close())
	}
	return conn, err
}

func (p *Process) hasExited() bool {
	select {
	case <-p.exited:
		return true
	default:
		return false
	}
}

// AddHost starts a program on a host. If the cluster has a stopped node of that name, the program takes its place.
func (c *Cluster) AddHost(name string, program Program) {
	c.t.Helper()
	isNode := slices.Contains(c.ids, name)
	if name == "" || c.program(name) != nil || c.servers[name] != nil {
		c.t.Fatalf("stavetest: the host name %q is empty or in use", name)
	}
	synctest.Wait() // it panics outside a bubble, where a crash could not be simulated

	dir := c.newDir()
	c.mu.Lock()
	if !isNode {
		c.addHost(name)
	}
	c.programs[name] = &programHost{program: program, index: len(c.programs), dir: dir}
	c.mu.Unlock()
	c.startProgram(name)
}

// newDir returns a directory that is only removed after all programs have returned.
func (c *Cluster) newDir() string {
	c.t.Helper()
	dir, err := os.MkdirTemp(c.dir, "host")
	if err != nil {
		c.t.Fatalf("stavetest: %v", err)
	}
	return dir
}

func (c *Cluster) program(name string) *programHost {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.programs[name]
}

// RunningHosts returns the hosts whose programs are running. It is safe for concurrent use.
func (c *Cluster) RunningHosts() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.DeleteFunc(slices.Sorted(maps.Keys(c.programs)), func(name string) bool {
		p := c.programs[name].process.Load()
		return p == nil || p.hasExited()
	})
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
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.DeleteFunc(slices.Sorted(maps.Keys(c.programs)), func(name string) bool {
		p := c.programs[name].process.Load()
		return p == nil || !p.hasExited()
	})
}

// Dir returns the current data directory of a node or a host.
func (c *Cluster) Dir(name string) string {
	c.t.Helper()
	c.check(name)
	if h := c.program(name); h != nil {
		return h.dir
	}
	return c.Configs[name].Dir
}

func (c *Cluster) startProgram(name string) {
	h := c.program(name)
	h.starts++
	p := &Process{
		Name: name, Index: h.index, Dir: h.dir, Endpoints: c.Endpoints(), network: c.Network.Host(name),
		exited: make(chan struct{}),
	}

	var isInitialMember bool
	p.Node, isInitialMember = c.Configs[name]
	if !isInitialMember {
		p.Node = stave.Config{ID: name, RaftAddr: name + ":7601", APIAddr: name + ":7401", Join: p.Endpoints}
	}
	p.Node.Dir = filepath.Join(h.dir, "node")

	// After a crash, the network lets a host dial again once it has listened.
	if l, err := p.Listen(":0"); err == nil {
		_ = l.Close() // it has no connections
	}

	started := func(server any) { p.server.Store(server.(*stave.Server)) }
	ctx := seams.With(context.Background(), seams.Set{Network: p, OnStart: started})
	ctx, p.stop = context.WithCancel(ctx)
	h.process.Store(p)
	c.processes.Go(func() {
		defer close(p.exited)
		p.err = h.program(ctx, p)
		p.isUnexpected = ctx.Err() == nil
		if p.isUnexpected {
			c.t.Logf("stavetest: the program on %s has exited: %v", name, p.err)
			if isInitialMember && p.server.Load() == nil {
				c.t.Log("stavetest: a node only uses the simulated network if stave.Start gets the program's context")
			}
			c.disconnect(p)
		}
	})
}

// disconnect closes the listeners and connections of a process, as the kernel would.
func (c *Cluster) disconnect(p *Process) {
	if wasDead := p.isDead.Swap(true); !wasDead {
		c.Network.Crash(p.Name)
	}
}

// AwaitExit waits until a host's program returns by itself, and returns its error. The host is then stopped.
func (c *Cluster) AwaitExit(name string) error {
	c.t.Helper()
	h := c.program(name)
	if h == nil || h.process.Load() == nil {
		c.t.Fatalf("stavetest: %q is not a host that has been started", name)
	}

	p := h.process.Swap(nil)
	defer p.stop()
	select {
	case <-p.exited:
	case <-time.After(timeout):
		c.t.Fatalf("stavetest: the program on %s has not exited within %s", name, timeout)
	}
	c.disconnect(p)
	return p.err
}

func (c *Cluster) stopProgram(name string) {
	c.t.Helper()
	p := c.program(name).process.Load()
	if p == nil {
		return
	}

	p.stop()
	if err := c.AwaitExit(name); err != nil && !errors.Is(err, context.Canceled) {
		c.t.Fatalf("stavetest: stop %s: %v", name, err)
	}
}

// crashProgram gives the next process a copy of the files, because the old one still runs its shutdown code.
func (c *Cluster) crashProgram(name string) {
	c.t.Helper()
	h := c.program(name)
	synctest.Wait() // no file is changing now
	p := h.process.Swap(nil)
	if p == nil {
		return
	}
	defer p.stop()

	h.dir = c.newDir()
	if err := os.CopyFS(h.dir, os.DirFS(p.Dir)); err != nil {
		c.t.Fatalf("stavetest: crash %s: %v", name, err)
	}
	c.disconnect(p)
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
	var running []*Process
	for _, h := range c.programs {
		if p := h.process.Swap(nil); p != nil {
			p.stop()
			running = append(running, p)
		}
	}

	c.processes.Wait()
	for _, p := range running {
		c.disconnect(p)
		if p.isUnexpected && p.err != nil {
			c.t.Errorf("stavetest: the program on %s has failed: %v", p.Name, p.err)
		}
	}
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
