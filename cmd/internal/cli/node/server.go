package node

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/base/configerr"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/machine"
	"github.com/stavedb/stave/s3backup"
	"github.com/stavedb/stave/staveflag"
)

// ServerCommand returns 'stave server'.
func ServerCommand(inv *command.Invocation) *cobra.Command {
	set := flag.NewFlagSet("server", flag.ContinueOnError)
	flags := staveflag.Define(set)
	c := &cobra.Command{
		Use: "server", Short: "Run a cluster node",
		Annotations: command.WorksOffline(),
		Long: `Run one node of a cluster. Every flag can also be set with an environment variable
(STAVE_RAFT_ADDR for --raft-addr) or in the TOML file given by --config (raft_addr).
Flags take precedence over environment variables, which take precedence over the file.

Without --id, --initial-cluster and --join, the node forms a one-node cluster. Its ID is
"default", and it listens on 127.0.0.1 at ports 7401 (gRPC), 7501 (HTTP) and 7601 (Raft).

A node that is reachable from other machines requires certificates; see 'stave cert'.
Every client then needs a permission, so name yourself with --initial-operator.

A listen address may use port 0, or be fd://N for an inherited listening socket. The
node logs and advertises the actual address.

All initial members must use the same --initial-cluster. A node with a new data
directory waits until all of them have responded. Until then, /livez succeeds on the
HTTP port and /readyz fails. A new cluster, also of one node, then waits for
'stave cluster create', so that the loss of all directories does not start an empty one.

The node tunes the garbage collector to the size of its heap, and releases unused
memory when it is idle. Set GOGC to disable both. It runs two threads of Go code even
on one CPU, unless GOMAXPROCS is set. On Linux, it raises the default timer slack to
1 ms, for which it executes itself again; a slack that was chosen for it stays.`,
		Example: `  stave server --data-dir ./stave-data    # the first time, also: stave cluster create ./stave-data
  stave server --id n1 --data-dir /var/lib/stave --certs-dir /etc/stave/certs --initial-operator alice \
    --raft-addr 10.0.0.1:7601 --api-addr 10.0.0.1:7401 --http-addr 10.0.0.1:7501 \
    --initial-cluster n1=10.0.0.1:7601,n2=10.0.0.2:7601,n3=10.0.0.3:7601`,
		RunE: func(c *cobra.Command, _ []string) error { return serve(c.Context(), inv, set, flags) },
	}

	topics := bridgeFlags(set, flags.Topics(), c.Flags())
	c.SetUsageFunc(func(c *cobra.Command) error {
		c.Print(serverUsage(c, topics))
		return nil
	})
	return c
}

// serve completes the settings, and runs a node with them.
func serve(ctx context.Context, inv *command.Invocation, set *flag.FlagSet, flags *staveflag.Flags) error {
	if err := flags.Fill(inv.LookupEnv); err != nil {
		return localError(err)
	}

	isJSON := set.Lookup("log-format").Value.String() == "json"
	inv.DetachOutput(!isJSON)
	if isJSON {
		inv.ErrorLog = slog.New(slog.NewJSONHandler(inv.Stderr, nil))
	}

	// Log rotation and service managers send SIGHUP to request a reload. The node reloads its files by itself.
	if inv.IsDetached() { // the command runs in a process of its own
		signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
	}
	if err := completeMembership(set); err != nil {
		return err
	}

	var runErr error
	process := staveflag.Process{Stdout: inv.Stdout, Stderr: inv.Stderr, OpenS3: openS3}
	err := flags.Run(ctx, process, func(ctx context.Context, cfg machine.Config) error {
		memory, stopTuning := tuneMemory(inv)
		defer stopTuning()

		cfg.Node.MemoryBytes = memory
		runErr = runServer(ctx, inv, cfg.Node) // it has its exit code already
		return nil
	})
	return errors.Join(runErr, localError(err))
}

func openS3(url string) (stave.BackupStore, error) { return s3backup.Open(url) }

// localError gives an error of package staveflag its exit code.
func localError(err error) error {
	if usage, ok := errors.AsType[*staveflag.UsageError](err); ok {
		return command.Usagef("%s", usage.Message)
	}
	if err != nil {
		return command.Localf("%w", err)
	}
	return nil
}

// runServer runs a node until ctx is done or the node fails.
func runServer(ctx context.Context, inv *command.Invocation, cfg stave.Config) error {
	s, err := startNode(ctx, inv, cfg)
	if err != nil {
		return command.IgnoreInterrupt(ctx, command.Localf("%w", configerr.Rename(err, configerr.NamesFrom(ctx))))
	}

	if err := s.ReadyExceptPeers(ctx); err == nil { // otherwise, awaitStop reports why
		if err := notifyServiceManager(inv, "READY=1"); err != nil {
			cfg.Logger.Warn("cannot notify the service manager that the node is ready", "error", err)
		}
	}

	err = awaitStop(ctx, s)
	return errors.Join(err, s.Close())
}

// startNode starts a node. It retries for a while if a listen address or its name does not exist, because they may
// appear late after a boot.
func startNode(ctx context.Context, inv *command.Invocation, cfg stave.Config) (*stave.Server, error) {
	start := stave.Start
	if inv.Start != nil {
		start = inv.Start
	}

	s, err := start(ctx, cfg)
	if !isAddressMissing(err) || hasInheritedSocket(cfg) { // a failed start closes inherited sockets
		return s, err
	}

	deadline := time.Now().Add(addressWait)
	cfg.Logger.Warn("waiting for a listen address to appear", "error", configerr.Rename(err, configerr.NamesFrom(ctx)),
		"limit", addressWait)
	for isAddressMissing(err) && time.Now().Before(deadline) {
		if err := platform.Sleep(ctx, 500*time.Millisecond); err != nil {
			return nil, err
		}
		s, err = start(ctx, cfg)
	}
	return s, err
}

func hasInheritedSocket(cfg stave.Config) bool {
	return cfg.RaftListener != nil || cfg.APIListener != nil || cfg.HTTPListener != nil ||
		cfg.ZooKeeper.Listener != nil || cfg.ZooKeeper.TLSListener != nil
}

// addressWait is how long a node waits for its listen addresses before it exits.
const addressWait = 2 * time.Minute

func isAddressMissing(err error) bool {
	var op *net.OpError
	if !errors.As(err, &op) || op.Op != "listen" {
		return false
	}
	return errors.Is(err, syscall.EADDRNOTAVAIL) || errors.As(err, new(*net.DNSError))
}

// awaitStop blocks until ctx is done or the node stops. If the node stopped, it returns the cause.
func awaitStop(ctx context.Context, s *stave.Server) error {
	select {
	case <-ctx.Done():
		return nil
	case <-s.Done():
	}
	if n := s.Node(); n != nil && errors.Is(s.Err(), n.Err()) { // the node has already logged the error
		return command.AlreadyReported(fmt.Errorf("node stopped: %w", s.Err()), command.ExitFailure)
	}
	return command.Localf("%w", configerr.Rename(s.Err(), configerr.NamesFrom(ctx)))
}

// notifyServiceManager sends a state change to the service manager, if there is one. See sd_notify(3).
func notifyServiceManager(inv *command.Invocation, state string) error {
	socket, ok := inv.LookupEnv("NOTIFY_SOCKET")
	if !ok || socket == "" {
		return nil
	}
	c, err := net.DialUnix("unixgram", nil, &net.UnixAddr{Name: socket, Net: "unixgram"})
	if err != nil {
		return err
	}
	_, err = c.Write([]byte(state))
	return errors.Join(err, c.Close())
}
