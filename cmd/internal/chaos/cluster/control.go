package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/rpc"
	"net/rpc/jsonrpc"
	"os"
	"runtime"
	"time"

	"github.com/stavedb/stave/internal/testing/testdisk"
	"github.com/stavedb/stave/raftnode"
)

// A Cluster controls a node process with JSON-RPC on the process's standard input and output, which no
// network fault affects. Calls run concurrently. The status of a busy node takes up to readyTimeout, so if calls
// took turns, two pollers would build a backlog in which every call times out.

const (
	controlServiceName = "Node"
	// readyTimeout is how long a status waits for the node to confirm that it is ready.
	readyTimeout = time.Second
	// actionTimeout is how long a process may take to inject a fault.
	actionTimeout = 5 * time.Second
)

// ServeControl serves the calls of the parent process. It returns when the input reaches EOF, which means that
// the parent has exited. The node function returns nil until the node is open.
func (s Seams) ServeControl(in io.ReadCloser, out io.WriteCloser, node func() *raftnode.Node) {
	server := rpc.NewServer()
	_ = server.RegisterName(controlServiceName, &controlService{seams: s, node: node}) // it has suitable methods
	server.ServeCodec(jsonrpc.NewServerCodec(pipePair{in, out}))
}

// controlService has the methods that the parent process calls. Package rpc dictates their signatures.
type controlService struct {
	seams Seams
	node  func() *raftnode.Node
}

// SetDisk changes the mode of the node's disk.
func (c *controlService) SetDisk(mode testdisk.Mode, _ *struct{}) error {
	return c.seams.Disk.Set(mode)
}

// JumpClock moves the node's clock.
func (c *controlService) JumpClock(by time.Duration, _ *struct{}) error {
	c.seams.Clock.Jump(by)
	return nil
}

// Status reports the status of the node and of its process.
func (c *controlService) Status(_ struct{}, reply *Status) error {
	n := c.node()
	if n == nil {
		return errors.New("node is not open yet")
	}

	ctx, cancel := context.WithTimeout(context.Background(), readyTimeout)
	defer cancel()

	st, err := statusOf(ctx, n, c.seams.Disk.Counts())
	if err != nil {
		return err
	}

	st.Ready = n.Ready(ctx) == nil
	st.Goroutines = runtime.NumGoroutine()
	if fds, err := os.ReadDir("/proc/self/fd"); err == nil {
		st.Files = len(fds)
	}

	*reply = st
	return nil
}

// pipePair joins two pipes into a connection.
type pipePair struct {
	io.ReadCloser
	io.WriteCloser
}

func (p pipePair) Close() error { return errors.Join(p.WriteCloser.Close(), p.ReadCloser.Close()) }

// newControlClient returns a client for a process with the given standard output and input. It owns both.
func newControlClient(stdout io.ReadCloser, stdin io.WriteCloser) *rpc.Client {
	return jsonrpc.NewClient(pipePair{stdout, stdin})
}

// callControl calls a method of a process's controlService, and waits for its reply of type R.
func callControl[R any](ctx context.Context, p *proc, id, method string, argument any) (R, error) {
	var none R
	child, err := p.get(id)
	if err != nil {
		return none, err
	}

	reply := new(R)
	call := child.control.Go(controlServiceName+"."+method, argument, reply, nil)
	select {
	case <-call.Done:
	case <-ctx.Done():
		return none, fmt.Errorf("%s is not responding: %w", id, ctx.Err())
	}

	if call.Error != nil {
		return none, fmt.Errorf("%s: %w", id, call.Error)
	}
	return *reply, nil
}

// act calls a method that injects a fault.
func (p *proc) act(id, method string, argument any) error {
	ctx, cancel := context.WithTimeout(context.Background(), actionTimeout)
	defer cancel()

	_, err := callControl[struct{}](ctx, p, id, method, argument)
	return err
}
