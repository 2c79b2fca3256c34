// Package clients checks that ZooKeeper's client libraries keep their connection to Stave under backpressure.
package clients

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	gozk "github.com/go-zookeeper/zk"

	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/testing/testkit"
	zk "github.com/stavedb/stave/internal/testing/testzk"
	"github.com/stavedb/stave/test/interop/internal/ensemble"
	"github.com/stavedb/stave/test/interop/internal/maven"
	"github.com/stavedb/stave/test/interop/internal/summary"
	"github.com/stavedb/stave/test/interop/internal/venv"
)

// burst is a number of creates that one session issues at once.
type burst struct {
	timeout      time.Duration
	count, bytes int
	// stall is how long the node has no memory for them.
	stall time.Duration
}

type outcome struct {
	failed       int
	disconnected bool
}

// A library connects, calls connected, and then runs the burst.
type library func(t *testing.T, addr string, b burst, connected func()) outcome

func TestBackpressure_KeepsConnection(t *testing.T) {
	summary.Verdict(t, "aiozk, kazoo, the Java client and go-zookeeper keep their connection under backpressure")
	if testing.Short() {
		t.Skip("installs and runs four clients")
	}

	libraries := map[string]library{"aiozk": python("aiozk"), "kazoo": python("kazoo"), "java": runJava, "go": runGo}
	bursts := map[string]burst{
		"pipeline": {timeout: 40 * time.Second, count: 40_000},
		"stall":    {timeout: 9 * time.Second, count: 300, bytes: 8 << 10, stall: 12 * time.Second},
	}
	for libraryName, run := range libraries {
		for burstName, b := range bursts {
			t.Run(libraryName+"/"+burstName, func(t *testing.T) {
				e := testkit.Must(ensemble.Start(t.Context(), ensemble.Config{System: ensemble.Stave, Dir: t.TempDir()}))(t)
				defer e.Close()

				var start time.Time
				got := run(t, e.Addrs()[0], b, func() {
					start = time.Now()
					if b.stall > 0 {
						exhaustMemory(t, e.Addrs()[0], b.stall)
					}
				})
				if got != (outcome{}) {
					t.Errorf("%d of %d creates failed; disconnected: %t", got.failed, b.count, got.disconnected)
				}
				if took := time.Since(start); took < b.stall {
					t.Errorf("the creates took %s, so the stall of %s did not delay them", took, b.stall)
				}
			})
		}
	}
}

// exhaustMemory makes this host's large requests wait for the given time. It sends the headers of more maximum-size
// writes than the node has memory for.
func exhaustMemory(t *testing.T, addr string, d time.Duration) {
	const setData = 5
	var conns []net.Conn
	for range 200 {
		conn := testkit.Must(net.Dial("tcp", addr))(t)
		session := testkit.Must(zk.Connect(conn, zk.Session{Timeout: 10 * time.Minute}))(t)
		t.Cleanup(session.Close)
		testkit.Must(conn.Write(zk.Encode(int32(znode.MaxDataBytes), int32(1), int32(setData))))(t)
		conns = append(conns, conn)
	}

	release := time.AfterFunc(d, func() {
		for _, conn := range conns {
			_ = conn.Close() // the node may have closed it
		}
	})
	t.Cleanup(func() { release.Stop() })
}

func python(name string) library {
	return func(t *testing.T, addr string, b burst, connected func()) outcome {
		bin := testkit.Must(venv.Install(t.Context(), "testdata/requirements.txt"))(t)
		return runProgram(t, []string{filepath.Join(bin, "python"), "testdata/burst.py", name, addr}, b, connected)
	}
}

func runJava(t *testing.T, addr string, b burst, connected func()) outcome {
	dependencies := testkit.Must(ensemble.ZooKeeperClassPath(t.Context(), ensemble.ZooKeeper396))(t)
	classPath := testkit.Must(maven.Compile(t.Context(), dependencies, "testdata/java"))(t)
	return runProgram(t, []string{"java", "-cp", classPath.String(), "Burst", addr}, b, connected)
}

// runProgram runs a client that prints "connected", waits for a line of input, and then prints its outcome.
func runProgram(t *testing.T, command []string, b burst, connected func()) (got outcome) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()

	args := slices.Concat(command[1:], []string{fmt.Sprint(b.timeout.Seconds()), fmt.Sprint(b.count), fmt.Sprint(b.bytes)})
	cmd := exec.CommandContext(ctx, command[0], args...)
	cmd.Stderr = t.Output()
	in := testkit.Must(cmd.StdinPipe())(t)
	out := bufio.NewReader(testkit.Must(cmd.StdoutPipe())(t))
	testkit.NoError(t, cmd.Start())
	defer func() {
		cancel()
		_ = cmd.Wait() // it was killed
	}()

	testkit.Must(fmt.Fscanf(out, "connected\n"))(t)
	connected()
	testkit.Must(fmt.Fprintln(in))(t)
	testkit.Must(fmt.Fscan(out, &got.failed, &got.disconnected))(t)
	return got
}

func runGo(t *testing.T, addr string, b burst, connected func()) outcome {
	var disconnected atomic.Bool
	observe := gozk.WithEventCallback(func(e gozk.Event) {
		if e.State == gozk.StateDisconnected {
			disconnected.Store(true)
		}
	})
	conn, _, err := gozk.Connect([]string{addr}, b.timeout, observe)
	testkit.NoError(t, err)
	defer conn.Close()

	_, _, err = conn.Exists("/")
	testkit.NoError(t, err)
	connected()

	var failed atomic.Int64
	var creates sync.WaitGroup
	for i := range b.count {
		creates.Go(func() {
			if _, err := conn.Create(fmt.Sprint("/", i), make([]byte, b.bytes), 0, gozk.WorldACL(gozk.PermAll)); err != nil {
				failed.Add(1)
			}
		})
	}
	creates.Wait()
	return outcome{failed: int(failed.Load()), disconnected: disconnected.Load()}
}
