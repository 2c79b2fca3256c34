package tablets

import (
	"context"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/cmd/internal/cli/command"
)

func serverGrid() *command.Grid {
	return command.NewGrid("SERVER", "STATE", "LEADERS", "REPLICAS", "LEASE AGE", "TTL", "TAG", "LISTENERS", "RACK",
		"INCARNATION", "DIRECTORY", "REVISION")
}

// addServer adds a row to a serverGrid.
func addServer(g *command.Grid, s *pb.Server, leaders, replicas, leaseAge any) {
	g.Add(s.GetServerId(), command.ServerState(s), leaders, replicas, leaseAge, command.Millis(s.GetTtlMs()),
		command.TagText(s), command.ListText(s.GetListeners()), s.GetRack(), s.GetIncarnation(), s.GetDirectoryId(),
		s.GetModRevision())
}

func tabletList(inv *command.Invocation) *cobra.Command {
	return inv.Subcommand(&cobra.Command{
		Use: "list", Short: "List tablet servers with their leader and replica counts",
		Annotations: command.ReadsCluster(),
		Long: `List all tablet servers with their leader and replica counts at a single revision. LEASE AGE
is the time since the last replicated renewal. The cluster leader may have more recent
renewals in memory.

STATE is the first of these that applies: expired, draining, the server's tag, or live.`,
		Example: "  stave tablet list",
	}, func(ctx context.Context, conn *command.Connection, _ []string) error {
		req := &pb.ListServersRequest{Consistency: inv.ReadConsistency(), BucketCounts: true}
		list, err := command.Collect[pb.ListServersResponse](ctx, conn, pb.Placement_ListServers_FullMethodName, req)
		if err != nil {
			return err
		}

		counts := map[int32]*pb.BucketCounts{}
		for _, n := range list.GetBucketCounts() {
			counts[n.GetServerId()] = n
		}

		g := serverGrid()
		for _, v := range list.GetServers() {
			n := counts[v.GetServerId()]
			addServer(g, v, n.GetLeaders(), n.GetReplicas(), command.Millis(list.GetLeaseClockMs()-v.GetRenewTimeMs()))
			for _, warning := range v.GetWarnings() {
				inv.Warn("tablet server %d: %s", v.GetServerId(), command.OneLine(warning))
			}
		}
		return inv.Show(list, g)
	})
}
