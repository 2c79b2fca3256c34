package tables

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/cli/command"
)

// layoutWidth is the maximum width of a bucket bar, in characters.
const layoutWidth = 64

// LayoutCommand returns 'stave layout'.
func LayoutCommand(inv *command.Invocation) *cobra.Command {
	return inv.Subcommand(&cobra.Command{
		Use: "layout DB.T", Short: "Show the bucket count and layout epoch of each partition of a table",
		Annotations: command.ReadsCluster(),
		Example:     "  stave layout shop.orders",
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		v, err := conn.CollectPartitions(ctx, &pb.ListPartitionsRequest{Consistency: inv.ReadConsistency(), Table: args[0]})
		if command.IsCode(err, catalog.ErrTableNotPartitioned) {
			var r *pb.TableResponse
			r, err = conn.Catalog.GetTable(ctx, &pb.GetTableRequest{Consistency: inv.ReadConsistency(), Table: args[0]})
			v = &pb.ListPartitionsResponse{Header: r.GetHeader(), Table: r.GetTable()}
		}
		if err != nil {
			return err
		}
		if inv.WantsJSON() {
			return inv.Show(v, nil)
		}
		return drawLayout(inv, v)
	})
}

func drawLayout(inv *command.Invocation, v *pb.ListPartitionsResponse) error {
	t := v.GetTable()
	head := fmt.Sprintf("%s  table %d, %d buckets at layout epoch %d", t.GetPath(), t.GetTableId(),
		t.GetBucketCount(), t.GetLayoutEpoch())
	if t.LegacyCount != nil && slices.ContainsFunc(v.GetPartitions(), (*pb.Partition).GetLegacy) {
		head += fmt.Sprintf(", legacy count %d", *t.LegacyCount)
	}

	head += fmt.Sprintf(", revision %d\n", v.GetHeader().GetRevision())
	steps := make([]string, len(t.GetHistory()))
	for i, h := range t.GetHistory() {
		steps[i] = fmt.Sprintf("epoch %d: %d", h.GetEpoch(), h.GetBucketCount())
	}

	if err := inv.Print(head + "history  " + strings.Join(steps, " > ") + "\n\n"); err != nil {
		return err
	}

	widest := t.GetBucketCount()
	for _, p := range v.GetPartitions() {
		if p.BucketCount != nil {
			widest = max(widest, *p.BucketCount)
		}
	}

	scale := (widest + layoutWidth - 1) / layoutWidth
	g := command.NewGrid("PARTITION", "ID", "EPOCH", "COUNT", drawHead(scale))
	for _, p := range v.GetPartitions() {
		epoch := "legacy"
		count := "?"
		bar := "?"
		if !p.GetLegacy() {
			epoch = fmt.Sprint(p.GetLayoutEpoch())
		}
		if p.BucketCount != nil {
			count = command.IntText(*p.BucketCount)
			bar = drawBuckets(*p.BucketCount, scale)
		}
		g.Add(command.SpecText(t, p), p.GetPartitionId(), epoch, count, bar)
	}

	next := "(next partition)"
	if len(t.GetPartitionKeys()) == 0 {
		next = "(whole table)"
	}

	g.Add(next, "-", t.GetLayoutEpoch(), t.GetBucketCount(), drawBuckets(t.GetBucketCount(), scale))
	return g.Write(inv.Stdout)
}

func drawHead(scale int32) string {
	if scale == 1 {
		return "BUCKETS"
	}
	return fmt.Sprintf("BUCKETS (one # per %d)", scale)
}

// drawBuckets draws n buckets as a bar of n/scale '#' characters, rounded up.
func drawBuckets(n, scale int32) string {
	return strings.Repeat("#", int((n+scale-1)/scale))
}
