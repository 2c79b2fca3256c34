package cli

import (
	"cmp"
	"context"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/client"
)

func (a *app) partitionCommand() *cobra.Command {
	return noun("partition", "Create, show and drop partitions",
		a.partitionCreate(), a.partitionList(), a.partitionGet(), a.partitionDrop())
}

// specText formats the spec of a partition as KEY=VALUE/...
func specText(p api.Partition) string {
	if p.Spec == nil {
		return p.Name
	}
	return strings.ReplaceAll(pairs(*p.Spec), ",", "/")
}

func (a *app) showPartitions(v any, list ...api.Partition) error {
	g := newGrid("PARTITION", "ID", "BUCKETS", "EPOCH", "LEGACY", "ASSIGNED", "REVISION")
	for _, p := range list {
		g.add(specText(p), p.PartitionID, orDash(p.BucketCount), orDash(p.LayoutEpoch), p.Legacy, len(p.Assignment) > 0, p.Revision)
	}
	return a.show(v, g)
}

func (a *app) partitionCreate() *cobra.Command {
	var r pb.CreatePartitionsRequest
	var more []string
	c := a.verb(&cobra.Command{
		Use: "create DB.T KEY=VALUE ...", Short: "Create a partition with the table's current bucket count",
		Long: `Create a partition with the bucket count the table has at that moment; it never
changes afterwards. --and adds further partitions to the same atomic command.`,
		Example: `  stave partition create shop.orders dt=2026-11-30
  stave partition create shop.clicks dt=2026-11-30 hour=11 --and dt=2026-11-30,hour=12`,
	}, func(ctx context.Context, s *connection, args []string) (err error) {
		if r.Partitions, err = specsOf(args[1:], more); err != nil {
			return err
		}
		r.Table = args[0]
		made, err := s.catalog.CreatePartitions(ctx, &r)
		v := api.PartitionListJSON(made.GetHeader(), made.GetTable(), made.GetPartitions())
		switch {
		case len(v.Partitions) == 0:
			return a.showResult(made, err)
		case len(more) > 0: // always a list with its table, even if only one partition is new
			return a.showPartitions(v, v.Partitions...)
		}
		return a.showPartitions(v.Partitions[0], v.Partitions[0])
	})
	c.Flags().StringArrayVar(&more, "and", nil, "another partition, KEY=VALUE,...; all or none are created")
	c.Flags().BoolVar(&r.IfNotExists, "if-not-exists", false, "succeed if the partition is there")
	return c
}

// specsOf parses the spec in the arguments and those of --and.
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
		out = append(out, api.SpecToProto(api.PropertiesFromProto(spec)))
	}
	return out, nil
}

func (a *app) partitionList() *cobra.Command {
	var r pb.ListPartitionsRequest
	c := a.verb(&cobra.Command{
		Use: "list DB.T [KEY=VALUE ...]", Short: "List the partitions of a table, from one state",
		Example: "  stave partition list shop.clicks dt=2026-11-30",
	}, func(ctx context.Context, s *connection, args []string) (err error) {
		if r.Filter, err = parseSpec(args[1:]); err != nil {
			return err
		}
		r.Consistency, r.Table = a.read(), args[0]
		v, err := s.partitions(ctx, &r)
		if err != nil {
			return err
		}
		return a.showPartitions(v, v.Partitions...)
	})
	c.Flags().StringVar(&r.From, "from", "", "first partition name wanted")
	c.Flags().Uint64Var(&r.Limit, "limit", 0, "how many at most; 0: all")
	return c
}

// partitions reads a complete list.
func (s *connection) partitions(ctx context.Context, req *pb.ListPartitionsRequest) (api.PartitionList, error) {
	var first *pb.ListPartitionsResponse
	var rows []*pb.Partition
	chunks, err := client.Collect[pb.ListPartitionsResponse](ctx, s.Client, pb.Catalog_ListPartitions_FullMethodName, req)
	for _, r := range chunks {
		first = cmp.Or(first, r)
		rows = append(rows, r.GetPartitions()...)
	}
	return api.PartitionListJSON(first.GetHeader(), first.GetTable(), rows), err
}

func (a *app) partitionGet() *cobra.Command {
	return a.verb(&cobra.Command{
		Use: "get DB.T KEY=VALUE ...", Short: "Show a partition",
		Example: "  stave partition get shop.orders dt=2026-11-30",
	}, func(ctx context.Context, s *connection, args []string) error {
		spec, err := parseSpec(args[1:])
		if err != nil {
			return err
		}
		r, err := s.catalog.GetPartition(ctx, &pb.GetPartitionRequest{Consistency: a.read(), Table: args[0], Spec: spec})
		if err != nil {
			return err
		}
		p := api.PartitionJSON(r.GetTable(), r.GetPartition())
		return a.showPartitions(p, p)
	})
}

func (a *app) partitionDrop() *cobra.Command {
	var r pb.DropPartitionsRequest
	var more []string
	c := a.verb(&cobra.Command{
		Use: "drop DB.T KEY=VALUE ...", Short: "Drop a partition",
		Example: "  stave partition drop shop.orders dt=2026-11-30",
	}, func(ctx context.Context, s *connection, args []string) (err error) {
		if r.Partitions, err = specsOf(args[1:], more); err != nil {
			return err
		}
		r.Table = args[0]
		return a.showResult(s.catalog.DropPartitions(ctx, &r))
	})
	c.Flags().StringArrayVar(&more, "and", nil, "another partition, KEY=VALUE,...; all or none are dropped")
	c.Flags().BoolVar(&r.IfExists, "if-exists", false, "succeed if the partition is not there")
	return c
}
