package tables

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/structpb"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// PartitionCommand returns 'stave partition'.
func PartitionCommand(inv *command.Invocation) *cobra.Command {
	return command.Group("partition", "Manage partitions",
		partitionCreate(inv), partitionList(inv), partitionGet(inv), partitionDrop(inv))
}

func showPartitions(inv *command.Invocation, v any, t *pb.Table, list ...*pb.Partition) error {
	g := command.NewGrid(partitionColumns()...)
	for _, p := range list {
		g.Add(partitionCells(t, p)...)
	}
	return inv.Show(v, g)
}

func partitionColumns() []string {
	return []string{"PARTITION", "ID", "BUCKETS", "EPOCH", "LEGACY", "ASSIGNED", "REVISION"}
}

func partitionCells(t *pb.Table, p *pb.Partition) []any {
	epoch := fmt.Sprint(p.GetLayoutEpoch())
	if p.GetLegacy() { // the epoch of a legacy partition was never recorded
		epoch = ""
	}

	name := command.SpecText(t, p) + expiryText(p.GetExpiry()) + reshardSuffix(p.GetReshard())
	isAssigned := p.GetAssignment() != nil
	return []any{
		name, p.GetPartitionId(), command.OrDash(p.BucketCount), epoch, p.GetLegacy(), isAssigned, p.GetModRevision(),
	}
}

// expiryText returns the suffix for the name of a partition that has expired.
func expiryText(e *pb.Expiry) string {
	switch {
	case e == nil:
		return ""
	case e.GetGraceTimeMs() != 0:
		return " (expired, in grace period)"
	case len(e.GetEndOffsets()) == 0 || slices.Contains(e.GetEndOffsets(), -1):
		return " (expired, awaiting end offsets)"
	}
	return " (expired, awaiting lake)"
}

func partitionCreate(inv *command.Invocation) *cobra.Command {
	var r pb.CreatePartitionsRequest
	var txn command.TxnFlags
	var buckets *int32
	var more []string
	c := inv.Subcommand(&cobra.Command{
		Use: "create DB.T KEY=VALUE ...", Short: "Create a partition",
		Long: `Create a partition with the table's current bucket count, or with that of --buckets. Another
count increments the layout epoch, but the table keeps its own. Only 'stave reshard' changes
the count later. Use --and to create several partitions atomically. The flags of 'stave kv
txn' add conditions and writes to the same atomic step.`,
		Example: `  stave partition create shop.orders dt=2026-11-30
  stave partition create shop.clicks dt=2026-11-30 hour=11 --and dt=2026-11-30,hour=12`,
	}, func(ctx context.Context, conn *command.Connection, args []string) (err error) {
		r.Partitions, err = specsOf(args[1:], more)
		if err != nil {
			return err
		}

		if buckets != nil && *buckets < 1 {
			return command.Usagef("--buckets is %d, want at least 1", *buckets)
		}
		if buckets != nil {
			r.Buckets = *buckets
		}

		r.Table = args[0]
		if txn.IsSet() {
			return inv.RunTxn(ctx, conn, &txn, &pb.TxnRequest{CreatePartitions: &r})
		}

		created, err := conn.Catalog.CreatePartitions(ctx, &r)
		if err != nil {
			return err
		}
		if len(created.GetPartitions()) == 0 {
			return inv.ShowResult(created)
		}
		return showPartitions(inv, created, created.GetTable(), created.GetPartitions()...)
	})

	c.Flags().StringArrayVar(&more, "and", nil,
		"additional partition to create atomically, as `KEY=VALUE,...` (can be repeated)")
	c.Flags().BoolVar(&r.IfNotExists, "if-not-exists", false, "do not fail if the partition already exists")
	command.OptionalFlag(c.Flags(), c.Flags().Int32Var, &buckets, "buckets", 0,
		"bucket count of the new partitions, instead of the table's")
	txn.Define(c.Flags())
	return c
}

// specsOf parses the partition specs from the positional arguments and the --and flags.
func specsOf(first, more []string) ([]*structpb.Struct, error) {
	specs := [][]string{first}
	for _, s := range more {
		specs = append(specs, strings.Split(s, ","))
	}

	var out []*structpb.Struct
	for _, args := range specs {
		spec, err := command.ParseSpec(args)
		if err != nil {
			return nil, err
		}
		out = append(out, wire.SpecToProto(wire.PropertiesFromProto(spec)))
	}
	return out, nil
}

func partitionList(inv *command.Invocation) *cobra.Command {
	r := pb.ListPartitionsRequest{Sizes: true}
	c := inv.Job(&cobra.Command{
		Use: "list DB.T [KEY=VALUE ...]", Short: "List the partitions of a table at a single revision",
		Long: `List the partitions of a table at a single revision. SIZE is the size of one replica, and is
some seconds old. It is unknown unless the leaders of all of the partition's buckets have
reported theirs. In the JSON output, "sizes" has one entry for each partition.`,
		Annotations: command.ReadsCluster(),
		Example:     "  stave partition list shop.clicks dt=2026-11-30",
	}, func(ctx context.Context, conn *command.Connection, args []string) (err error) {
		r.Filter, err = command.ParseSpec(args[1:])
		if err != nil {
			return err
		}
		r.Consistency = inv.ReadConsistency()
		r.Table = args[0]
		r.SummarizeAssignment = !inv.WantsJSON()
		r.CompactSchemas = !inv.WantsJSON()

		g := command.NewGrid(append(partitionColumns(), "SIZE")...)
		var table *pb.Table // only the first page has it
		addRows := func(page *pb.ListPartitionsResponse) {
			table = cmp.Or(table, page.GetTable())
			for i, p := range page.GetPartitions() {
				g.Add(append(partitionCells(table, p), command.SizeText(page.GetSizes()[i].Bytes))...)
			}
		}
		return command.ShowList(inv, command.Pages(ctx, inv, conn.Catalog.ListPartitions, &r), g, addRows)
	})

	c.Flags().StringVar(&r.From, "from", "", "start listing at this partition name")
	c.Flags().Uint64Var(&r.Limit, "limit", 0, "maximum number of results (0 is unlimited)")
	return c
}

func partitionGet(inv *command.Invocation) *cobra.Command {
	return inv.Subcommand(&cobra.Command{
		Use: "get DB.T KEY=VALUE ...", Short: "Show a partition with the leader and ISR of each bucket",
		Annotations: command.ReadsCluster(),
		Example:     "  stave partition get shop.orders dt=2026-11-30",
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		spec, err := command.ParseSpec(args[1:])
		if err != nil {
			return err
		}

		r, err := conn.Catalog.GetPartition(ctx, &pb.GetPartitionRequest{
			Consistency: inv.ReadConsistency(), Table: args[0], Spec: spec,
		})
		if err != nil {
			return err
		}
		if err := showPartitions(inv, r, r.GetTable(), r.GetPartition()); err != nil {
			return err
		}
		return showAssignment(inv, r.GetPartition().GetAssignment())
	})
}

func partitionDrop(inv *command.Invocation) *cobra.Command {
	var r pb.DropPartitionsRequest
	var more []string
	c := inv.Subcommand(&cobra.Command{
		Use: "drop DB.T KEY=VALUE ...", Short: "Drop a partition",
		Example: "  stave partition drop shop.orders dt=2026-11-30",
	}, func(ctx context.Context, conn *command.Connection, args []string) (err error) {
		r.Partitions, err = specsOf(args[1:], more)
		if err != nil {
			return err
		}
		r.Table = args[0]
		resp, err := conn.Catalog.DropPartitions(ctx, &r)
		if err != nil {
			return err
		}

		targets := [][]string{args}
		for _, spec := range more {
			targets = append(targets, append([]string{r.Table}, strings.Split(spec, ",")...))
		}
		return showDrop(inv, resp, targets...)
	})

	c.Flags().StringArrayVar(&more, "and", nil,
		"additional partition to drop atomically, as `KEY=VALUE,...` (can be repeated)")
	c.Flags().BoolVar(&r.IfExists, "if-exists", false, "do not fail if the partition does not exist")
	return c
}

// showAssignment prints a table of buckets below the row of their table or partition. It prints
// nothing if the output format is JSON, because the JSON object already includes its buckets.
func showAssignment(inv *command.Invocation, assignment *pb.Assignment) error {
	if inv.WantsJSON() || assignment == nil {
		return nil
	}
	g := command.NewGrid("BUCKET", "LEADER", "ISR", "REPLICAS", "LEADER EPOCH")
	for i, b := range assignment.GetBuckets() {
		leader, isr, replicas := command.BucketCells(b)
		g.Add(i, leader, isr, replicas, b.GetLeaderEpoch())
	}
	if err := inv.Print("\n"); err != nil {
		return err
	}
	return g.Write(inv.Stdout)
}
