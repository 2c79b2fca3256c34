package tables

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// TableCommand returns 'stave table'.
func TableCommand(inv *command.Invocation) *cobra.Command {
	return command.Group("table", "Manage tables",
		tableCreate(inv), tableList(inv), tableGet(inv), tableAlter(inv), tableRescale(inv), tableDrop(inv))
}

func tableGrid() *command.Grid {
	return command.NewGrid("TABLE", "ID", "BUCKETS", "EPOCH", "PARTITION KEYS", "BUCKET KEYS", "REPLICATION", "REVISION")
}

func addTables(g *command.Grid, list ...*pb.Table) {
	for _, t := range list {
		name := t.GetPath()
		if t.GetImport() != nil {
			name += " (importing)"
		}
		if t.GetPendingRescale() != nil {
			name += " (rescale pending)"
		}
		name += reshardSuffix(t.GetReshard())
		g.Add(name, t.GetTableId(), t.GetBucketCount(), t.GetLayoutEpoch(), command.ListText(t.GetPartitionKeys()),
			command.ListText(t.GetBucketKeys()), t.GetReplicationFactor(), t.GetModRevision())
	}
}

func showTable(inv *command.Invocation, r *pb.TableResponse) error {
	if r.GetTable() == nil {
		return inv.ShowResult(r)
	}
	g := tableGrid()
	addTables(g, r.GetTable())
	return inv.Show(r, g)
}

// describeTable prints all properties of a table, one per line.
func describeTable(inv *command.Invocation, r *pb.TableResponse, size *pb.TableSizeResponse) error {
	if r.GetTable() == nil {
		return inv.ShowResult(r)
	}

	t := r.GetTable()
	g := command.NewGrid()
	g.Add("table", t.GetPath())
	g.Add("table ID", t.GetTableId())
	g.Add("bucket count", t.GetBucketCount())
	g.Add("layout epoch", t.GetLayoutEpoch())
	if pending := t.GetPendingRescale(); pending != nil {
		g.Add("pending rescale",
			fmt.Sprintf("to %s, token %d", plural.Count(pending.GetBuckets(), "bucket"), pending.GetToken()))
	}
	if reshard := wire.ReshardFromProto(t.GetReshard()); reshard != nil {
		g.Add("reshard", fmt.Sprintf("to %s: %s", plural.Count(reshard.Buckets, "bucket"), progressText(reshard, 0)))
	}
	if n := r.GetLegacyPartitions(); n > 0 {
		g.Add("legacy partitions", n)
		g.Add("legacy count", cmp.Or(t.GetLegacyCount(), t.GetBucketCount()))
	}
	addSizeRows(g, t, size)

	if schemas := t.GetSchemas(); len(schemas) > 0 {
		for _, c := range schemas[len(schemas)-1].GetColumns() {
			g.Add("column "+c.GetName(), c.GetType())
		}
	}

	g.Add("primary key", command.ListText(t.GetPrimaryKey()))
	g.Add("bucket keys", command.ListText(t.GetBucketKeys()))
	g.Add("partition keys", command.ListText(t.GetPartitionKeys()))
	g.Add("replication factor", t.GetReplicationFactor())
	for _, h := range t.GetHistory() {
		g.Add("history", historyText(h))
	}

	properties := wire.PropertiesFromProto(t.GetProperties())
	custom := wire.PropertiesFromProto(t.GetCustomProperties())
	for _, p := range slices.Concat(properties, custom) {
		g.Add("property "+p.Key, p.Value)
	}

	for i, b := range t.GetAssignment().GetBuckets() {
		g.Add("bucket "+command.IntText(int32(i)), replicasText(b))
	}

	g.Add("comment", t.GetComment())
	g.Add("importing", t.GetImport() != nil)
	g.Add("revision", t.GetModRevision())
	return inv.Show(sizedTable{table: r, size: size}, g)
}

func tableCreate(inv *command.Invocation) *cobra.Command {
	var r pb.CreateTableRequest
	var replication *int32
	var target targetFlags
	c := inv.Subcommand(&cobra.Command{
		Use: "create DB.T", Short: "Create a table",
		Long: `Create a table at layout epoch 0. Properties that start with "table." are table properties.
An unknown one is stored with a warning, unless it looks like a mistake. All others are stored
as custom properties.

` + targetHelp,
		Example: `  stave table create shop.orders --column 'id INT' --column 'dt STRING' \
    --primary-key id,dt --partition-key dt --bucket-key id --buckets 4
  stave table create shop.views --column 'url STRING' --column 'dt STRING' --partition-key dt \
    --property table.auto-partition.enabled=true --property table.auto-partition.num-retention=30 \
    --target-bucket-size 512MiB --max-buckets 64`,
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		if len(r.Columns) == 0 {
			return command.Usagef("at least one --column 'NAME TYPE' is required")
		}

		r.Table = args[0]
		r.Properties = map[string]string{}
		for k, v := range r.CustomProperties {
			if strings.HasPrefix(k, "table.") {
				r.Properties[k] = v
				delete(r.CustomProperties, k)
			}
		}
		if _, err := target.apply(r.Properties, nil); err != nil { // a new table has nothing to reset
			return err
		}

		if replication != nil {
			if _, ok := r.Properties[catalog.PropReplication]; ok {
				return command.Usagef("--replication-factor cannot be combined with --property %s", catalog.PropReplication)
			}
			if *replication < 1 { // the request would treat 0 as unset
				return command.Usagef("invalid --replication-factor %d: must be at least 1", *replication)
			}
			r.ReplicationFactor = *replication
		}
		resp, err := conn.Catalog.CreateTable(ctx, &r)
		if err != nil {
			return err
		}
		warnOfUnknownOptions(inv, r.Properties)
		return showTable(inv, resp)
	})

	f := c.Flags()
	columnFlag(f, &r.Columns, "column",
		"column definition, as '`NAME TYPE` [NOT NULL] [-- COMMENT]' (repeat for each column, in order)")
	f.Var((*columnNames)(&r.PrimaryKey), "primary-key", "comma-separated primary key columns")
	f.Var((*columnNames)(&r.PartitionKeys), "partition-key", "comma-separated partition key columns")
	f.Var((*columnNames)(&r.BucketKeys), "bucket-key",
		"comma-separated bucket key columns (default: the primary key without the partition keys)")
	command.OptionalFlag(f, f.Int32Var, &r.Buckets, "buckets", 1,
		"number of buckets in the table, or in each new partition; --min-buckets raises the default")
	command.OptionalFlag(f, f.Int32Var, &replication, "replication-factor", 0,
		"number of replicas per bucket (default: one per tablet server, up to 3)")
	target.define(f)
	propertyFlag(f, &r.CustomProperties, "set a property, as `KEY=VALUE` (can be repeated)")
	f.StringVar(&r.Comment, "comment", "", "free-form description")
	f.BoolVar(&r.IfNotExists, "if-not-exists", false, "do not fail if the table already exists")
	return c
}

func tableList(inv *command.Invocation) *cobra.Command {
	return inv.Job(&cobra.Command{
		Use: "list [DB]", Short: "List the tables in one database or in all databases",
		Annotations: command.ReadsCluster(),
		Example:     "  stave table list shop",
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		req := &pb.ListTablesRequest{
			Consistency: inv.ReadConsistency(), Database: command.OptionalArg(args), Summary: !inv.WantsJSON(),
		}
		g := tableGrid()
		return command.ShowList(inv, command.Pages(ctx, inv, conn.Catalog.ListTables, req), g,
			func(page *pb.ListTablesResponse) { addTables(g, page.GetTables()...) })
	})
}

func tableGet(inv *command.Invocation) *cobra.Command {
	return inv.Subcommand(&cobra.Command{
		Use: "get DB.T", Short: "Show a table with its size, columns, layout history and properties",
		Long: `Show a table. If it has a target bucket size, the output explains the current decision about
its bucket count and the last automatic rescale, and has any advice.

Sizes are those of one replica, and are some seconds old. Only the leader has them, so they
are unknown without one. The JSON output has them in the field "size", if they are available.`,
		Annotations: command.ReadsCluster(),
		Example:     "  stave table get shop.orders",
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		resp, err := conn.Catalog.GetTable(ctx, &pb.GetTableRequest{
			Consistency: inv.ReadConsistency(), Table: args[0], CompactSchemas: !inv.WantsJSON(),
		})
		if err != nil {
			return err
		}
		return describeTable(inv, resp, readTableSize(ctx, inv, conn, resp))
	})
}
