package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"syscall"
	"time"

	"github.com/stavedb/stave/internal/consensus/raftnet"
	"github.com/stavedb/stave/internal/testing/testdisk"
	"github.com/stavedb/stave/internal/testing/world"
	"github.com/stavedb/stave/raftnode"
)

// nodeEnv is the environment variable that marks a node process. Its value is the node's
// proxiedNetwork, encoded as JSON.
const nodeEnv = "STAVE_TEST_NODE"

// Seams contains the fault injection hooks that a node process must set in raftnode.Config.
type Seams struct {
	Network raftnode.Network
	Disk    *testdisk.Disk
	Clock   *world.Clock
}

// NodeSeams returns the seams of this process. It returns false if the process was not started by a
// Cluster.
func NodeSeams() (Seams, bool, error) {
	v, ok := os.LookupEnv(nodeEnv)
	if !ok {
		return Seams{}, false, nil
	}
	var network proxiedNetwork
	if err := json.Unmarshal([]byte(v), &network); err != nil {
		return Seams{}, true, fmt.Errorf("%s: %w", nodeEnv, err)
	}
	return Seams{Network: network, Disk: &testdisk.Disk{}, Clock: world.NewClock()}, true, nil
}

// proxiedNetwork is a TCP network that dials through the proxies of the parent process.
type proxiedNetwork struct {
	raftnet.TCP `json:"-"`
	Via         map[string]string
	Greeted     bool // whether the proxies send one byte after the target accepts the connection
}

// Dial implements raftnode.Network. The proxy accepts every connection, even if the peer is down or
// partitioned. Dial therefore waits for the byte that the proxy sends once the peer has accepted
// the connection.
func (r proxiedNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	via, ok := r.Via[addr]
	if !ok {
		return r.TCP.Dial(ctx, addr)
	}

	c, err := r.TCP.Dial(ctx, via)
	if err != nil || !r.Greeted {
		return c, err
	}

	stop := context.AfterFunc(ctx, func() { _ = c.SetReadDeadline(time.Now()) })
	_, err = c.Read(make([]byte, 1))
	if !stop() {
		err = context.Cause(ctx)
	} else if err != nil {
		err = syscall.ECONNREFUSED
	}
	if err != nil {
		_ = c.Close()
		return nil, &net.OpError{Op: "dial", Net: "tcp", Addr: c.RemoteAddr(), Err: err}
	}
	return c, nil
}
