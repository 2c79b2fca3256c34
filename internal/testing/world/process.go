package world

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"sync/atomic"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/internal/testing/memnet"
)

// Process is one run of a Program. It implements raftnode.Network. Its methods are safe for concurrent use.
type Process struct {
	// Dir is the directory for all files of the process.
	Dir string

	machine *Machine
	boot    string
	cancel  context.CancelFunc
	server  atomic.Pointer[stave.Server]
	crashed chan struct{}
	exited  chan struct{}

	// replacedDir is valid once crashed is closed. It is the real path of Dir if the machine continues with a copy.
	replacedDir string

	// These are valid once exited is closed.
	err          error
	isUnexpected bool

	// mu orders Listen before the release of the network, after which the next process may use it.
	mu        sync.Mutex
	isOffline bool
}

func (p *Process) run(ctx context.Context, program Program) {
	defer close(p.exited)
	defer p.cancel()

	p.err = program(ctx, p)
	p.isUnexpected = ctx.Err() == nil
	p.releaseNetwork((*memnet.Network).CloseAll)

	if p.HasCrashed() && p.replacedDir != "" {
		_ = os.RemoveAll(p.replacedDir) // KillInPlace reports what is left
	}
}

// abandon takes the disk and the network from the process before it learns of the shutdown. It can therefore
// neither respond to the calls in flight nor transfer its leadership.
func (p *Process) abandon() {
	close(p.crashed)
	p.releaseNetwork((*memnet.Network).Disconnect)
	p.cancel()
}

// releaseNetwork closes the listeners and connections of the process, as the kernel would. Only the first call
// has an effect.
func (p *Process) releaseNetwork(release func(n *memnet.Network, host string)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.isOffline {
		p.isOffline = true
		release(p.machine.world.Network, p.machine.Name)
	}
}

func (p *Process) setServer(server any) { p.server.Store(server.(*stave.Server)) }

// Machine returns the machine on which the process runs.
func (p *Process) Machine() *Machine { return p.machine }

// Server returns the node that the program has last started with its context, or nil. The node may be closed.
func (p *Process) Server() *stave.Server { return p.server.Load() }

// HasCrashed reports whether Kill or Crash has ended the process. Its program may still be shutting down.
func (p *Process) HasCrashed() bool { return isClosed(p.crashed) }

// Exited returns a channel that is closed when the program has returned.
func (p *Process) Exited() <-chan struct{} { return p.exited }

// HasExited reports whether the program has returned.
func (p *Process) HasExited() bool { return isClosed(p.exited) }

// Failure returns the error of a program that has returned before its context was canceled, and otherwise nil.
func (p *Process) Failure() error {
	if p.HasExited() && p.isUnexpected {
		return p.err
	}
	return nil
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

var errOffline = fmt.Errorf("the process has exited: %w", net.ErrClosed)

// Listen listens on any address that is not in use.
func (p *Process) Listen(addr string) (net.Listener, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.isOffline {
		return nil, errOffline
	}
	return p.host().Listen(addr)
}

// Dial connects to an address on the world's network.
func (p *Process) Dial(ctx context.Context, addr string) (net.Conn, error) {
	if !p.isOnline() {
		return nil, errOffline
	}

	conn, err := p.host().Dial(ctx, addr)
	if err == nil && !p.isOnline() {
		return nil, errors.Join(errOffline, conn.Close())
	}
	return conn, err
}

func (p *Process) isOnline() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return !p.isOffline
}

func (p *Process) host() *memnet.Host { return p.machine.world.Network.Host(p.machine.Name) }
