package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
)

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
	return 0, usagef("tag %q: want %s or %s, and the ids of servers behind it", s, tagPermanent, tagTemporary)
}

func (a *app) tabletTag() *cobra.Command {
	return a.tagVerb(&cobra.Command{
		Use: "tag TAG ID ...", Short: "Keep new replicas away from tablet servers",
		Long: `Set a tag, permanent-offline or temporary-offline, on tablet servers, all or none. A
tagged server keeps its replicas. A permanent-offline server gets no new ones, and a
temporary-offline server only those that the live servers cannot cover. A server has one tag.`,
		Example: "  stave tablet tag permanent-offline 1 2",
	}, false)
}

func (a *app) tabletUntag() *cobra.Command {
	return a.tagVerb(&cobra.Command{
		Use: "untag TAG ID ...", Short: "Remove a tag of tablet servers",
		Long:    "Remove a tag of tablet servers, all or none. It is refused if one of them does not have the tag.",
		Example: "  stave tablet untag permanent-offline 1 2",
	}, true)
}

func (a *app) tagVerb(c *cobra.Command, remove bool) *cobra.Command {
	return a.verb(c, func(ctx context.Context, s *connection, args []string) error {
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
		return a.showResult(s.placement.TagServers(ctx, req))
	})
}

func (a *app) tabletDrain() *cobra.Command {
	return a.verb(&cobra.Command{
		Use: "drain ID", Short: "Move leadership away from a tablet server that will shut down",
		Long: `Move the leadership of every bucket away from a tablet server, before it is shut down.
Buckets without another replica in sync stay; their number is shown, and the command
can be repeated. The server leads nothing new until it registers again. Its replicas
stay where they are.`,
		Example: "  stave tablet drain 1",
	}, func(ctx context.Context, s *connection, args []string) error {
		id, err := parseServerID(args[0])
		if err != nil {
			return err
		}
		r, err := s.placement.ElectLeaders(ctx, &pb.ElectLeadersRequest{Reason: pb.ElectionReason_ELECTION_REASON_CONTROLLED_SHUTDOWN, ServerId: &id})
		if err != nil {
			return err
		}
		g := newGrid("SERVER", "STILL LEADS", "INCARNATION", "REVISION")
		g.add(id, fmt.Sprintf("%d buckets", r.GetResult().GetBucketCount()), incarnationOf(r), r.GetHeader().GetRevision())
		return a.show(r, g)
	})
}
