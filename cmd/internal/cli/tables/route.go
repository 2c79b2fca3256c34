package tables

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/cli/command"
)

// RouteCommand returns 'stave route'.
func RouteCommand(inv *command.Invocation) *cobra.Command {
	var r pb.RouteRequest
	c := inv.Subcommand(&cobra.Command{
		Use: "route DB.T", Short: "Show which bucket a row belongs to",
		Annotations: command.ReadsCluster(),
		Long: `Show the partition and bucket that a row belongs to, and the leader of that bucket. The
bucket is computed from the partition's own bucket count. Use --create to create the
partition if it does not exist.`,
		Example: `  stave route shop.orders --row '{"a":1,"dt":"2026-11-30"}' --explain`,
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		if r.Channels < 0 {
			return command.Usagef("invalid --channels %d: must not be negative", r.Channels)
		}
		if len(r.Rows) != 1 {
			return command.Usagef(
				"--row must be specified exactly once, got %d; to route several rows, use POST /v1/tables/%s:route", len(r.Rows),
				args[0])
		}

		r.Consistency = inv.ReadConsistency()
		r.Table = args[0]
		v, err := routeRow(ctx, conn, &r)
		if err != nil {
			return err
		}

		route := v.GetOutcomes()[0].GetRoute()
		x := route.GetExplanation()
		if err := inv.Show(v, routeGrid(r.GetTable(), route)); err != nil {
			return err
		}
		if x == nil || inv.WantsJSON() {
			return nil
		}

		return inv.Print(
			fmt.Sprintf("\nkey = %s (%s, encoded as in %s tables)\nhash = %s = %d\nbucket = %s mod %d = %d\n%s\n",
				x.GetKey(), command.OneLine(strings.Join(x.GetKeyColumns(), ", ")), x.GetFormat(), x.GetFunction(), x.GetHash(),
				magnitude(x.GetHash()), route.GetBucketCount(), route.GetBucket(), x.GetBucketCountSource()))
	})

	c.Flags().StringArrayVar(&r.Rows, "row", nil,
		`row as a JSON object, such as '{"a":1,"dt":"2026-11-30"}'; non-key columns can be omitted`)
	c.Flags().BoolVar(&r.CreatePartitions, "create", false, "create the partition if it does not exist")
	c.Flags().Int32Var(&r.Channels, "channels", 0, "number of parallel writers; show which of them writes the bucket")
	c.Flags().BoolVar(&r.Explain, "explain", false,
		"show the encoded key, the hash function and the source of the bucket count")
	return c
}

// magnitude formats a hash for the bucket formula, writing a negative hash as |hash|. Paimon hashes
// can be negative, and the bucket is computed from the absolute value.
func magnitude(hash int32) string {
	if hash < 0 {
		return fmt.Sprintf("|%d|", hash)
	}
	return fmt.Sprint(hash)
}

// routeRow sends a Route request for a single row. On success, the response contains exactly one
// route.
func routeRow(ctx context.Context, conn *command.Connection, req *pb.RouteRequest) (*pb.RouteResponse, error) {
	res, err := conn.Catalog.Route(ctx, req)
	if err != nil {
		return nil, err
	}
	if len(res.GetOutcomes()) != 1 {
		return nil, fmt.Errorf("expected 1 outcome in the response, got %d", len(res.GetOutcomes()))
	}
	if e := res.GetOutcomes()[0].GetError(); e != nil {
		err := api.ErrorFromProto(&pb.Error{Name: e.GetCode(), Message: e.GetMessage()})
		switch {
		case command.IsCode(err, catalog.ErrInvalidArgument):
			return nil, command.Usagef("--row: %s", e.GetMessage())
		case command.IsCode(err, catalog.ErrPartitionNotExists) && !req.GetCreatePartitions():
			return nil, &catalog.Error{
				Code: catalog.ErrPartitionNotExists, Message: e.GetMessage() + "; use --create to create it",
			}
		}
		return nil, err
	}
	if res.GetOutcomes()[0].GetRoute() == nil {
		return nil, errors.New("the response contains neither a route nor an error")
	}
	return res, nil
}

func routeGrid(table string, r *pb.RowRoute) *command.Grid {
	header := []string{"TABLE", "PARTITION", "ID", "BUCKET", "OF", "TABLE EPOCH", "LEADER"}
	leader := ""
	if l := r.GetLeader(); l != nil {
		leader = fmt.Sprintf("%d (%s)", l.GetServerId(), strings.Join(l.GetListeners(), ", "))
	}

	row := []any{
		table, r.GetPartition(), command.OrDash(r.PartitionId), r.GetBucket(), r.GetBucketCount(), r.GetLayoutEpoch(), leader,
	}
	if r.Channel != nil {
		header = append(header, "CHANNEL")
		row = append(row, r.GetChannel())
	}

	g := command.NewGrid(header...)
	g.Add(row...)
	return g
}
