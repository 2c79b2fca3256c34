package tablets

import (
	"context"
	"fmt"
	"iter"
	"strings"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/cmd/internal/cli/command"
)

// BucketCommand returns 'stave bucket'.
func BucketCommand(inv *command.Invocation) *cobra.Command {
	return command.Group("bucket", "Inspect the leaders and replicas of buckets", bucketList(inv))
}

func bucketList(inv *command.Invocation) *cobra.Command {
	r := pb.ListBucketsRequest{Sizes: true}
	c := inv.Job(&cobra.Command{
		Use: "list [DB[.T]]", Short: "List buckets with their leaders, in-sync replicas and sizes",
		Annotations: command.ReadsCluster(),
		Long: `List the buckets of one table, one database, or all databases that you can read, at a single
revision. Buckets that have not been assigned to tablet servers are omitted. With both
--leaderless and --under-replicated, the list contains the buckets that have either problem.
A leader that is yielding has been requested to resign.

SIZE is the size of one replica, and is some seconds old. It is unknown until the bucket's
leader has reported it, which not every store does.`,
		Example: `  stave bucket list shop.orders
  stave bucket list --leaderless
  stave bucket list shop.orders --under-replicated`,
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		if name := command.OptionalArg(args); strings.Contains(name, ".") {
			r.Table = name
		} else {
			r.Database = name
		}

		r.Consistency = inv.ReadConsistency()
		return showBuckets(inv, command.Pages(ctx, inv, conn.Placement.ListBuckets, &r))
	})

	c.Flags().BoolVar(&r.Leaderless, "leaderless", false, "only list buckets that have no leader")
	c.Flags().BoolVar(&r.UnderReplicated, "under-replicated", false,
		"only list buckets that have a leader but too few in-sync replicas")
	c.Flags().StringVar(&r.From, "from", "",
		"start listing at this position, as `DB.T/PARTITION/BUCKET` with the values that the list shows")
	c.Flags().Uint64Var(&r.Limit, "limit", 0, "maximum number of results (0 is unlimited)")
	return c
}

func showBuckets(inv *command.Invocation, pages iter.Seq2[*pb.ListBucketsResponse, error]) error {
	g := command.NewGrid("TABLE", "PARTITION", "BUCKET", "HEALTH", "LEADER", "ISR", "REPLICAS", "SIZE")
	var causes problemList
	var next string
	err := command.ShowList(inv, pages, g, func(page *pb.ListBucketsResponse) {
		next = page.GetNext()
		for _, b := range page.GetBuckets() {
			if b.GetCause() != "" {
				causes.add(leaderlessText(b))
			}
			leader, isr, replicas := command.BucketCells(b.GetState())
			g.Add(b.GetTable(), b.GetPartition(), b.GetBucket(),
				strings.ReplaceAll(command.EnumText(b.GetHealth(), ""), "_", "-"), leader, isr, replicas,
				command.SizeText(b.SizeBytes))
		}
	})
	if err != nil {
		return err
	}

	causes.show(inv, "bucket", "add -o json to see the cause of each")
	if next != "" {
		inv.Notice("there are more buckets: continue with --from '%s'", next)
	}
	return nil
}

// leaderlessText explains why a bucket has no leader, and lists the reported logs.
func leaderlessText(b *pb.Bucket) string {
	text := fmt.Sprintf("bucket %d of %s has no leader: %s", b.GetBucket(),
		strings.TrimSuffix(b.GetTable()+"/"+b.GetPartition(), "/"), b.GetCause())
	for _, l := range b.GetState().GetLogs() {
		text += fmt.Sprintf("; the log of server %d ends at offset %d in epoch %d",
			l.GetServerId(), l.GetOffset(), l.GetEpoch())
	}
	return text
}
