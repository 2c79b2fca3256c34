// Command bench runs the benchmarks that need server processes. Run it in the repository's root, or
// through "make bench".
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"

	"github.com/stavedb/stave/bench/cluster"
	"github.com/stavedb/stave/bench/failover"
	"github.com/stavedb/stave/bench/features"
	"github.com/stavedb/stave/bench/fleet"
	"github.com/stavedb/stave/bench/peers"
	"github.com/stavedb/stave/bench/reshard"
	"github.com/stavedb/stave/bench/scaling"
)

const usage = `Usage: bench SUBCOMMAND [flags]

  peers      compare Stave with etcd and ZooKeeper
  fleet      compare the systems with thousands of separate clients
  scaling    measure clusters and states of increasing size
  features   measure each feature through each interface, at two sizes
  failover   measure the effects of a tablet server's failure
  reshard    measure a reshard of examples/kvstore
  slowsync   run any command with delayed syncs

'bench SUBCOMMAND -help' lists the flags.
`

var subcommands = map[string]func(ctx context.Context, args []string) error{
	"peers":    peers.Run,
	"fleet":    fleet.Run,
	"scaling":  scaling.Run,
	"features": features.Run,
	"failover": failover.Run,
	"reshard":  reshard.Run,
	"slowsync": runSlowSync,
}

func main() {
	if len(os.Args) < 2 || subcommands[os.Args[1]] == nil {
		fmt.Fprint(os.Stderr, usage)
		os.Exit(2)
	}
	name := os.Args[1]

	ctx, stop := cluster.SignalContext()
	err := subcommands[name](ctx, os.Args[2:])
	stop()
	if err == nil {
		return
	}

	// An exit error that is not wrapped comes from a child that did the subcommand's work, and that has
	// already reported its failure.
	exit, ok := errors.AsType[*exec.ExitError](err)
	if ok && err == error(exit) && exit.Exited() {
		os.Exit(exit.ExitCode())
	}
	fmt.Fprintf(os.Stderr, "bench %s: %v\n", name, err)
	os.Exit(1)
}
