package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
)

// The tags of tablet servers, as commands accept them.
const (
	tagPermanent = "permanent-offline"
	tagTemporary = "temporary-offline"
)

func parseTag(s string) (pb.ServerTag, error) {
	switch s {
	case tagPermanent:
		return pb.ServerTag_SERVER_TAG_PERMANENT_OFFLINE, nil
	case tagTemporary:
		return pb.ServerTag_SERVER_TAG_TEMPORARY_OFFLINE, nil
	}
	return 0, usagef("invalid tag %q: must be %s or %s, followed by server IDs", s, tagPermanent, tagTemporary)
}

func (a *app) tabletTag() *cobra.Command {
	return a.tagSubcommand(&cobra.Command{
		Use: "tag TAG ID ...", Short: "Tag tablet servers to keep new replicas off them",
		Long: `Atomically tag tablet servers as permanent-offline or temporary-offline. A server has at most
one tag, and a tagged server keeps its existing replicas. A permanent-offline server is not
assigned new replicas. A temporary-offline server is assigned only those that cannot be
placed on the live servers.`,
		Example: "  stave tablet tag permanent-offline 1 2",
	}, false)
}

func (a *app) tabletUntag() *cobra.Command {
	return a.tagSubcommand(&cobra.Command{
		Use: "untag TAG ID ...", Short: "Remove a tag from tablet servers",
		Long:    "Atomically remove a tag from tablet servers. The command fails if any of them does not have\nthe tag.",
		Example: "  stave tablet untag permanent-offline 1 2",
	}, true)
}

func (a *app) tagSubcommand(c *cobra.Command, remove bool) *cobra.Command {
	return a.subcommand(c, func(ctx context.Context, s *connection, args []string) error {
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
		resp, err := s.placement.TagServers(ctx, req)
		if err != nil {
			return err
		}
		return a.showResult(resp)
	})
}

func (a *app) tabletDrain() *cobra.Command {
	return a.subcommand(&cobra.Command{
		Use: "drain ID", Short: "Move leadership off a tablet server before shutting it down",
		Long: `Move the leadership of all buckets off a tablet server before shutting it down. The server
keeps leading buckets that have no other in-sync replica. The command shows how many remain,
and can be repeated. The server is not elected leader again until it re-registers. Its
replicas are not moved.`,
		Example: "  stave tablet drain 1",
	}, func(ctx context.Context, s *connection, args []string) error {
		id, err := parseServerID(args[0])
		if err != nil {
			return err
		}

		r, err := s.placement.ElectLeaders(ctx, &pb.ElectLeadersRequest{
			Reason: pb.ElectionReason_ELECTION_REASON_CONTROLLED_SHUTDOWN, ServerId: &id,
		})
		if err != nil {
			return err
		}
		if r.GetResult().GetMore() && !a.json() {
			a.notice("the handover continues in the background: " +
				"do not stop the server until 'stave health' no longer reports FAILOVER")
		}

		g := newGrid("SERVER", "STILL LEADS", "INCARNATION", "REVISION")
		g.add(id, fmt.Sprintf("%d buckets", r.GetResult().GetLedBuckets()), incarnationOf(r), r.GetHeader().GetRevision())
		return a.show(r, g)
	})
}
