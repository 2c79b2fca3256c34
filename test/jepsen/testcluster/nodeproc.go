package testcluster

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
	"github.com/stavedb/stave/raftnode"
)

// nodeEnv is set for the process of a node; its value is the node's rerouted network, as
// JSON.
const nodeEnv = "STAVE_TEST_NODE"

// Seams are the values that a node's process must set in raftnode.Config.
type Seams struct {
	Network raftnode.Network
	Disk    *Disk
	Clock   *Clock
}

// NodeSeams returns the seams of this process, and false if no cluster under test
// started it as a node.
func NodeSeams() (Seams, bool, error) {
	v, ok := os.LookupEnv(nodeEnv)
	if !ok {
		return Seams{}, false, nil
	}
	var network rerouted
	if err := json.Unmarshal([]byte(v), &network); err != nil {
		return Seams{}, true, fmt.Errorf("%s: %w", nodeEnv, err)
	}
	return Seams{Network: network, Disk: NewDisk(), Clock: NewClock()}, true, nil
}

// rerouted is TCP whose dials go through the proxies of the parent.
type rerouted struct {
	raftnet.TCP `json:"-"`
	Via         map[string]string
	Greeted     bool // whether its proxies send a byte when the target has accepted the connection
}

// Dial implements raftnode.Network. The proxy always accepts, so only its first byte
// shows whether the other node accepted the connection, refused it or is cut off.
func (r rerouted) Dial(ctx context.Context, addr string) (net.Conn, error) {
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

// Obey runs the actions that it reads from in, one per line, and answers each with one
// line on out. It returns at the end of in, when the parent process has ended.
func (s Seams) Obey(in io.Reader, out io.Writer, node func() *raftnode.Node) error {
	lines := bufio.NewScanner(in)
	for lines.Scan() {
		answer, err := s.obey(strings.Fields(lines.Text()), node())
		if err != nil {
			answer = "error " + err.Error()
		}
		if _, err := fmt.Fprintln(out, answer); err != nil {
			return err
		}
	}
	return lines.Err()
}

func (s Seams) obey(words []string, n *raftnode.Node) (string, error) {
	if len(words) == 0 {
		return "", fmt.Errorf("empty order")
	}
	switch words[0] {
	case "disk":
		return "ok", s.Disk.Set(DiskMode(words[1]))
	case "clock":
		d, err := time.ParseDuration(words[1])
		s.Clock.Jump(d)
		return "ok", err
	case "status":
		if n == nil {
			return "", fmt.Errorf("not open yet")
		}
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		st, err := statusOf(ctx, n, s.Disk)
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
	return "", fmt.Errorf("unknown order %q", words[0])
}
