package cli

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/spf13/pflag"

	"github.com/stavedb/stave/raftnode"
	"github.com/stavedb/stave/test/jepsen/testcluster"
	"github.com/stavedb/stave/test/jepsen/testtablet"
)

// TestMain is also the main function of the processes of a test cluster. These are nodes, which run
// the server of this program with simulated faults of disk and clock, and tablet servers. With
// programEnv, the process is the program itself.
func TestMain(m *testing.M) {
	if _, program := os.LookupEnv(programEnv); program {
		os.Exit(Main())
	}
	seams, isNode, err := testcluster.NodeSeams()
	if !isNode {
		if err := flag.Set("test.parallel", "8"); err != nil { // the tests mostly wait
			panic(err)
		}
		os.Exit(m.Run())
	}
	switch {
	case err != nil:
	case os.Args[1] == testtablet.Verb:
		err = testtablet.Serve(seams.Network.Dial, os.Args[2:])
	default:
		err = runSeamed(seams, os.Args[1:])
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "node:", err)
		os.Exit(1)
	}
	os.Exit(0)
}

// programEnv makes a process of this test binary run as "stave".
const programEnv = "STAVE_TEST_PROGRAM"

// runSeamed is "stave server" with seams for simulated faults.
func runSeamed(seams testcluster.Seams, args []string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	a := &app{errs: os.Stderr, env: os.LookupEnv}
	var f serverFlags
	flags := pflag.NewFlagSet("node", pflag.ContinueOnError)
	f.define(flags)
	if err := flags.Parse(args[1:]); err != nil {
		return err
	}
	cfg, err := f.nodeConfig(a)
	if err != nil {
		return err
	}
	cfg.raft.Network, cfg.raft.Faults, cfg.raft.Clock = seams.Network, seams.Disk, seams.Clock
	a.tuneMemory()
	var open atomic.Pointer[raftnode.Node]
	go func() {
		_ = seams.Obey(os.Stdin, os.Stdout, open.Load) //nolint:errcheck // no more commands arrive after the parent has ended
		stop()
	}()
	n, err := openNode(ctx, cfg)
	if err != nil {
		if ctx.Err() != nil {
			return nil //nolint:nilerr // interrupted while the node waited
		}
		return err
	}
	open.Store(n.node)
	return errors.Join(n.wait(ctx), n.close())
}

// nodeProcess returns the command of a node's process: this test binary.
func nodeProcess(_ string, args ...string) *exec.Cmd {
	self, err := os.Executable()
	if err != nil {
		panic(err)
	}
	return exec.Command(self, args...)
}

// inProcess runs a command line for scripts in this process.
func inProcess(ctx context.Context, in io.Reader, out, errs io.Writer, env map[string]string, dial func(context.Context, string) (net.Conn, error), args []string) int {
	a := &app{in: in, out: out, errs: errs, dial: dial, env: func(k string) (string, bool) {
		v, ok := env[k]
		return v, ok || k == "GOGC" // the test sets its own collector options
	}}
	return a.run(ctx, args)
}
