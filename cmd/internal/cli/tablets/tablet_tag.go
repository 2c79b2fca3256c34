package tablets

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/cmd/internal/cli/command"
)

func parseTag(s string) (pb.ServerTag, error) {
	switch s {
	case command.TagPermanent:
		return pb.ServerTag_SERVER_TAG_PERMANENT_OFFLINE, nil
	case command.TagTemporary:
		return pb.ServerTag_SERVER_TAG_TEMPORARY_OFFLINE, nil
	}
	return 0, command.Usagef("invalid tag %q: must be %s or %s, followed by server IDs", s, command.TagPermanent,
		command.TagTemporary)
}

func tabletTag(inv *command.Invocation) *cobra.Command {
	return tagSubcommand(inv, &cobra.Command{
		Use: "tag TAG ID ...", Short: "Tag tablet servers to keep new replicas off them",
		Long: `Atomically tag tablet servers as permanent-offline or temporary-offline. A server has at most
one tag, and a tagged server keeps its existing replicas. A permanent-offline server is not
assigned new replicas. A temporary-offline server is assigned only those that cannot be
placed on the live servers.`,
		Example: "  stave tablet tag permanent-offline 1 2",
	}, false)
}

func tabletUntag(inv *command.Invocation) *cobra.Command {
	return tagSubcommand(inv, &cobra.Command{
		Use: "untag TAG ID ...", Short: "Remove a tag from tablet servers",
		Long:    "Atomically remove a tag from tablet servers. The command fails if any of them does not have\nthe tag.",
		Example: "  stave tablet untag permanent-offline 1 2",
	}, true)
}

func tagSubcommand(inv *command.Invocation, c *cobra.Command, remove bool) *cobra.Command {
	return inv.Subcommand(c, func(ctx context.Context, conn *command.Connection, args []string) error {
		tag, err := parseTag(args[0])
		if err != nil {
			return err
		}

		req := &pb.TagServersRequest{Tag: tag, Remove: remove}
		for _, arg := range args[1:] {
			id, err := parseServerID(arg)
			if err != nil {
				return err
			}
			req.ServerIds = append(req.ServerIds, id)
		}
		resp, err := conn.Placement.TagServers(ctx, req)
		if err != nil {
			return err
		}
		return inv.ShowResult(resp)
	})
}

func tabletDrain(inv *command.Invocation) *cobra.Command {
	return inv.Subcommand(&cobra.Command{
		Use: "drain ID", Short: "Move leadership off a tablet server before shutting it down",
		Long: `Move the leadership of all buckets off a tablet server before shutting it down. The server
keeps leading buckets that have no other in-sync replica. The command shows how many remain,
and can be repeated. The server is not elected leader again until it re-registers. Its
replicas are not moved.`,
		Example: "  stave tablet drain 1",
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		id, err := parseServerID(args[0])
		if err != nil {
			return err
		}

		r, err := conn.Placement.ElectLeaders(ctx, &pb.ElectLeadersRequest{
			Reason: pb.ElectionReason_ELECTION_REASON_CONTROLLED_SHUTDOWN, ServerId: &id,
		})
		if err != nil {
			return err
		}
		if r.GetResult().GetMore() && !inv.WantsJSON() {
			inv.Notice("the handover continues in the background: " +
				"do not stop the server until 'stave health' no longer reports FAILOVER")
		}

		g := command.NewGrid("SERVER", "STILL LEADS", "INCARNATION", "REVISION")
		g.Add(id, fmt.Sprintf("%d buckets", r.GetResult().GetLedBuckets()), command.IncarnationOf(r),
			r.GetHeader().GetRevision())
		return inv.Show(r, g)
	})
}
