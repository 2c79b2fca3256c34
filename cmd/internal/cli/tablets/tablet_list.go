package tablets

import (
	"context"
	"iter"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/base/bytesize"
)

func serverGrid() *command.Grid {
	return command.NewGrid("SERVER", "STATE", "LEADERS", "REPLICAS", "BYTES", "FREE", "LEASE AGE", "TTL", "TAG",
		"LISTENERS", "RACK", "INCARNATION", "DIRECTORY", "REVISION")
}

// addServer adds a row to a serverGrid.
func addServer(g *command.Grid, s *pb.Server, leaders, replicas, bytes, leaseAge any) {
	g.Add(s.GetServerId(), command.ServerState(s), leaders, replicas, bytes, freeText(s.GetDisk()), leaseAge,
		command.Millis(s.GetTtlMs()), command.TagText(s), command.ListText(s.GetListeners()), s.GetRack(),
		s.GetIncarnation(), s.GetDirectoryId(), s.GetModRevision())
}

// freeText returns the free space of a disk, which may be nil, and its level if that needs attention.
func freeText(d *pb.Disk) string {
	if d == nil {
		return ""
	}

	text := bytesize.Format(d.GetFreeBytes())
	if level := catalog.DiskLevel(d.GetLevel()); level != catalog.DiskOK {
		text += " (" + level.String() + ")"
	}
	return text
}

func tabletList(inv *command.Invocation) *cobra.Command {
	return inv.Job(&cobra.Command{
		Use: "list", Short: "List tablet servers with their replicas and free space",
		Annotations: command.ReadsCluster(),
		Long: `List all tablet servers with their leader and replica counts at a single revision. LEASE AGE
is the time since the last replicated renewal. The cluster leader may have more recent
renewals in memory.

STATE is the first of these that applies: expired, draining, the server's tag, or live.

BYTES is the size of the server's replicas, as far as their store reports it. It omits dropped
tables and partitions. FREE is the free space of the server's volume, to within 2%, and says
if that is low, full (the server accepts no rows) or exhausted (it copies none either).`,
		Example: "  stave tablet list",
	}, func(ctx context.Context, conn *command.Connection, _ []string) error {
		req := &pb.ListServersRequest{Consistency: inv.ReadConsistency(), BucketCounts: true}
		pages := command.Pages(ctx, inv, conn.Placement.ListServers, req)

		g := serverGrid()
		return command.ShowList(inv, warnAboutServers(inv, pages), g,
			func(page *pb.ListServersResponse) { addServerPage(g, page) })
	})
}

// warnAboutServers passes pages on, and prints the warnings of their servers in any output format.
func warnAboutServers(
	inv *command.Invocation, pages iter.Seq2[*pb.ListServersResponse, error],
) iter.Seq2[*pb.ListServersResponse, error] {
	return func(yield func(*pb.ListServersResponse, error) bool) {
		for page, err := range pages {
			for _, v := range page.GetServers() {
				for _, warning := range v.GetWarnings() {
					inv.Warn("tablet server %d: %s", v.GetServerId(), command.OneLine(warning))
				}
			}
			if !yield(page, err) {
				return
			}
		}
	}
}

func addServerPage(g *command.Grid, page *pb.ListServersResponse) {
	counts := map[int32]*pb.BucketCounts{}
	for _, n := range page.GetBucketCounts() {
		counts[n.GetServerId()] = n
	}

	for _, v := range page.GetServers() {
		n := counts[v.GetServerId()]
		var bytes string
		if n != nil {
			bytes = command.SizeText(n.KnownBytes)
		}

		leaseAge := command.Millis(page.GetLeaseClockMs() - v.GetRenewTimeMs())
		addServer(g, v, n.GetLeaders(), n.GetReplicas(), bytes, leaseAge)
	}
}
