package admin

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/snapshots"
)

// machineWait is longer than memberWait, because rows are copied.
const machineWait = 24 * time.Hour

// MachineCommand returns 'stave machine'.
func MachineCommand(inv *command.Invocation) *cobra.Command {
	return command.Group("machine", "Replace, remove and recover machines that run a node and a tablet server",
		machineReplace(inv), machineRemove(inv), machineRecover(inv))
}

// machineFlags holds the flags that identify a machine.
type machineFlags struct {
	node   string
	server *int32
}

func (m *machineFlags) define(c *cobra.Command) {
	c.Flags().StringVar(&m.node, "node", "", "ID of the machine's node, unless it has none or was removed already")
	command.OptionalFlag(c.Flags(), c.Flags().Int32Var, &m.server, "server", 0, "ID of the machine's tablet server")
}

func (m *machineFlags) machine() (client.Machine, error) {
	if m.server == nil {
		return client.Machine{}, command.Usagef("--server is required: for a node alone, see 'stave cluster'")
	}
	return client.Machine{Node: m.node, Server: catalog.Some(catalog.ServerID(*m.server))}, nil
}

func machineRemove(inv *command.Invocation) *cobra.Command {
	var flags machineFlags
	c := procedureCommand(inv, machineWait, &cobra.Command{
		Use: "remove --node ID --server ID", Short: "Move a machine's replicas to the others, and remove it",
		Long: `Move the replicas of a machine's tablet server to the other servers, remove its node, wait
until you have stopped the machine, and unregister the server. The machine may be running or
lost. No rows are lost, and it is safe to repeat the command.`,
		Example: "  stave machine remove --node n4 --server 4",
	}, func(ctx context.Context, conn *command.Connection, _ []string) error {
		m, err := flags.machine()
		if err != nil {
			return err
		}
		if err := inv.Admin(conn).RemoveMachine(ctx, m); err != nil {
			return err
		}
		if m.Node != "" {
			remindOfKey(inv, conn, m.Node)
		}
		return nil
	})

	flags.define(c)
	return c
}

func machineReplace(inv *command.Invocation) *cobra.Command {
	var old, next machineFlags
	var nonVoter bool
	c := procedureCommand(inv, machineWait, &cobra.Command{
		Use: "replace --node ID --server ID", Short: "Replace a machine, and wait until the new one has its rows",
		Long: `Wait for a machine that runs with empty directories, make its node a voter, and wait until
its tablet server has the rows. By default, it has the IDs and the Raft address of the old
machine: stop the old one first, and start the new one while the command waits to add it. With
other IDs, the old machine may keep running, and is removed as by 'stave machine remove'. It is
safe to repeat the command.`,
		Example: "  stave machine replace --node n2 --server 2\n" +
			"  stave machine replace --node n2 --server 2 --new-node n4=10.0.0.4:7601 --new-server 4",
	}, func(ctx context.Context, conn *command.Connection, _ []string) error {
		m, err := old.machine()
		if err != nil {
			return err
		}

		replacement := m
		replacement.NonVoter = nonVoter
		if next.server != nil {
			replacement.Server = catalog.Some(catalog.ServerID(*next.server))
		}
		if next.node != "" {
			if _, err := parseMemberArgs([]string{next.node}, true); err != nil {
				return err
			}
			replacement.Node, replacement.RaftAddr, _ = strings.Cut(next.node, "=")
		}
		if err := inv.Admin(conn).ReplaceMachine(ctx, m, replacement); err != nil {
			return err
		}
		remindOfLostKeys(inv, conn)
		return nil
	})

	old.define(c)
	f := c.Flags()
	f.StringVar(&next.node, "new-node", "", "ID and Raft address of the new node, as ID=HOST:PORT (default: unchanged)")
	command.OptionalFlag(f, f.Int32Var, &next.server, "new-server", 0, "ID of the new tablet server (default: unchanged)")
	f.BoolVar(&nonVoter, "non-voter", false, "do not promote the new node")
	return c
}

func machineRecover(inv *command.Invocation) *cobra.Command {
	var r client.Recovery
	var lost []int32
	var grace *time.Duration
	var yes bool
	c := procedureCommand(inv, machineWait, &cobra.Command{
		Use: "recover [SNAPSHOT] --lost ID,...", Short: "Bring the rows back after too many machines were lost",
		Long: `Recover from the permanent loss of more machines than the cluster tolerates. If a majority of
the nodes is among them, first stop the survivors, run 'stave snapshot save SNAPSHOT --data-dir
DIR' on the most recent node directory, and start all machines with empty node directories and
--await-restore. The surviving tablet servers keep their directories, and need
tablet.Config.AdoptFrom set to the ID that this command prints. With TLS, use the certificate
of a node.

The command restores SNAPSHOT, waits for every tablet server that is not listed in --lost, elects
the most recent surviving log of each bucket without a leader, and waits until the replacements
have copied the rows. This causes DATA LOSS for rows that only the lost servers had. It is safe
to repeat the command.`,
		Example: "  stave machine recover left.stave --lost 2,3",
		PreRunE: func(c *cobra.Command, _ []string) error {
			if len(lost) == 0 {
				return command.Usagef("--lost is required: if no tablet server is lost, run 'stave snapshot restore'")
			}
			return inv.Confirm(c.Context(), yes, fmt.Sprintf("Give up the rows that only tablet servers %v had?", lost))
		},
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		for _, id := range lost {
			r.Lost = append(r.Lost, catalog.ServerID(id))
		}
		if grace != nil {
			r.Restore.GracePeriod = catalog.Some(*grace)
		}

		remindOfLostKeys(inv, conn)
		if len(args) == 0 {
			_, err := inv.Admin(conn).Recover(ctx, r)
			return err
		}

		return withSnapshot(ctx, inv, args[0], func(path string) error {
			file, err := os.Open(path)
			if err != nil {
				return command.Localf("open snapshot: %w", err)
			}
			defer file.Close() //nolint:errcheck // the file is read-only

			snapshot, err := snapshots.ReadUnverified(file, state.CurrentLevel) // the leader verifies it
			if err != nil {
				return command.Localf("read snapshot %s: %w", args[0], err)
			}

			lostCluster := snapshot.State.Cluster()
			r.LostGroup = lostCluster.GroupID()
			r.Snapshot = file
			_, err = inv.Admin(conn).Recover(ctx, r)
			return err
		})
	})

	f := c.Flags()
	f.Int32SliceVar(&lost, "lost", nil, "comma-separated IDs of the tablet servers whose disks are gone")
	f.BoolVar(&r.AllowEmpty, "allow-empty", false, "restart buckets empty if no surviving server has a copy")
	f.BoolVar(&r.Restore.WithoutAccessControl, "without-access-control", false,
		"let nodes without TLS replace a cluster that has permissions")
	command.OptionalFlag(f, f.DurationVar, &grace, "grace-period", 0,
		"time during which no locks or leases are granted (default: computed from their TTLs)")
	f.BoolVar(&yes, "yes", false, "do not prompt for confirmation")
	return c
}
