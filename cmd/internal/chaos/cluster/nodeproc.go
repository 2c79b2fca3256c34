package cluster

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"runtime"
	"strings"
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

// ServeControl reads control commands, one per line, and writes a one-line response for each
// command. It returns when the input reaches EOF, which means that the parent process has exited.
func (s Seams) ServeControl(in io.Reader, out io.Writer, node func() *raftnode.Node) error {
	lines := bufio.NewScanner(in)
	for lines.Scan() {
		response, err := s.execute(strings.Fields(lines.Text()), node())
		if err != nil {
			response = "error " + err.Error()
		}
		if _, err := fmt.Fprintln(out, response); err != nil {
			return err
		}
	}
	return lines.Err()
}

func (s Seams) execute(words []string, n *raftnode.Node) (string, error) {
	if len(words) == 0 {
		return "", fmt.Errorf("empty control command")
	}

	switch words[0] {
	case "disk":
		return "ok", s.Disk.Set(testdisk.Mode(words[1]))
	case "clock":
		d, err := time.ParseDuration(words[1])
		s.Clock.Jump(d)
		return "ok", err
	case "status":
		if n == nil {
			return "", fmt.Errorf("node is not open yet")
		}

		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()

		st, err := statusOf(ctx, n, s.Disk.Counts())
		if err != nil {
			return "", err
		}

		st.Ready = n.Ready(ctx) == nil
		st.Goroutines = runtime.NumGoroutine()
		if fds, err := os.ReadDir("/proc/self/fd"); err == nil {
			st.Files = len(fds)
		}

		b, err := json.Marshal(st)
		return string(b), err
	}
	return "", fmt.Errorf("unknown control command %q", words[0])
}
