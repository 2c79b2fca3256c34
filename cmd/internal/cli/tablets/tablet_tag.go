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
	var remove bool
	c := inv.Subcommand(&cobra.Command{
		Use: "tag TAG ID ...", Short: "Tag tablet servers to keep new replicas off them, or remove the tag",
		Long: `Atomically tag tablet servers as permanent-offline or temporary-offline. A server has at most
one tag, and a tagged server keeps its existing replicas. A permanent-offline server is not
assigned new replicas. A temporary-offline server is assigned only those that cannot be
placed on the live servers.`,
		Example: "  stave tablet tag permanent-offline 1 2\n  stave tablet tag permanent-offline 1 2 --remove",
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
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

	c.Flags().BoolVar(&remove, "remove", false, "remove the tag, which all of the servers must have")
	return c
}
