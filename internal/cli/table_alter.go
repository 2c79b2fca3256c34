package cli

import (
	"context"
	"fmt"
	"strconv"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
)

func number(n int32) string { return strconv.FormatInt(int64(n), 10) }

func historyText(h *pb.LayoutEntry) string {
	return fmt.Sprintf("epoch %d: %d buckets since revision %d", h.GetEpoch(), h.GetBucketCount(), h.GetRevision())
}

func replicasText(b *pb.BucketState) string {
	leader := "no leader"
	if b.Leader != nil {
		leader = "leader " + number(b.GetLeader())
	}
	return fmt.Sprintf("replicas %v, %s", b.GetReplicas(), leader)
}

func (a *app) tableAlter() *cobra.Command {
	var r pb.AlterTableRequest
	c := a.verb(&cobra.Command{
		Use: "alter DB.T", Short: "Add columns, or change properties and comment",
		Long: "Add columns at the end of the schema, or change properties and comment; not both in one command.",
		Example: `  stave table alter shop.orders --add-column 'note STRING'
  stave table alter shop.orders --property owner=web --reset tier`,
	}, func(ctx context.Context, s *connection, args []string) error {
		if len(r.AddColumns)+len(r.Set)+len(r.Reset_) == 0 && r.Comment == nil {
			return usagef("nothing to change: want --add-column, --property, --reset or --comment")
		}
		r.Table = args[0]
		return a.showTable(s.catalog.AlterTable(ctx, &r))
	})
	f := c.Flags()
	columnFlag(f, &r.AddColumns, "add-column", "'`NAME TYPE` [-- COMMENT]'; may be repeated")
	propertyFlag(f, &r.Set, "`KEY=VALUE` to set; may be repeated")
	f.StringArrayVar(&r.Reset_, "reset", nil, "KEY to remove; may be repeated")
	optional(f, f.StringVar, &r.Comment, "comment", "", "new comment")
	f.BoolVar(&r.IfExists, "if-exists", false, "succeed if the table is not there")
	optional(f, f.Uint64Var, &r.ExpectedRevision, "expect-revision", 0, "refuse unless the table is at this revision")
	return c
}

func (a *app) tableRescale() *cobra.Command {
	var r pb.RescaleTableRequest
	var buckets *int32
	c := a.verb(&cobra.Command{
		Use: "rescale DB.T --buckets N", Short: "Set the bucket count of partitions created from now on",
		Long: `Set the bucket count of partitions created from now on and raise the layout epoch by
one, in one atomic command. Existing partitions keep their count, legacy ones the
count the table had before its first rescale. The current count changes nothing.

The lake table of a table with a bucket key that is tiered to Paimon must be told
first; --no-propagate says that this was done, or is not wanted. Tables tiered to
Iceberg, Hudi or Lance cannot be rescaled.`,
		Example: "  stave table rescale shop.orders --buckets 8 --expect-epoch 0",
	}, func(ctx context.Context, s *connection, args []string) error {
		if buckets == nil {
			return usagef("a rescale wants --buckets N")
		}
		r.Table, r.Buckets = args[0], *buckets
		return a.showTable(s.catalog.RescaleTable(ctx, &r))
	})
	f := c.Flags()
	optional(f, f.Int32Var, &buckets, "buckets", 0, "new bucket count")
	optional(f, f.Uint64Var, &r.ExpectedEpoch, "expect-epoch", 0, "refuse unless the table is at this layout epoch")
	f.BoolVar(&r.Propagated, "no-propagate", false, "the lake table is rescaled already, or need not be")
	return c
}

func (a *app) tableDrop() *cobra.Command {
	var r pb.DropTableRequest
	c := a.verb(&cobra.Command{
		Use: "drop DB.T", Short: "Drop a table with its partitions",
		Example: "  stave table drop shop.orders --if-exists",
	}, func(ctx context.Context, s *connection, args []string) error {
		r.Table = args[0]
		return a.showResult(s.catalog.DropTable(ctx, &r))
	})
	c.Flags().BoolVar(&r.IfExists, "if-exists", false, "succeed if the table is not there")
	return c
}
