package cli

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
)

func (a *app) tableCommand() *cobra.Command {
	return commandGroup("table", "Manage tables",
		a.tableCreate(), a.tableList(), a.tableGet(), a.tableAlter(), a.tableRescale(), a.tableDrop())
}

func (a *app) showTables(v any, list ...*pb.Table) error {
	g := newGrid("TABLE", "ID", "BUCKETS", "EPOCH", "PARTITION KEYS", "BUCKET KEYS", "REPLICATION", "REVISION")
	for _, t := range list {
		name := t.GetPath()
		if t.GetImport() != nil {
			name += " (importing)"
		}
		g.add(name, t.GetTableId(), t.GetBucketCount(), t.GetLayoutEpoch(),
			join(t.GetPartitionKeys()), join(t.GetBucketKeys()), t.GetReplicationFactor(), t.GetModRevision())
	}
	return a.show(v, g)
}

func (a *app) showTable(r *pb.TableResponse) error {
	if r.GetTable() == nil {
		return a.showResult(r)
	}
	return a.showTables(r, r.GetTable())
}

// describeTable prints all properties of a table, one per line.
func (a *app) describeTable(r *pb.TableResponse) error {
	if r.GetTable() == nil {
		return a.showResult(r)
	}

	t := r.GetTable()
	g := newGrid()
	g.add("table", t.GetPath())
	g.add("table ID", t.GetTableId())
	g.add("bucket count", t.GetBucketCount())
	g.add("layout epoch", t.GetLayoutEpoch())
	if n := r.GetLegacyPartitions(); n > 0 {
		g.add("legacy partitions", n)
		g.add("legacy count", cmp.Or(t.GetLegacyCount(), t.GetBucketCount()))
	}

	if schemas := t.GetSchemas(); len(schemas) > 0 {
		for _, c := range schemas[len(schemas)-1].GetColumns() {
			g.add("column "+c.GetName(), c.GetType())
		}
	}

	g.add("primary key", join(t.GetPrimaryKey()))
	g.add("bucket keys", join(t.GetBucketKeys()))
	g.add("partition keys", join(t.GetPartitionKeys()))
	g.add("replication factor", t.GetReplicationFactor())
	for _, h := range t.GetHistory() {
		g.add("history", historyText(h))
	}

	properties := wire.PropertiesFromProto(t.GetProperties())
	custom := wire.PropertiesFromProto(t.GetCustomProperties())
	for _, p := range slices.Concat(properties, custom) {
		g.add("property "+p.Key, p.Value)
	}

	for i, b := range t.GetAssignment().GetBuckets() {
		g.add("bucket "+number(int32(i)), replicasText(b))
	}

	g.add("comment", t.GetComment())
	g.add("importing", t.GetImport() != nil)
	g.add("revision", t.GetModRevision())
	return a.show(r, g)
}

func (a *app) tableCreate() *cobra.Command {
	var r pb.CreateTableRequest
	var replication *int32
	c := a.subcommand(&cobra.Command{
		Use: "create DB.T", Short: "Create a table",
		Long: `Create a table at layout epoch 0. Properties that start with "table." are interpreted by
Stave. All others are stored as custom properties.`,
		Example: `  stave table create shop.orders --column 'id INT' --column 'dt STRING' \
    --primary-key id,dt --partition-key dt --bucket-key id --buckets 4`,
	}, func(ctx context.Context, s *connection, args []string) error {
		if len(r.Columns) == 0 {
			return usagef("at least one --column 'NAME TYPE' is required")
		}

		r.Table = args[0]
		r.Properties = map[string]string{}
		for k, v := range r.CustomProperties {
			if strings.HasPrefix(k, "table.") {
				r.Properties[k] = v
				delete(r.CustomProperties, k)
			}
		}

		if replication != nil {
			if _, ok := r.Properties[catalog.PropReplication]; ok {
				return usagef("--replication-factor cannot be combined with --property %s", catalog.PropReplication)
			}
			if *replication < 1 { // the request would treat 0 as unset
				return usagef("invalid --replication-factor %d: must be at least 1", *replication)
			}
			r.ReplicationFactor = *replication
		}
		resp, err := s.catalog.CreateTable(ctx, &r)
		if err != nil {
			return err
		}
		return a.showTable(resp)
	})

	f := c.Flags()
	columnFlag(f, &r.Columns, "column",
		"column definition, as '`NAME TYPE` [NOT NULL] [-- COMMENT]' (repeat for each column, in order)")
	f.Var((*columnNames)(&r.PrimaryKey), "primary-key", "comma-separated primary key columns")
	f.Var((*columnNames)(&r.PartitionKeys), "partition-key", "comma-separated partition key columns")
	f.Var((*columnNames)(&r.BucketKeys), "bucket-key",
		"comma-separated bucket key columns (default: the primary key without the partition keys)")
	optional(f, f.Int32Var, &r.Buckets, "buckets", 1, "number of buckets in the table, or in each new partition")
	optional(f, f.Int32Var, &replication, "replication-factor", 1, "number of replicas per bucket")
	propertyFlag(f, &r.CustomProperties, "set a property, as `KEY=VALUE` (can be repeated)")
	f.StringVar(&r.Comment, "comment", "", "free-form description")
	f.BoolVar(&r.IfNotExists, "if-not-exists", false, "do not fail if the table already exists")
	return c
}

func (a *app) tableList() *cobra.Command {
	return a.subcommand(&cobra.Command{
		Use: "list [DB]", Short: "List the tables in one database or in all databases",
		Annotations: readsCluster(),
		Example:     "  stave table list shop",
	}, func(ctx context.Context, s *connection, args []string) error {
		req := &pb.ListTablesRequest{Consistency: a.readConsistency(), Database: optionalArg(args)}
		list, err := collect[pb.ListTablesResponse](ctx, s, pb.Catalog_ListTables_FullMethodName, req)
		if err != nil {
			return err
		}
		return a.showTables(list, list.GetTables()...)
	})
}

func (a *app) tableGet() *cobra.Command {
	return a.subcommand(&cobra.Command{
		Use: "get DB.T", Short: "Show a table with its columns, layout history and properties",
		Annotations: readsCluster(),
		Example:     "  stave table get shop.orders",
	}, func(ctx context.Context, s *connection, args []string) error {
		resp, err := s.catalog.GetTable(ctx, &pb.GetTableRequest{Consistency: a.readConsistency(), Table: args[0]})
		if err != nil {
			return err
		}
		return a.describeTable(resp)
	})
}
