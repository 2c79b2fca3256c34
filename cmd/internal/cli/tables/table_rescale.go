package tables

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/base/shellquote"
)

// rescaleFlags are the flags that select the step of a rescale.
type rescaleFlags struct {
	buckets         *int32
	prepare, cancel bool
	confirm         *uint64
}

func tableRescale(inv *command.Invocation) *cobra.Command {
	var r pb.RescaleTableRequest
	var flags rescaleFlags
	var txn command.TxnFlags
	c := inv.Subcommand(&cobra.Command{
		Use: "rescale DB.T --buckets N", Short: "Change the bucket count for new partitions",
		Long: `Atomically set the bucket count for new partitions and increment the layout epoch. Existing
partitions keep their bucket count. Legacy partitions keep the count that the table had
before its first rescale. Rescaling to the current count has no effect. The flags of
'stave kv txn' add conditions and writes to the same atomic step.

To change the count of an existing partition, or of a table without partitions, use
'stave reshard'.

If the table has a target bucket size, the count must be within its --min-buckets and
--max-buckets. If Stave rescales the table automatically, it keeps your count until three
partitions with that count are finished and not empty, and then follows the target again.

If the table has a bucket key and is tiered to Paimon, run the command with --prepare, set
the count in the lake table, and run it again with --confirm. Until then, the rescale is
pending, and 'stave table get' shows its token. --cancel replaces it with a pending rescale
to the current count. Tables that are tiered to Iceberg, Hudi or Lance cannot be rescaled.`,
		Example: "  stave table rescale shop.orders --buckets 8 --expect-epoch 0",
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		r.Table = args[0]
		if err := flags.fill(&r); err != nil {
			return err
		}
		if flags.cancel {
			if err := fillCancellation(ctx, conn, &r); err != nil {
				return err
			}
		}
		if txn.IsSet() {
			return inv.RunTxn(ctx, conn, &txn, &pb.TxnRequest{RescaleTable: &r})
		}

		resp, err := conn.Catalog.RescaleTable(ctx, &r)
		if err != nil {
			return err
		}
		if err := showTable(inv, resp); err != nil {
			return err
		}
		return explainRescale(inv, &r, resp)
	})

	f := c.Flags()
	command.OptionalFlag(f, f.Int32Var, &flags.buckets, "buckets", 0, "new bucket count")
	command.OptionalFlag(f, f.Uint64Var, &r.ExpectedEpoch, "expect-epoch", 0,
		"fail unless the table is at this layout epoch")
	f.BoolVar(&flags.prepare, "prepare", false, "record the rescale as pending before you change the lake table")
	command.OptionalFlag(f, f.Uint64Var, &flags.confirm, "confirm", 0,
		"confirm that the lake table has the count of the pending rescale with this `TOKEN`")
	f.BoolVar(&flags.cancel, "cancel", false, "replace the pending rescale with one to the current count")
	txn.Define(f)
	return c
}

// fill sets the count and the step of a request.
func (f *rescaleFlags) fill(r *pb.RescaleTableRequest) error {
	confirm := f.confirm != nil
	switch {
	case f.prepare && confirm:
		return command.Usagef("--prepare cannot be combined with --confirm")
	case f.cancel:
		if f.prepare || confirm || f.buckets != nil {
			return command.Usagef("--cancel cannot be combined with --buckets, --prepare or --confirm")
		}
		return nil
	case f.buckets == nil:
		return command.Usagef("--buckets is required")
	case f.prepare:
		r.Step = pb.RescaleStep_RESCALE_STEP_PREPARE
	case confirm:
		r.Step = pb.RescaleStep_RESCALE_STEP_CONFIRM
		r.Token = *f.confirm
	}

	r.Buckets = *f.buckets
	return nil
}

// fillCancellation makes a request prepare the table's current count.
func fillCancellation(ctx context.Context, conn *command.Connection, r *pb.RescaleTableRequest) error {
	resp, err := conn.Catalog.GetTable(ctx, &pb.GetTableRequest{Table: r.GetTable()})
	if err != nil {
		return err
	}

	t := resp.GetTable()
	if t.GetPendingRescale() == nil {
		return &catalog.Error{Code: catalog.ErrInvalidAlterTable, Message: "table " + t.GetPath() + " has no pending rescale"}
	}

	r.TableId = new(t.GetTableId())
	r.Buckets = t.GetBucketCount()
	r.Step = pb.RescaleStep_RESCALE_STEP_PREPARE
	if r.ExpectedEpoch == nil {
		r.ExpectedEpoch = new(t.GetLayoutEpoch())
	}
	return nil
}

// explainRescale prints the next step of a rescale, or where it takes effect. It fails if a confirmation did not complete
// the rescale.
func explainRescale(inv *command.Invocation, r *pb.RescaleTableRequest, resp *pb.TableResponse) error {
	pending := resp.GetResult().GetPendingRescale()
	if pending == nil {
		if r.GetStep() == pb.RescaleStep_RESCALE_STEP_PREPARE {
			inv.Warn("the rescale is complete, because the table has no lake table to change")
		}
		if first := resp.GetFirstPartition(); first != "" {
			inv.Warn("partition %s is the first with %s; earlier partitions keep their count",
				first, plural.Count(resp.GetResult().GetBucketCount(), "bucket"))
		}
		noteManualCount(inv, resp.GetTable())
		return nil
	}

	confirm := shellquote.Stave("table rescale", r.GetTable()).
		Flag("buckets", pending.GetBuckets()).Flag("confirm", pending.GetToken())
	nextStep := fmt.Sprintf("set the bucket count of the lake table to %d, and then run %s",
		pending.GetBuckets(), confirm.Inline())
	if r.GetStep() == pb.RescaleStep_RESCALE_STEP_CONFIRM {
		return &catalog.Error{Code: catalog.ErrVersionConflict, Message: fmt.Sprintf(
			"%s and token %d do not match the latest rescale, so the lake table may have a wrong count; %s",
			plural.Count(r.GetBuckets(), "bucket"), r.GetToken(), nextStep)}
	}

	inv.Warn("the rescale is pending: %s", nextStep)
	return nil
}
