package cli

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/schollz/progressbar/v3"
	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

func (a *app) importCommand() *cobra.Command {
	return &cobra.Command{
		Use: "import FILE", Short: "Add the rows of an export",
		Long: `Add the rows of an export; FILE - reads standard input. The whole file is read and
checked before anything is proposed; a truncated file is rejected. Rows that are there already are skipped, so
that the same command resumes an import that was cut short; a row that clashes with
what is there is refused, and nothing of its batch is taken. Tables cannot be
altered or routed to before the import has ended.`,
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

// importSum is the JSON of an import that has ended.
type importSum struct {
	Incarnation    incarnation `json:"incarnation"`
	Revision       uint64      `json:"revision,string"`
	Rows           int         `json:"rows"`
	Batches        int         `json:"batches"`
	ChangedBatches int         `json:"changed_batches"`
}

// sendImport proposes the batches in order.
func (a *app) sendImport(ctx context.Context, s *connection, f *importFile) (importSum, error) {
	bar := a.progress(len(f.lines), "import")
	defer bar.Close() //nolint:errcheck // only drawn
	var sum importSum
	for _, b := range f.batches() {
		r, err := a.sendBatch(ctx, s, b.req)
		if err != nil {
			err = fault(err)
			switch code := exitCode(err); {
			case code == exitRefused:
				err = f.locate(b, err)
			case code == exitUnavailable && sum.ChangedBatches > 0:
				err = &catalog.Error{Code: catalog.ErrOutcomeUnknown, Message: fmt.Sprintf(
					"import interrupted after %d rows; run it again to resume: %s", sum.Rows, err)}
			}
			return sum, err
		}
		sum.Incarnation, sum.Revision = incarnationOf(r), r.GetHeader().GetRevision()
		sum.Rows += len(b.lines)
		sum.Batches++
		if r.GetResult().GetChanged() {
			sum.ChangedBatches++
		}
		_ = bar.Add(len(b.lines)) //nolint:errcheck // only drawn
	}
	return sum, nil
}

func (a *app) sendBatch(ctx context.Context, s *connection, req *pb.ImportRequest) (*pb.WriteResponse, error) {
	ctx, cancel := a.bound(ctx)
	defer cancel()
	return s.catalog.Import(ctx, req)
}

// progress draws a progress bar on a terminal, and nothing otherwise.
func (a *app) progress(total int, what string) *progressbar.ProgressBar {
	w := io.Discard
	if terminal(a.errs) && !a.json() {
		w = a.errs
	}
	return progressbar.NewOptions(total,
		progressbar.OptionSetWriter(w), progressbar.OptionSetDescription(what), progressbar.OptionShowCount(),
		progressbar.OptionThrottle(100*time.Millisecond), progressbar.OptionSetWidth(30),
		progressbar.OptionOnCompletion(func() { _, _ = io.WriteString(w, "\n") }), //nolint:errcheck // only drawn
	)
}
