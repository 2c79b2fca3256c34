package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/stavedb/stave/admin"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/cli/command"
)

// machineWait is longer than memberWait, because rows are copied.
const machineWait = 24 * time.Hour

// parseMachine returns the machine with a node, given as ID or ID=HOST:PORT, and a tablet server. Both are optional.
func parseMachine(node string, server *int32) (admin.Machine, error) {
	var m admin.Machine
	if server != nil {
		m.Server = catalog.Some(catalog.ServerID(*server))
	}
	if node == "" {
		return m, nil
	}

	if _, err := parseMemberArgs([]string{node}, true); err != nil {
		return m, err
	}
	m.Node, m.RaftAddr, _ = strings.Cut(node, "=")
	return m, nil
}

func errNoMachine() error {
	return command.Usagef("specify a node, --server, or both; 'stave health' names those that are down")
}

// processFlags decide about a tablet server that runs in the process of the named node.
type processFlags struct{ yes, nodeOnly bool }

func (p *processFlags) define(c *cobra.Command) {
	c.Flags().BoolVar(&p.yes, "yes", false, "include the tablet server in the node's process without a prompt")
	c.Flags().BoolVar(&p.nodeOnly, "node-only", false, "leave the tablet server in the node's process alone")
	c.MarkFlagsMutuallyExclusive("yes", "node-only")
}

// findServer returns the value for --server: the given one, or else the server in the node's process, once the operator
// has confirmed it. After an interrupted replacement, newServer may be there too.
func (p processFlags) findServer(
	ctx context.Context, inv *command.Invocation, conn *command.Connection,
	node string, given, newServer *int32, verb string,
) (*int32, error) {
	if given != nil || node == "" || p.nodeOnly {
		return given, nil
	}

	call, cancel := inv.WithTimeout(ctx)
	defer cancel()
	id, _, _ := strings.Cut(node, "=")
	servers, err := inv.Admin(conn).ServersOf(call, id)
	if err != nil || len(servers) == 0 {
		return nil, withQuorumHint(err)
	}
	if len(servers) > 1 && newServer != nil {
		servers = slices.DeleteFunc(servers, func(id catalog.ServerID) bool { return id == catalog.ServerID(*newServer) })
	}

	question := fmt.Sprintf("Tablet server %d runs in the process of node %s; --node-only leaves it alone. %s both?",
		servers[0], id, verb)
	return new(int32(servers[0])), inv.Confirm(ctx, p.yes, question)
}

func withQuorumHint(err error) error {
	if call, ok := errors.AsType[*client.CallError](err); ok {
		return command.WithQuorumHint(call)
	}
	return err
}

// replaceFlags holds the flags of 'stave replace'.
type replaceFlags struct {
	server, newServer *int32
	newNode           string
	nonVoter          bool
	process           processFlags
}

// machines returns the old machine and its replacement.
func (f replaceFlags) machines(node string) (old, replacement admin.Machine, err error) {
	if node == "" && f.server == nil {
		return old, replacement, errNoMachine()
	}
	old, err = parseMachine(node, f.server)
	if err != nil {
		return old, replacement, err
	}
	replacement, err = parseMachine(f.newNode, f.newServer)
	if err != nil {
		return old, replacement, err
	}

	if replacement.Node == "" {
		replacement.Node = old.Node
		replacement.RaftAddr = old.RaftAddr
	}
	if !replacement.Server.Set {
		replacement.Server = old.Server
	}
	old.NodeOnly = f.process.nodeOnly
	replacement.NonVoter = f.nonVoter
	return old, replacement, nil
}

// ReplaceCommand returns 'stave replace'.
func ReplaceCommand(inv *command.Invocation) *cobra.Command {
	var flags replaceFlags
	c := procedureCommand(inv, machineWait, &cobra.Command{
		Use: "replace [NODE[=HOST:PORT]]", Short: "Replace a node, a tablet server or a machine that has lost its disk",
		Long: `Replace a node, a tablet server (--server), or a machine that runs both, with one that has empty
directories. The command waits for the new one, makes its node a voter, and returns when its
tablet server has the rows. No data is lost, and an interrupted command can be repeated. It needs
a majority of the nodes; without one, see 'stave recover'.

By default, the replacement has the same IDs and Raft address. Stop the old machine, run the
command, and start the new one with the same settings when the command asks for it. HOST:PORT
is a new Raft address. Start a node whose --initial-cluster lists only itself with --join
instead, because it would otherwise wait to create a cluster of its own.

A replacement with other IDs (--new-node, --new-server) can start first. The old machine may then
keep running, and is removed as by 'stave cluster remove'.`,
		Example: `  stave replace n2
  stave replace n2 --server 2
  stave replace n2 --server 2 --new-node n4=10.0.0.4:7601 --new-server 4`,
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		node := command.OptionalArg(args)
		if _, _, err := flags.machines(node); err != nil { // before any call
			return err
		}
		server, err := flags.process.findServer(ctx, inv, conn, node, flags.server, flags.newServer, "Replace")
		if err != nil {
			return err
		}

		flags.server = server
		old, replacement, err := flags.machines(node)
		if err != nil {
			return err
		}
		if err := inv.Admin(conn).ReplaceMachine(ctx, old, replacement); err != nil {
			return err
		}
		remindOfLostKeys(inv, conn)
		return nil
	})

	f := c.Flags()
	command.OptionalFlag(f, f.Int32Var, &flags.server, "server", 0, "ID of the tablet server to replace")
	f.StringVar(
		&flags.newNode,
		"new-node",
		"",
		"ID and Raft address of the new node, as ID=HOST:PORT (default: unchanged)",
	)
	command.OptionalFlag(f, f.Int32Var, &flags.newServer, "new-server", 0,
		"ID of the new tablet server (default: unchanged)")
	f.BoolVar(&flags.nonVoter, "non-voter", false, "do not promote the new node")
	flags.process.define(c)
	return c
}

func clusterRemove(inv *command.Invocation) *cobra.Command {
	var server *int32
	var process processFlags
	c := procedureCommand(inv, machineWait, &cobra.Command{
		Use: "remove [NODE]", Short: "Remove a node, a tablet server or a machine permanently",
		Long: `Remove a node, a tablet server (--server), or a machine that runs both, whether it is running or
lost. A node that is the leader transfers leadership first. A tablet server's replicas are moved
to the other servers, and it is unregistered once you have stopped it. No data is lost, and an
interrupted command can be repeated. To put another one in its place, use 'stave replace'.`,
		Example: "  stave cluster remove n3\n  stave cluster remove n4 --server 4",
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		node := command.OptionalArg(args)
		m := admin.Machine{Node: node, Server: catalog.Some(catalog.ServerID(*server)), NodeOnly: process.nodeOnly}
		if err := inv.Admin(conn).RemoveMachine(ctx, m); err != nil {
			return err
		}
		if node != "" {
			remindOfKey(inv, conn, node)
		}
		return nil
	})

	removeMachine := c.RunE
	c.RunE = func(c *cobra.Command, args []string) error {
		if server == nil && len(args) == 0 {
			return errNoMachine()
		}
		err := inv.Stream(c.Context(), func(ctx context.Context, conn *command.Connection) (err error) {
			server, err = process.findServer(ctx, inv, conn, command.OptionalArg(args), server, nil, "Remove")
			return err
		})
		if err != nil {
			return err
		}

		if server != nil {
			return removeMachine(c, args)
		}
		return inv.Call(c.Context(), func(ctx context.Context, conn *command.Connection) error {
			return removeNode(ctx, inv, conn, args[0])
		})
	}

	command.OptionalFlag(c.Flags(), c.Flags().Int32Var, &server, "server", 0, "ID of the tablet server to remove")
	process.define(c)
	return c
}

// removeNode makes a single call, so it rejects an ID that is not a member, and also works through the node itself.
func removeNode(ctx context.Context, inv *command.Invocation, conn *command.Connection, id string) error {
	status, err := conn.Cluster.RemoveMember(ctx, &pb.RemoveMemberRequest{NodeId: id})
	if err != nil {
		return withQuorumHint(err)
	}

	remindOfKey(inv, conn, id)
	return showStatus(inv, status)
}
