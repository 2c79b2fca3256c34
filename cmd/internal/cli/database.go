package cli

import (
	"cmp"
	"context"
	"sync"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
)

func (a *app) databaseCommand() *cobra.Command {
	return commandGroup("database", "Manage databases",
		a.databaseCreate(), a.databaseList(), a.databaseGet(), a.databaseAlter(), a.databaseDrop())
}

func (a *app) showDatabases(v any, list ...*pb.Database) error {
	g := newGrid("NAME", "PROPERTIES", "COMMENT", "REVISION")
	for _, d := range list {
		g.add(d.GetName(), pairs(wire.PropertiesFromProto(d.GetProperties())), d.GetComment(), d.GetModRevision())
	}
	return a.show(v, g)
}

func (a *app) showDatabase(r *pb.DatabaseResponse) error {
	if r.GetDatabase() == nil {
		return a.showResult(r)
	}
	return a.showDatabases(r, r.GetDatabase())
}

func (a *app) databaseCreate() *cobra.Command {
	var r pb.CreateDatabaseRequest
	c := a.subcommand(&cobra.Command{
		Use: "create NAME", Short: "Create a database",
		Example: "  stave database create shop --comment 'orders and clicks' --property owner=web",
	}, func(ctx context.Context, s *connection, args []string) error {
		r.Name = args[0]
		resp, err := s.catalog.CreateDatabase(ctx, &r)
		if err != nil {
			return err
		}
		return a.showDatabase(resp)
	})
	c.Flags().StringVar(&r.Comment, "comment", "", "free-form description")
	propertyFlag(c.Flags(), &r.Properties, "set a property, as `KEY=VALUE` (can be repeated)")
	c.Flags().BoolVar(&r.IfNotExists, "if-not-exists", false, "do not fail if the database already exists")
	return c
}

func (a *app) databaseList() *cobra.Command {
	return a.subcommand(&cobra.Command{
		Use: "list", Short: "List all databases",
		Annotations: readsCluster(),
		Example:     "  stave database list -o json",
	}, func(ctx context.Context, s *connection, _ []string) error {
		req := &pb.ListDatabasesRequest{Consistency: a.readConsistency()}
		list, err := collect[pb.ListDatabasesResponse](ctx, s, pb.Catalog_ListDatabases_FullMethodName, req)
		if err != nil {
			return err
		}
		return a.showDatabases(list, list.GetDatabases()...)
	})
}

func (a *app) databaseGet() *cobra.Command {
	return a.subcommand(&cobra.Command{
		Use: "get NAME", Short: "Show a database",
		Annotations: readsCluster(),
		Example:     "  stave database get shop",
	}, func(ctx context.Context, s *connection, args []string) error {
		resp, err := s.catalog.GetDatabase(ctx, &pb.GetDatabaseRequest{
			Consistency: a.readConsistency(), Name: args[0],
		})
		if err != nil {
			return err
		}
		return a.showDatabase(resp)
	})
}

func (a *app) databaseAlter() *cobra.Command {
	var r pb.AlterDatabaseRequest
	c := a.subcommand(&cobra.Command{
		Use: "alter NAME", Short: "Change a database's comment and properties",
		Example: "  stave database alter shop --property owner=data --reset tier",
	}, func(ctx context.Context, s *connection, args []string) error {
		if len(r.Set)+len(r.Reset_) == 0 && r.Comment == nil {
			return usagef("nothing to change: specify --comment, --property or --reset")
		}
		r.Name = args[0]
		resp, err := s.catalog.AlterDatabase(ctx, &r)
		if err != nil {
			return err
		}
		return a.showDatabase(resp)
	})

	f := c.Flags()
	optional(f, f.StringVar, &r.Comment, "comment", "", "new comment")
	propertyFlag(f, &r.Set, "set a property, as `KEY=VALUE` (can be repeated)")
	f.StringArrayVar(&r.Reset_, "reset", nil, "remove the property with this `KEY` (can be repeated)")
	f.BoolVar(&r.IfExists, "if-exists", false, "do not fail if the database does not exist")
	optional(f, f.Uint64Var, &r.ExpectedRevision, "expect-revision", 0, "fail unless the database is at this revision")
	return c
}

func (a *app) databaseDrop() *cobra.Command {
	var r pb.DropDatabaseRequest
	c := a.subcommand(&cobra.Command{
		Use: "drop NAME", Short: "Drop a database",
		Example: "  stave database drop shop --cascade",
	}, func(ctx context.Context, s *connection, args []string) error {
		r.Name = args[0]
		w, err := s.catalog.DropDatabase(ctx, &r)
		if isCode(err, catalog.ErrTooLarge) {
			if err := s.dropTables(ctx, r.Name); err != nil {
				return err
			}
			w, err = s.catalog.DropDatabase(ctx, &r)
		}
		if isCode(err, catalog.ErrDatabaseNotEmpty) {
			return advise(err, "use --cascade to drop its tables as well")
		}
		if err != nil {
			return err
		}
		return a.showResult(w)
	})

	c.Flags().BoolVar(&r.Cascade, "cascade", false, "also drop all tables in the database")
	c.Flags().BoolVar(&r.IfExists, "if-exists", false, "do not fail if the database does not exist")
	return c
}

// dropTables drops the tables of a database that is too large to drop with one command.
func (s *connection) dropTables(ctx context.Context, database string) error {
	req := &pb.ListTablesRequest{Database: database}
	list, err := collect[pb.ListTablesResponse](ctx, s, pb.Catalog_ListTables_FullMethodName, req)
	if err != nil {
		return err
	}

	var wg sync.WaitGroup
	errs := make([]error, 64) // concurrent commands share log entries
	for worker := range errs {
		wg.Go(func() {
			for i := worker; i < len(list.GetTables()) && errs[worker] == nil; i += len(errs) {
				errs[worker] = s.DropTable(ctx, list.GetTables()[i].GetPath())
			}
		})
	}

	wg.Wait()
	return cmp.Or(errs...)
}
