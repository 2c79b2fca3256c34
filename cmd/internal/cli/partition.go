package cli

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/structpb"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
)

func (a *app) partitionCommand() *cobra.Command {
	return commandGroup("partition", "Manage partitions",
		a.partitionCreate(), a.partitionList(), a.partitionGet(), a.partitionDrop())
}

// specText formats the spec of a partition as KEY=VALUE/..., in the order of the table's partition
// keys. If t is nil, the keys are in alphabetical order.
func specText(t *pb.Table, p *pb.Partition) string {
	spec := wire.PropertiesFromProto(p.GetSpec())
	if len(spec) == 0 {
		return p.GetName()
	}
	keys := t.GetPartitionKeys()
	slices.SortStableFunc(spec, func(a, b catalog.Property) int {
		return slices.Index(keys, a.Key) - slices.Index(keys, b.Key)
	})
	return strings.ReplaceAll(pairs(spec), ",", "/")
}

func (a *app) showPartitions(v any, t *pb.Table, list ...*pb.Partition) error {
	g := newGrid("PARTITION", "ID", "BUCKETS", "EPOCH", "LEGACY", "ASSIGNED", "REVISION")
	for _, p := range list {
		epoch := fmt.Sprint(p.GetLayoutEpoch())
		if p.GetLegacy() { // the epoch of a legacy partition was never recorded
			epoch = ""
		}
		g.add(specText(t, p), p.GetPartitionId(), orDash(p.BucketCount), epoch, p.GetLegacy(),
			len(p.GetAssignment().GetBuckets()) > 0, p.GetModRevision())
	}
	return a.show(v, g)
}

func (a *app) partitionCreate() *cobra.Command {
	var r pb.CreatePartitionsRequest
	var txn txnFlags
	var more []string
	c := a.subcommand(&cobra.Command{
		Use: "create DB.T KEY=VALUE ...", Short: "Create a partition with the table's current bucket count",
		Long: `Create a partition with the table's current bucket count. The bucket count of a partition
never changes. Use --and to create several partitions atomically. The flags of 'stave kv
txn' add conditions and writes to the same atomic step.`,
		Example: `  stave partition create shop.orders dt=2026-11-30
  stave partition create shop.clicks dt=2026-11-30 hour=11 --and dt=2026-11-30,hour=12`,
	}, func(ctx context.Context, s *connection, args []string) (err error) {
		r.Partitions, err = specsOf(args[1:], more)
		if err != nil {
			return err
		}

		r.Table = args[0]
		if txn.given() {
			return a.runTxn(ctx, s, &txn, &pb.TxnRequest{CreatePartitions: &r})
		}

		created, err := s.catalog.CreatePartitions(ctx, &r)
		if err != nil {
			return err
		}
		if len(created.GetPartitions()) == 0 {
			return a.showResult(created)
		}
		return a.showPartitions(created, created.GetTable(), created.GetPartitions()...)
	})

	c.Flags().StringArrayVar(&more, "and", nil,
		"additional partition to create atomically, as `KEY=VALUE,...` (can be repeated)")
	c.Flags().BoolVar(&r.IfNotExists, "if-not-exists", false, "do not fail if the partition already exists")
	txn.register(c.Flags())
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
		spec, err := parseSpec(args)
		if err != nil {
			return nil, err
		}
		out = append(out, wire.SpecToProto(wire.PropertiesFromProto(spec)))
	}
	return out, nil
}

func (a *app) partitionList() *cobra.Command {
	var r pb.ListPartitionsRequest
	c := a.subcommand(&cobra.Command{
		Use: "list DB.T [KEY=VALUE ...]", Short: "List the partitions of a table at a single revision",
		Annotations: readsCluster(),
		Example:     "  stave partition list shop.clicks dt=2026-11-30",
	}, func(ctx context.Context, s *connection, args []string) (err error) {
		r.Filter, err = parseSpec(args[1:])
		if err != nil {
			return err
		}
		r.Consistency = a.readConsistency()
		r.Table = args[0]
		v, err := s.partitions(ctx, &r)
		if err != nil {
			return err
		}
		return a.showPartitions(v, v.GetTable(), v.GetPartitions()...)
	})

	c.Flags().StringVar(&r.From, "from", "", "start listing at this partition name")
	c.Flags().Uint64Var(&r.Limit, "limit", 0, "maximum number of results (0 is unlimited)")
	return c
}

// partitions lists all partitions that match req and merges them into a single response.
func (s *connection) partitions(
	ctx context.Context, req *pb.ListPartitionsRequest,
) (*pb.ListPartitionsResponse, error) {
	return collect[pb.ListPartitionsResponse](ctx, s, pb.Catalog_ListPartitions_FullMethodName, req)
}

func (a *app) partitionGet() *cobra.Command {
	return a.subcommand(&cobra.Command{
		Use: "get DB.T KEY=VALUE ...", Short: "Show a partition with the leader and ISR of each bucket",
		Annotations: readsCluster(),
		Example:     "  stave partition get shop.orders dt=2026-11-30",
	}, func(ctx context.Context, s *connection, args []string) error {
		spec, err := parseSpec(args[1:])
		if err != nil {
			return err
		}

		r, err := s.catalog.GetPartition(ctx, &pb.GetPartitionRequest{
			Consistency: a.readConsistency(), Table: args[0], Spec: spec,
		})
		if err != nil {
			return err
		}
		if err := a.showPartitions(r, r.GetTable(), r.GetPartition()); err != nil {
			return err
		}
		return a.showAssignment(r.GetPartition().GetAssignment())
	})
}

func (a *app) partitionDrop() *cobra.Command {
	var r pb.DropPartitionsRequest
	var more []string
	c := a.subcommand(&cobra.Command{
		Use: "drop DB.T KEY=VALUE ...", Short: "Drop a partition",
		Example: "  stave partition drop shop.orders dt=2026-11-30",
	}, func(ctx context.Context, s *connection, args []string) (err error) {
		r.Partitions, err = specsOf(args[1:], more)
		if err != nil {
			return err
		}
		r.Table = args[0]
		resp, err := s.catalog.DropPartitions(ctx, &r)
		if err != nil {
			return err
		}
		return a.showResult(resp)
	})

	c.Flags().StringArrayVar(&more, "and", nil,
		"additional partition to drop atomically, as `KEY=VALUE,...` (can be repeated)")
	c.Flags().BoolVar(&r.IfExists, "if-exists", false, "do not fail if the partition does not exist")
	return c
}
