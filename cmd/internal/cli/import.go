package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

func (a *app) importCommand() *cobra.Command {
	return &cobra.Command{
		Use: "import FILE", Short: "Import the catalog from an export file",
		Long: `Import a file written by 'stave export'. Use - to read from standard input.

The whole file is validated before anything is written, and a truncated file is rejected.
Rows that already exist are skipped, so you can resume an interrupted import by running the
same command again. If a row conflicts with existing data, its whole batch is rejected.
Imported tables cannot be altered or used for routing until the import completes.`,
		Example: "  stave import catalog.jsonl",
		RunE: func(c *cobra.Command, args []string) error {
			f, err := a.openImport(args[0])
			if err != nil {
				return err
			}

			return a.stream(c.Context(), func(ctx context.Context, s *connection) error {
				sum, err := a.sendImport(ctx, s, f)
				if err != nil {
					return err
				}
				g := newGrid("INCARNATION", "REVISION", "ROWS", "BATCHES", "CHANGED BATCHES")
				g.add(sum.Incarnation, sum.Revision, sum.Rows, sum.Batches, sum.ChangedBatches)
				return a.show(sum, g)
			})
		},
	}
}

// importSummary is the JSON output of 'stave import'.
type importSummary struct {
	Incarnation    incarnation `json:"incarnation"`
	Revision       uint64      `json:"revision,string"`
	Rows           int         `json:"rows"`
	Batches        int         `json:"batches"`
	ChangedBatches int         `json:"changed_batches"`
}

// sendImport proposes the batches in order.
func (a *app) sendImport(ctx context.Context, s *connection, f *importFile) (importSummary, error) {
	progress := a.newProgress("rows")
	var sum importSummary
	for _, b := range f.batches() {
		r, err := a.sendBatch(ctx, s, b.req)
		for err == nil && r.GetResult().GetMore() { // the last batch finishes many tables in steps
			r, err = a.sendBatch(ctx, s, &pb.ImportRequest{Import: b.req.GetImport(), Last: true})
		}

		if err != nil {
			err = apiError(err)
			switch code := exitCode(err); {
			case code == exitFailure:
				err = f.locate(b, err)
			case code == exitUnavailable && sum.ChangedBatches > 0:
				err = &catalog.Error{Code: catalog.ErrOutcomeUnknown, Message: fmt.Sprintf(
					"import interrupted after %d rows; run it again to resume: %s", sum.Rows, err)}
			}
			return sum, err
		}

		sum.Incarnation = incarnationOf(r)
		sum.Revision = r.GetHeader().GetRevision()
		sum.Rows += len(b.lines)
		sum.Batches++
		if r.GetResult().GetChanged() {
			sum.ChangedBatches++
		}
		if isTerminal(a.errs) {
			progress("import", sum.Rows, len(f.lines))
		}
	}
	return sum, nil
}

func (a *app) sendBatch(ctx context.Context, s *connection, req *pb.ImportRequest) (*pb.WriteResponse, error) {
	ctx, cancel := a.withTimeout(ctx)
	defer cancel()
	return s.catalog.Import(ctx, req)
}
