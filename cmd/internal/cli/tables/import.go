package tables

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/base/plural"
)

// ImportCommand returns 'stave import'.
func ImportCommand(inv *command.Invocation) *cobra.Command {
	var yes bool
	c := &cobra.Command{
		Use: "import FILE", Short: "Import the catalog from an export file",
		Long: `Import a file written by 'stave export'. Use - to read from standard input.

The whole file is validated before anything is written, and a truncated file is rejected.
Rows that already exist are skipped, so you can resume an interrupted import by running the
same command again. If a row conflicts with existing data, its whole batch is rejected.
Imported tables cannot be altered or used for routing until the import completes.`,
		Example: "  stave import catalog.jsonl",
		RunE: func(c *cobra.Command, args []string) error {
			f, err := openImport(inv, args[0])
			if err != nil {
				return err
			}
			if lines := f.unexpectedCounts(); len(lines) > 0 {
				first := lines[0].row.GetPartition()
				question := fmt.Sprintf("%s:%d: partition '%s' has %s, which its table did not have at layout epoch %d; "+
					"its rows are misrouted unless they were written with that count (such partitions: %d). Import anyway?", f.name,
					lines[0].number, first.GetName(), plural.Count(first.GetBucketCount(), "bucket"), first.GetLayoutEpoch(),
					len(lines))
				if err := inv.Confirm(c.Context(), yes, question); err != nil {
					return err
				}
			}

			return inv.Stream(c.Context(), func(ctx context.Context, conn *command.Connection) error {
				sum, err := sendImport(ctx, inv, conn, f)
				if err != nil {
					return err
				}
				g := command.NewGrid("INCARNATION", "REVISION", "ROWS", "BATCHES", "CHANGED BATCHES")
				g.Add(sum.Incarnation, sum.Revision, sum.Rows, sum.Batches, sum.ChangedBatches)
				return inv.Show(sum, g)
			})
		},
	}

	c.Flags().BoolVar(&yes, "yes", false, "do not prompt if a bucket count contradicts its table's layout history")
	return c
}

// importSummary is the JSON output of 'stave import'.
type importSummary struct {
	Incarnation    command.Incarnation `json:"incarnation"`
	Revision       uint64              `json:"revision,string"`
	Rows           int                 `json:"rows"`
	Batches        int                 `json:"batches"`
	ChangedBatches int                 `json:"changed_batches"`
}

// sendImport proposes the batches in order.
func sendImport(
	ctx context.Context, inv *command.Invocation, conn *command.Connection, f *importFile,
) (importSummary, error) {
	progress := inv.NewProgress("rows")
	var sum importSummary
	for _, b := range f.batches() {
		r, err := sendBatch(ctx, inv, conn, b.req)
		hasStarted := err == nil
		for err == nil && r.GetResult().GetMore() { // the last batch finishes many tables in steps
			r, err = sendBatch(ctx, inv, conn, &pb.ImportRequest{Import: b.req.GetImport(), Last: true})
		}

		if err != nil {
			err = command.APIError(err)
			switch {
			case command.ExitCode(err) == command.ExitFailure:
				err = f.locate(b, err)
			case sum.ChangedBatches > 0 || hasStarted:
				err = command.Interrupted(err, "the import was interrupted after %s; run it again to resume",
					plural.Count(sum.Rows, "row"))
			}
			return sum, err
		}

		sum.Incarnation = command.IncarnationOf(r)
		sum.Revision = r.GetHeader().GetRevision()
		sum.Rows += len(b.lines)
		sum.Batches++
		if r.GetResult().GetChanged() {
			sum.ChangedBatches++
		}
		if command.IsTerminal(inv.Stderr) {
			progress("import", sum.Rows, len(f.lines))
		}
	}
	return sum, nil
}

func sendBatch(
	ctx context.Context, inv *command.Invocation, conn *command.Connection, req *pb.ImportRequest,
) (*pb.WriteResponse, error) {
	ctx, cancel := inv.WithTimeout(ctx)
	defer cancel()
	return conn.Catalog.Import(ctx, req)
}
