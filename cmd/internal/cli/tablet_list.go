package cli

import (
	"context"
	"strings"
	"time"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
)

func serverGrid() *grid {
	return newGrid("SERVER", "STATE", "LEADERS", "REPLICAS", "LEASE AGE", "TTL", "TAG", "LISTENERS", "RACK",
		"INCARNATION", "DIRECTORY", "REVISION")
}

// addServer adds a row to a serverGrid.
func addServer(g *grid, s *pb.Server, leaders, replicas, leaseAge any) {
	g.add(s.GetServerId(), serverState(s), leaders, replicas, leaseAge, millis(s.GetTtlMs()), tagText(s),
		join(s.GetListeners()), s.GetRack(), s.GetIncarnation(), s.GetDirectoryId(), s.GetModRevision())
}

// millis converts a duration of the API.
func millis(n int64) time.Duration { return time.Duration(n) * time.Millisecond }

// tagText formats the tag of a tablet server, as commands accept it.
func tagText(s *pb.Server) string { return strings.ReplaceAll(enumText(s.GetTag(), "none"), "_", "-") }

// serverState returns "live" only for a server that is in normal service.
func serverState(s *pb.Server) string {
	switch {
	case !s.GetLive():
		return "expired"
	case s.GetShuttingDown():
		return "draining"
	case s.GetTag() != pb.ServerTag_SERVER_TAG_UNSPECIFIED:
		return tagText(s)
	}
	return "live"
}

func (a *app) tabletList() *cobra.Command {
	return a.subcommand(&cobra.Command{
		Use: "list", Short: "List tablet servers with their leader and replica counts",
		Annotations: readsCluster(),
		Long: `List all tablet servers with their leader and replica counts at a single revision. LEASE AGE
is the time since the last replicated renewal. The cluster leader may have more recent
renewals in memory.

STATE is the first of these that applies: expired, draining, the server's tag, or live.`,
		Example: "  stave tablet list",
	}, func(ctx context.Context, s *connection, _ []string) error {
		req := &pb.ListServersRequest{Consistency: a.readConsistency(), BucketCounts: true}
		list, err := collect[pb.ListServersResponse](ctx, s, pb.Placement_ListServers_FullMethodName, req)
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
			addServer(g, v, n.GetLeaders(), n.GetReplicas(), millis(list.GetLeaseClockMs()-v.GetRenewTimeMs()))
		}
		return a.show(list, g)
	})
}
