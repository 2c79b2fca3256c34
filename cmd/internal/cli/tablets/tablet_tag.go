package tablets

import (
	"context"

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
