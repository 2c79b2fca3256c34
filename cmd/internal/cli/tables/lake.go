package tables

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/cmd/internal/cli/command"
)

// LakeCommand returns 'stave lake'.
func LakeCommand(inv *command.Invocation) *cobra.Command {
	return command.Group("lake", "Manage the lake snapshots of tables", lakeGet(inv), lakeCommit(inv))
}

func lakeGet(inv *command.Invocation) *cobra.Command {
	return inv.Job(&cobra.Command{
		Use: "get DB.T", Short: "Show the latest lake snapshot of a table and its log offsets",
		Annotations: command.ReadsCluster(),
		Example:     "  stave lake get shop.orders",
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		req := &pb.GetLakeSnapshotRequest{Consistency: inv.ReadConsistency(), Table: args[0]}
		g := command.NewGrid("SNAPSHOT", "PARTITION ID", "LOG OFFSETS", "RECORD EPOCHS")
		return command.ShowList(inv, command.Pages(ctx, inv, conn.Storage.GetLakeSnapshot, req), g,
			func(page *pb.GetLakeSnapshotResponse) { addLakeOffsets(g, page) })
	})
}

func addLakeOffsets(g *command.Grid, page *pb.GetLakeSnapshotResponse) {
	for _, p := range page.GetOffsets() {
		var offsets []int64
		var epochs []int32
		for _, b := range p.GetBuckets() {
			offsets = append(offsets, b.GetLogOffset())
			epochs = append(epochs, b.GetRecordEpoch())
		}
		g.Add(page.GetSnapshotId(), command.OrDash(p.PartitionId), offsets, epochs)
	}

	if len(page.GetOffsets()) == 0 { // only the sole page of a list can be empty
		g.Add(page.GetSnapshotId(), "", "", "")
	}
}

func lakeCommit(inv *command.Invocation) *cobra.Command {
	var r pb.CommitLakeSnapshotRequest
	var offsets []string
	c := inv.Subcommand(&cobra.Command{
		Use:   "commit DB.T SNAPSHOT --offset [PARTITION:]BUCKET=OFFSET@EPOCH",
		Short: "Commit a lake snapshot of a table",
		Long: `Atomically record a snapshot as the latest lake snapshot of a table, along with the log
offset that it covers for each bucket. EPOCH is the leader epoch of the record before OFFSET,
or -1 if it is unknown. Buckets that are not specified keep their offsets.
Tiering services do this through the API. Use this command for repairs and testing.`,
		Example: "  stave lake commit shop.orders 7 --offset 2026-11-30:0=1200@3 --offset 2026-11-30:1=1180@3",
	}, func(ctx context.Context, conn *command.Connection, args []string) (err error) {
		r.Table = args[0]
		r.SnapshotId, err = strconv.ParseUint(args[1], 10, 64)
		if err != nil || r.SnapshotId == 0 {
			return command.Usagef("invalid snapshot ID %q: must be a positive integer", args[1])
		}

		named, err := parseOffsets(offsets)
		if err != nil {
			return err
		}

		for name, buckets := range named {
			o := &pb.LakeOffsets{Buckets: buckets}
			if name != "" {
				p, err := conn.Catalog.GetPartition(ctx, &pb.GetPartitionRequest{Table: r.Table, Name: name})
				if err != nil {
					return err
				}
				o.PartitionId = &p.GetPartition().PartitionId
			}
			r.Offsets = append(r.Offsets, o)
		}

		slices.SortFunc(r.Offsets, func(a, b *pb.LakeOffsets) int {
			return cmp.Compare(a.GetPartitionId(), b.GetPartitionId())
		})
		resp, err := conn.Storage.CommitLakeSnapshot(ctx, &r)
		if err != nil {
			return err
		}
		return inv.ShowResult(resp)
	})

	c.Flags().StringArrayVar(&offsets, "offset", nil,
		"log position of a bucket in the lake, as `[PARTITION:]BUCKET=OFFSET@EPOCH` (can be repeated)")
	command.OptionalFlag(c.Flags(), c.Flags().Uint64Var, &r.ExpectedId, "expect-snapshot", 0,
		"fail unless this is the latest snapshot (0 means that there must be none)")
	return c
}

// parseOffsets parses [PARTITION:]BUCKET=OFFSET@EPOCH, and returns the offsets by partition name.
func parseOffsets(args []string) (map[string][]*pb.BucketOffset, error) {
	out := map[string][]*pb.BucketOffset{}
	for _, arg := range args {
		name, rest, ok := strings.Cut(arg, ":")
		if !ok {
			name = ""
			rest = arg
		}
		bucket, position, _ := strings.Cut(rest, "=")
		offset, epoch, _ := strings.Cut(position, "@")
		b, bucketErr := strconv.ParseInt(bucket, 10, 32)
		o, offsetErr := strconv.ParseInt(offset, 10, 64)
		e, epochErr := strconv.ParseInt(epoch, 10, 32)
		if bucketErr != nil || offsetErr != nil || epochErr != nil {
			return nil, command.Usagef(
				"invalid --offset %q: expected [PARTITION:]BUCKET=OFFSET@EPOCH, such as 2026-11-30:0=1200@3", arg)
		}
		out[name] = append(out[name], &pb.BucketOffset{Bucket: int32(b), LogOffset: o, RecordEpoch: new(int32(e))})
	}

	for _, list := range out {
		slices.SortFunc(list, func(a, b *pb.BucketOffset) int { return cmp.Compare(a.GetBucket(), b.GetBucket()) })
	}
	return out, nil
}
