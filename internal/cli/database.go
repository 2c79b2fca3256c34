package cli

import (
	"context"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/wire"
)

func (a *app) databaseCommand() *cobra.Command {
	return noun("database", "Create, show and drop databases",
		a.databaseCreate(), a.databaseList(), a.databaseGet(), a.databaseAlter(), a.databaseDrop())
}

func (a *app) showDatabases(v any, list ...*pb.Database) error {
	g := newGrid("NAME", "PROPERTIES", "COMMENT", "REVISION")
	for _, d := range list {
		g.add(d.GetName(), pairs(wire.PropertiesFromProto(d.GetProperties())), d.GetComment(), d.GetModRevision())
	}
	return a.show(v, g)
}

func (a *app) showDatabase(r *pb.DatabaseResponse, err error) error {
	if r.GetDatabase() == nil {
		return a.showResult(r, err)
	}
	return a.showDatabases(r, r.GetDatabase())
}

func (a *app) databaseCreate() *cobra.Command {
	var r pb.CreateDatabaseRequest
	c := a.verb(&cobra.Command{
		Use: "create NAME", Short: "Create a database",
		Example: "  stave database create shop --comment 'orders and clicks' --property owner=web",
	}, func(ctx context.Context, s *connection, args []string) error {
		r.Name = args[0]
		return a.showDatabase(s.catalog.CreateDatabase(ctx, &r))
	})
	c.Flags().StringVar(&r.Comment, "comment", "", "text for people")
	propertyFlag(c.Flags(), &r.Properties, "`KEY=VALUE`; may be repeated")
	c.Flags().BoolVar(&r.IfNotExists, "if-not-exists", false, "succeed if the database is there")
	return c
}

func (a *app) databaseList() *cobra.Command {
	return a.verb(&cobra.Command{
		Use: "list", Short: "List all databases",
		Example: "  stave database list -o json",
	}, func(ctx context.Context, s *connection, _ []string) error {
		req := &pb.ListDatabasesRequest{Consistency: a.read()}
		list, err := collect[pb.ListDatabasesResponse](ctx, s, pb.Catalog_ListDatabases_FullMethodName, req)
		if err != nil {
			return err
		}
		return a.showDatabases(list, list.GetDatabases()...)
	})
}

func (a *app) databaseGet() *cobra.Command {
	return a.verb(&cobra.Command{
		Use: "get NAME", Short: "Show a database",
		Example: "  stave database get shop",
	}, func(ctx context.Context, s *connection, args []string) error {
		return a.showDatabase(s.catalog.GetDatabase(ctx, &pb.GetDatabaseRequest{Consistency: a.read(), Name: args[0]}))
	})
}

func (a *app) databaseAlter() *cobra.Command {
	var r pb.AlterDatabaseRequest
	c := a.verb(&cobra.Command{
		Use: "alter NAME", Short: "Change a database's comment and properties",
		Example: "  stave database alter shop --property owner=data --reset tier",
	}, func(ctx context.Context, s *connection, args []string) error {
		if len(r.Set)+len(r.Reset_) == 0 && r.Comment == nil {
			return usagef("nothing to change: want --comment, --property or --reset")
		}
		r.Name = args[0]
		return a.showDatabase(s.catalog.AlterDatabase(ctx, &r))
	})
	f := c.Flags()
	optional(f, f.StringVar, &r.Comment, "comment", "", "new comment")
	propertyFlag(f, &r.Set, "`KEY=VALUE` to set; may be repeated")
	f.StringArrayVar(&r.Reset_, "reset", nil, "KEY to remove; may be repeated")
	f.BoolVar(&r.IfExists, "if-exists", false, "succeed if the database is not there")
	optional(f, f.Uint64Var, &r.ExpectedRevision, "expect-revision", 0, "refuse unless the database is at this revision")
	return c
}

func (a *app) databaseDrop() *cobra.Command {
	var r pb.DropDatabaseRequest
	c := a.verb(&cobra.Command{
		Use: "drop NAME", Short: "Drop a database",
		Example: "  stave database drop shop --cascade",
	}, func(ctx context.Context, s *connection, args []string) error {
		r.Name = args[0]
		w, err := s.catalog.DropDatabase(ctx, &r)
		if isCode(err, catalog.ErrDatabaseNotEmpty) {
			err = advise(err, "--cascade drops them, too")
		}
		return a.showResult(w, err)
	})
	c.Flags().BoolVar(&r.Cascade, "cascade", false, "drop its tables, too")
	c.Flags().BoolVar(&r.IfExists, "if-exists", false, "succeed if the database is not there")
	return c
}
