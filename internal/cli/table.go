package cli

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

func (a *app) tableCommand() *cobra.Command {
	return noun("table", "Create, show, rescale and drop tables",
		a.tableCreate(), a.tableList(), a.tableGet(), a.tableAlter(), a.tableRescale(), a.tableDrop())
}

func (a *app) showTables(v any, list ...api.Table) error {
	g := newGrid("TABLE", "ID", "BUCKETS", "EPOCH", "LEGACY COUNT", "PARTITION KEYS", "BUCKET KEYS", "REPLICATION", "REVISION")
	for _, t := range list {
		name := t.Database + "." + t.Name
		if t.Importing {
			name += " (importing)"
		}
		g.add(name, t.TableID, t.BucketCount, t.LayoutEpoch, orDash(t.LegacyCount), join(t.PartitionKeys), join(t.BucketKeys), t.ReplicationFactor, t.Revision)
	}
	return a.show(v, g)
}

func (a *app) showTable(r *pb.TableResponse, err error) error {
	if r.GetTable() == nil {
		return a.showResult(r, err)
	}
	t := api.TableJSON(r.GetTable())
	return a.showTables(t, t)
}

// describeTable prints all properties of a table, one per line.
func (a *app) describeTable(r *pb.TableResponse, err error) error {
	if err != nil {
		return err
	}
	t := api.TableJSON(r.GetTable())
	g := newGrid()
	g.add("table", t.Database+"."+t.Name)
	g.add("table id", t.TableID)
	g.add("bucket count", t.BucketCount)
	g.add("layout epoch", t.LayoutEpoch)
	g.add("legacy count", orDash(t.LegacyCount))
	for _, c := range t.Columns {
		g.add("column "+c.Name, c.Type)
	}
	g.add("primary key", join(t.PrimaryKey))
	g.add("bucket keys", join(t.BucketKeys))
	g.add("partition keys", join(t.PartitionKeys))
	g.add("replication factor", t.ReplicationFactor)
	for _, h := range t.History {
		g.add("history", historyText(h))
	}
	for _, p := range append(t.Properties, t.CustomProperties...) {
		g.add("property "+p.Key, p.Value)
	}
	if t.Assignment != nil {
		for _, b := range *t.Assignment {
			g.add("bucket "+number(b.Bucket), replicasText(b))
		}
	}
	g.add("comment", t.Comment)
	g.add("importing", t.Importing)
	g.add("revision", t.Revision)
	return a.show(t, g)
}

func (a *app) tableCreate() *cobra.Command {
	var r pb.CreateTableRequest
	var replication *int32
	c := a.verb(&cobra.Command{
		Use: "create DB.T", Short: "Create a table",
		Long: `Create a table at layout epoch 0. Properties that begin with "table." are Stave's,
all others are kept as custom properties.`,
		Example: `  stave table create shop.orders --column 'id INT' --column 'dt STRING' \
    --primary-key id,dt --partition-key dt --bucket-key id --buckets 4`,
	}, func(ctx context.Context, s *connection, args []string) error {
		if len(r.Columns) == 0 {
			return usagef("a table wants at least one --column 'NAME TYPE'")
		}
		r.Table, r.Properties = args[0], map[string]string{}
		for k, v := range r.CustomProperties {
			if strings.HasPrefix(k, "table.") {
				r.Properties[k] = v
				delete(r.CustomProperties, k)
			}
		}
		if replication != nil {
			if _, ok := r.Properties[catalog.PropReplication]; ok {
				return usagef("--replication-factor and --property %s exclude each other", catalog.PropReplication)
			}
			if *replication < 1 { // the request would treat 0 as unset
				return usagef("--replication-factor must be at least 1, but is %d", *replication)
			}
			r.ReplicationFactor = *replication
		}
		return a.showTable(s.catalog.CreateTable(ctx, &r))
	})
	f := c.Flags()
	columnFlag(f, &r.Columns, "column", "'`NAME TYPE` [NOT NULL] [-- COMMENT]'; repeated, in order")
	f.StringSliceVar(&r.PrimaryKey, "primary-key", nil, "columns of the primary key, comma-separated")
	f.StringSliceVar(&r.PartitionKeys, "partition-key", nil, "columns that name a partition, comma-separated")
	f.StringSliceVar(&r.BucketKeys, "bucket-key", nil, "columns that choose a bucket; default: the primary key without partition keys")
	optional(f, f.Int32Var, &r.Buckets, "buckets", 1, "buckets of the table, or of its next partitions")
	optional(f, f.Int32Var, &replication, "replication-factor", 1, "replicas of each bucket")
	propertyFlag(f, &r.CustomProperties, "`KEY=VALUE`; may be repeated")
	f.StringVar(&r.Comment, "comment", "", "text for people")
	f.BoolVar(&r.IfNotExists, "if-not-exists", false, "succeed if the table is there")
	return c
}

func (a *app) tableList() *cobra.Command {
	return a.verb(&cobra.Command{
		Use: "list [DB]", Short: "List the tables of a database, or all",
		Example: "  stave table list shop",
	}, func(ctx context.Context, s *connection, args []string) error {
		req := &pb.ListTablesRequest{Consistency: a.read(), Database: optionalArg(args)}
		list, err := rows(ctx, s, pb.Catalog_ListTables_FullMethodName, req, (*pb.ListTablesResponse).GetTables, api.TableJSON)
		if err != nil {
			return err
		}
		return a.showTables(list, list...)
	})
}

func (a *app) tableGet() *cobra.Command {
	return a.verb(&cobra.Command{
		Use: "get DB.T", Short: "Show a table with columns, layout history and properties",
		Example: "  stave table get shop.orders",
	}, func(ctx context.Context, s *connection, args []string) error {
		return a.describeTable(s.catalog.GetTable(ctx, &pb.GetTableRequest{Consistency: a.read(), Table: args[0]}))
	})
}
