package tables

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/base/bytesize"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/base/shellquote"
)

func historyText(h *pb.LayoutEntry) string {
	change := plural.Count(h.GetBucketCount(), "bucket") + " since"
	if own := h.GetPartitionBucketCount(); own != 0 {
		change = fmt.Sprintf("partitions got their own %s at", plural.Count(own, "bucket"))
	}

	text := fmt.Sprintf(
		"epoch %d: %s revision %d, %s",
		h.GetEpoch(),
		change,
		h.GetRevision(),
		timeText(h.GetUpdateTimeMs()),
	)
	if actor := h.GetActor(); actor != "" {
		text += ", by " + actor
	}
	if estimate := h.GetEstimate(); estimate != nil {
		text += fmt.Sprintf(" (automatic, for a target of %s)", bytesize.Format(estimate.GetTargetBytes()))
	}
	return text
}

func replicasText(b *pb.BucketState) string {
	leader := "no leader"
	if b.Leader != nil {
		leader = "leader " + command.IntText(b.GetLeader())
	}
	return fmt.Sprintf("replicas %v, %s", b.GetReplicas(), leader)
}

func tableAlter(inv *command.Invocation) *cobra.Command {
	var r pb.AlterTableRequest
	var target targetFlags
	c := inv.Subcommand(&cobra.Command{
		Use: "alter DB.T", Short: "Add columns to a table, or change its properties and comment",
		Long: `Append columns to the schema of a table, or change its properties and comment. The two kinds
of change cannot be combined in one command.

A change that would expire existing partitions, or delete dropped, resharded or expired rows
sooner, is rejected with the number of such objects. Confirm that number with --max-expired.

` + targetHelp + `

To remove the target and its range, set --target-bucket-size to "none".`,
		Example: `  stave table alter shop.orders --add-column 'note STRING'
  stave table alter shop.orders --property owner=web --reset tier
  stave table alter shop.orders --target-bucket-size 512MiB --min-buckets 2 --max-buckets 64
  stave table alter shop.orders --target-bucket-size none`,
	}, func(ctx context.Context, conn *command.Connection, args []string) (err error) {
		r.Reset_, err = target.apply(r.Set, r.Reset_)
		if err != nil {
			return err
		}
		if len(r.AddColumns)+len(r.Set)+len(r.Reset_) == 0 && r.Comment == nil {
			return command.Usagef("nothing to change: specify --add-column, --property, --reset, --comment or " +
				"--target-bucket-size")
		}

		r.Table = args[0]
		resp, err := conn.Catalog.AlterTable(ctx, &r)
		if err != nil {
			return err
		}
		noteMinISR(inv, &r, resp.GetTable())
		warnOfUnknownOptions(inv, r.Set)
		return showTable(inv, resp)
	})

	f := c.Flags()
	columnFlag(f, &r.AddColumns, "add-column", "column to append, as '`NAME TYPE` [-- COMMENT]' (can be repeated)")
	propertyFlag(f, &r.Set, "set a property, as `KEY=VALUE` (can be repeated)")
	target.define(f)
	f.StringArrayVar(&r.Reset_, "reset", nil, "remove the property with this `KEY` (can be repeated)")
	command.OptionalFlag(f, f.StringVar, &r.Comment, "comment", "", "new comment")
	f.BoolVar(&r.IfExists, "if-exists", false, "do not fail if the table does not exist")
	f.Uint32Var(&r.MaxExpired, "max-expired", 0, "number of objects that the change may expire, or delete sooner")
	command.OptionalFlag(f, f.Uint64Var, &r.ExpectedRevision, "expect-revision", 0,
		"fail unless the table is at this revision")
	return c
}

func tableDrop(inv *command.Invocation) *cobra.Command {
	var r pb.DropTableRequest
	c := inv.Subcommand(&cobra.Command{
		Use: "drop DB.T", Short: "Drop a table and its partitions",
		Example: "  stave table drop shop.orders --if-exists",
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		r.Table = args[0]
		resp, err := conn.Catalog.DropTable(ctx, &r)
		if err != nil {
			return err
		}
		return showDrop(inv, resp, []string{r.Table})
	})
	c.Flags().BoolVar(&r.IfExists, "if-exists", false, "do not fail if the table does not exist")
	return c
}

// noteMinISR explains the effect of a request that sets or resets the minimum ISR of a table.
func noteMinISR(inv *command.Invocation, r *pb.AlterTableRequest, t *pb.Table) {
	_, isSet := r.GetSet()[catalog.PropMinISR]
	if !isSet && !slices.Contains(r.GetReset_(), catalog.PropMinISR) {
		return
	}

	majority := int(t.GetReplicationFactor())/2 + 1
	minimum, err := strconv.Atoi(t.GetProperties()[catalog.PropMinISR])
	if err == nil && minimum < majority {
		inv.Warn("warning: rows of %s are now acknowledged with %s, so losing that many disks can lose rows; "+
			"to undo this, run %s",
			t.GetPath(), plural.Count(minimum, "replica"),
			shellquote.Stave("table alter", t.GetPath()).Flag("reset", catalog.PropMinISR).Inline())
		return
	}
	if !inv.WantsJSON() {
		inv.Notice("a bucket only gets a higher minimum ISR once it has that many in-sync replicas; " +
			"see 'stave bucket list --under-replicated'")
	}
}
