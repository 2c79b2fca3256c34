package chaos

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"os/signal"
	"sync/atomic"
	"syscall"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/cli"
	"github.com/stavedb/stave/internal/server/seams"
	"github.com/stavedb/stave/internal/testing/tabletserver"
	"github.com/stavedb/stave/raftnode"
)

// RunIfChild does the work of a child process and exits, if this process is a worker, a node or a
// tablet server. Otherwise, it returns. A binary that calls Run or Self must call RunIfChild first.
func RunIfChild() {
	child, inCluster, err := cluster.NodeSeams()
	if err != nil {
		exit(err)
	}

	switch {
	case inCluster && os.Args[1] == tabletserver.Subcommand:
		err = serveReplica(child, os.Args[2])
	case inCluster:
		err = serveWithSeams(child, os.Args[1:])
	case len(os.Args) == 2 && os.Args[1] == probeArg:
		err = cluster.CheckNamespaces()
	case len(os.Args) == 3 && os.Args[1] == cluster.MachineArg:
		err = cluster.RunMachine(os.Args[2])
	case len(os.Args) == 3 && os.Args[1] == workerArg:
		err = work(os.Args[2])
	default:
		return
	}
	exit(err)
}

func exit(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

// Self returns a command that runs this binary. It is meant for cluster.Config.Command.
func Self(_ string, args ...string) *exec.Cmd {
	self, err := os.Executable()
	cmd := exec.Command(self, args...)
	if err != nil {
		cmd.Err = err
	}
	return cmd
}

// serveReplica runs a tablet server until it receives SIGTERM or its parent exits.
func serveReplica(child cluster.Seams, config string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	var cfg tabletserver.Config
	if err := json.Unmarshal([]byte(config), &cfg); err != nil {
		return err
	}
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin) // an error also means that the parent is gone
		stop()
	}()
	return tabletserver.Serve(ctx, cfg, child.Network, slog.New(slog.NewTextHandler(os.Stderr, nil)))
}

// serveWithSeams runs "stave server" with the given fault injection hooks.
func serveWithSeams(child cluster.Seams, args []string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()

	var started atomic.Pointer[stave.Server]
	go func() {
		// No more commands arrive after the parent has exited.
		child.ServeControl(os.Stdin, os.Stdout, func() *raftnode.Node {
			if s := started.Load(); s != nil {
				return s.Node()
			}
			return nil
		})
		stop()
	}()

	start := func(ctx context.Context, cfg stave.Config) (*stave.Server, error) {
		ctx = seams.With(ctx, seams.Set{Network: child.Network, Faults: child.Disk, Clock: child.Clock})
		s, err := stave.Start(ctx, cfg)
		started.Store(s)
		return s, err
	}

	process := cli.Process{Stdout: os.Stderr, Stderr: os.Stderr, LookupEnv: os.LookupEnv, Start: start}
	if code := cli.Run(ctx, process, args); code != 0 {
		return fmt.Errorf("node exited with code %d", code)
	}
	return nil
}
