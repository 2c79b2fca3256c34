package cli

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
)

func (a *app) bucketCommand() *cobra.Command {
	return commandGroup("bucket", "Inspect the leaders and replicas of buckets", a.bucketList())
}

func (a *app) bucketList() *cobra.Command {
	var r pb.ListBucketsRequest
	c := a.subcommand(&cobra.Command{
		Use: "list [DB[.T]]", Short: "List buckets with their leaders and in-sync replicas",
		Annotations: readsCluster(),
		Long: `List the buckets of one table, one database, or all databases that you can read, at a single
revision. Buckets that have not been assigned to tablet servers are omitted. With both
--leaderless and --under-replicated, the list contains the buckets that have either problem.`,
		Example: `  stave bucket list --leaderless
  stave bucket list shop.orders --under-replicated`,
	}, func(ctx context.Context, s *connection, args []string) error {
		if name := optionalArg(args); strings.Contains(name, ".") {
			r.Table = name
		} else {
			r.Database = name
		}

		r.Consistency = a.readConsistency()
		list, err := collect[pb.ListBucketsResponse](ctx, s, pb.Placement_ListBuckets_FullMethodName, &r)
		if err != nil {
			return err
		}

		g := newGrid("TABLE", "PARTITION", "BUCKET", "HEALTH", "LEADER", "ISR", "REPLICAS")
		var causes []string
		for _, b := range list.GetBuckets() {
			if b.GetCause() != "" {
				causes = append(causes, leaderlessText(b))
			}
			leader, isr, replicas := bucketCells(b.GetState())
			g.add(b.GetTable(), b.GetPartition(), b.GetBucket(), strings.ReplaceAll(enumText(b.GetHealth(), ""), "_", "-"),
				leader, isr, replicas)
		}

		a.showProblems(causes, "%d more buckets have no leader: add -o json to see the cause of each")
		if list.GetNext() != "" && !a.json() {
			a.notice("there are more buckets: continue with --from '%s'", list.GetNext())
		}
		return a.show(list, g)
	})

	c.Flags().BoolVar(&r.Leaderless, "leaderless", false, "only list buckets that have no leader")
	c.Flags().BoolVar(&r.UnderReplicated, "under-replicated", false,
		"only list buckets that have a leader but too few in-sync replicas")
	c.Flags().StringVar(&r.From, "from", "",
		"start listing at this position, as `DB.T/PARTITION/BUCKET` with the values that the list shows")
	c.Flags().Uint64Var(&r.Limit, "limit", 0, "maximum number of results (0 is unlimited)")
	return c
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

// bucketCells formats the state of a bucket as table cells.
func bucketCells(b *pb.BucketState) (leader, isr, replicas string) {
	leader = "none"
	if b.Leader != nil {
		leader = number(b.GetLeader())
	}
	return leader, join(namesOf(b.GetIsr(), number)), join(namesOf(b.GetReplicas(), number))
}

// showAssignment prints a table of buckets below the row of their table or partition. It prints
// nothing if the output format is JSON, because the JSON object already includes its buckets.
func (a *app) showAssignment(assignment *pb.Assignment) error {
	if a.json() || assignment == nil {
		return nil
	}
	g := newGrid("BUCKET", "LEADER", "ISR", "REPLICAS", "LEADER EPOCH")
	for i, b := range assignment.GetBuckets() {
		leader, isr, replicas := bucketCells(b)
		g.add(i, leader, isr, replicas, b.GetLeaderEpoch())
	}
	if err := a.print("\n"); err != nil {
		return err
	}
	return g.write(a.out)
}
