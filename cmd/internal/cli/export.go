package cli

import (
	"bufio"
	"context"
	"io"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/protocol/wire"
)

func (a *app) exportCommand() *cobra.Command {
	var file string
	c := &cobra.Command{
		Use: "export", Short: "Export the catalog as JSON lines",
		Annotations: readsCluster(),
		Long: `Export a consistent view of the catalog as JSON lines. The output contains the cluster and
its counters, then the databases, tables, partitions and keys, and finally an end record
with the row count. Use 'stave import' to load the file into another cluster.`,
		Example: "  stave export --file catalog.jsonl",
		RunE: func(c *cobra.Command, _ []string) error {
			return a.stream(c.Context(), func(ctx context.Context, s *connection) error {
				if file == "" || file == "-" {
					return a.writeOut(func(w io.Writer) error {
						_, err := s.export(ctx, a.readConsistency(), w)
						return err
					})
				}
				var last *pb.ExportResponse
				err := writeFile(file, func(w io.Writer) (err error) {
					last, err = s.export(ctx, a.readConsistency(), w)
					return err
				})
				if err != nil {
					return err
				}
				return a.showSaved(last)
			})
		},
	}

	c.Flags().StringVar(&file, "file", "",
		"write atomically to this file instead of standard output (- for standard output)")
	return c
}

// export writes all rows at one revision to w, and returns the last message of the stream.
func (s *connection) export(
	ctx context.Context, read *pb.Consistency, w io.Writer,
) (last *pb.ExportResponse, err error) {
	out := bufio.NewWriterSize(w, 64<<10)
	stream, err := s.catalog.Export(ctx, &pb.ExportRequest{Consistency: read})
	if err != nil {
		return nil, err
	}

	err = receive(stream, func(r *pb.ExportResponse) error {
		last = r
		for _, row := range r.GetRows() {
			if err := wire.WriteJSON(out, row); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return last, out.Flush()
}
