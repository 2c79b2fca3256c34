package tables

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/base/shellquote"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// DatabaseCommand returns 'stave database'.
func DatabaseCommand(inv *command.Invocation) *cobra.Command {
	return command.Group("database", "Manage databases",
		databaseCreate(inv), databaseList(inv), databaseGet(inv), databaseAlter(inv), databaseDrop(inv))
}

func databaseGrid() *command.Grid {
	return command.NewGrid("NAME", "PROPERTIES", "COMMENT", "REVISION")
}

func addDatabases(g *command.Grid, list ...*pb.Database) {
	for _, d := range list {
		g.Add(d.GetName(), command.PropertiesText(wire.PropertiesFromProto(d.GetProperties())), d.GetComment(),
			d.GetModRevision())
	}
}

func showDatabase(inv *command.Invocation, r *pb.DatabaseResponse) error {
	if r.GetDatabase() == nil {
		return inv.ShowResult(r)
	}
	g := databaseGrid()
	addDatabases(g, r.GetDatabase())
	return inv.Show(r, g)
}

func databaseCreate(inv *command.Invocation) *cobra.Command {
	var r pb.CreateDatabaseRequest
	c := inv.Subcommand(&cobra.Command{
		Use: "create NAME", Short: "Create a database",
		Example: "  stave database create shop --comment 'orders and clicks' --property owner=web",
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		r.Name = args[0]
		before, _ := listHolders(ctx, conn, r.Name) // the creation or reportPermissions reports the cause
		resp, err := conn.Catalog.CreateDatabase(ctx, &r)
		if err != nil {
			return err
		}
		if resp.GetResult().GetChanged() {
			reportPermissions(ctx, inv, conn, r.Name, before)
		}
		return showDatabase(inv, resp)
	})
	c.Flags().StringVar(&r.Comment, "comment", "", "free-form description")
	propertyFlag(c.Flags(), &r.Properties, "set a property, as `KEY=VALUE` (can be repeated)")
	c.Flags().BoolVar(&r.IfNotExists, "if-not-exists", false, "do not fail if the database already exists")
	return c
}

// roleHolder is a principal with one of its roles on a database.
type roleHolder struct {
	principal string
	role      pb.Role
}

// listHolders returns the permissions on exactly the given database, as far as the caller may see them.
func listHolders(ctx context.Context, conn *command.Connection, database string) (holders []roleHolder, err error) {
	if !conn.Secured {
		return nil, nil
	}

	req := &pb.ListPrincipalsRequest{}
	list, err := command.Collect[pb.ListPrincipalsResponse](ctx, conn, pb.Access_ListPrincipals_FullMethodName, req)
	for _, principal := range list.GetPrincipals() {
		for _, p := range principal.GetPermissions() {
			if p.GetDatabase() == database {
				holders = append(holders, roleHolder{principal.GetName(), p.GetRole()})
			}
		}
	}
	return holders, err
}

// reportPermissions says what has become of the permissions that named a database before its creation.
func reportPermissions(
	ctx context.Context, inv *command.Invocation, conn *command.Connection, database string, before []roleHolder,
) {
	after, err := listHolders(ctx, conn, database)
	if err != nil {
		inv.Warn("warning: cannot list the permissions on %s: %s", database, err)
		return
	}

	var kept []string
	for _, h := range after {
		kept = append(kept, h.principal)
	}
	if len(kept) > 0 {
		inv.Warn("note: existing permissions apply to the new database; review those of %s with 'stave access list'",
			strings.Join(slices.Compact(kept), ", "))
	}

	for _, h := range before {
		if !slices.Contains(after, h) {
			grant := shellquote.Stave("access grant", h.principal, command.EnumText(h.role, ""), database)
			inv.Notice("revoked a permission of %s on the earlier database %s; to give it for the new one, run %s",
				h.principal, database, grant.Inline())
		}
	}
}

func databaseList(inv *command.Invocation) *cobra.Command {
	return inv.Job(&cobra.Command{
		Use: "list", Short: "List all databases",
		Annotations: command.ReadsCluster(),
		Example:     "  stave database list -o json",
	}, func(ctx context.Context, conn *command.Connection, _ []string) error {
		req := &pb.ListDatabasesRequest{Consistency: inv.ReadConsistency()}
		g := databaseGrid()
		return command.ShowList(inv, command.Pages(ctx, inv, conn.Catalog.ListDatabases, req), g,
			func(page *pb.ListDatabasesResponse) { addDatabases(g, page.GetDatabases()...) })
	})
}

func databaseGet(inv *command.Invocation) *cobra.Command {
	return inv.Subcommand(&cobra.Command{
		Use: "get NAME", Short: "Show a database",
		Annotations: command.ReadsCluster(),
		Example:     "  stave database get shop",
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		resp, err := conn.Catalog.GetDatabase(ctx, &pb.GetDatabaseRequest{
			Consistency: inv.ReadConsistency(), Name: args[0],
		})
		if err != nil {
			return err
		}
		return showDatabase(inv, resp)
	})
}

func databaseAlter(inv *command.Invocation) *cobra.Command {
	var r pb.AlterDatabaseRequest
	c := inv.Subcommand(&cobra.Command{
		Use: "alter NAME", Short: "Change a database's comment and properties",
		Example: "  stave database alter shop --property owner=data --reset tier",
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		if len(r.Set)+len(r.Reset_) == 0 && r.Comment == nil {
			return command.Usagef("nothing to change: specify --comment, --property or --reset")
		}
		r.Name = args[0]
		resp, err := conn.Catalog.AlterDatabase(ctx, &r)
		if err != nil {
			return err
		}
		return showDatabase(inv, resp)
	})

	f := c.Flags()
	command.OptionalFlag(f, f.StringVar, &r.Comment, "comment", "", "new comment")
	propertyFlag(f, &r.Set, "set a property, as `KEY=VALUE` (can be repeated)")
	f.StringArrayVar(&r.Reset_, "reset", nil, "remove the property with this `KEY` (can be repeated)")
	f.BoolVar(&r.IfExists, "if-exists", false, "do not fail if the database does not exist")
	command.OptionalFlag(f, f.Uint64Var, &r.ExpectedRevision, "expect-revision", 0,
		"fail unless the database is at this revision")
	return c
}

func databaseDrop(inv *command.Invocation) *cobra.Command {
	var r pb.DropDatabaseRequest
	c := inv.Job(&cobra.Command{
		Use: "drop NAME", Short: "Drop a database",
		Example: "  stave database drop shop --cascade",
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		r.Name = args[0]
		w, err := conn.Catalog.DropDatabase(ctx, &r)
		if command.IsCode(err, catalog.ErrTooLarge) {
			w, err = dropLargeDatabase(ctx, conn, &r)
			if err != nil {
				return command.Interrupted(err, "some tables may be dropped already; repeat the command, or see 'stave undrop'")
			}
		}
		if command.IsCode(err, catalog.ErrDatabaseNotEmpty) {
			return command.Advise(err, "use --cascade to drop its tables as well")
		}
		if err != nil {
			return err
		}
		return showDatabaseDrop(inv, w, r.Name)
	})

	c.Flags().BoolVar(&r.Cascade, "cascade", false, "also drop all tables in the database")
	c.Flags().BoolVar(&r.IfExists, "if-exists", false, "do not fail if the database does not exist")
	return c
}

// dropLargeDatabase drops a database that is too large for one command. As for a small one, the result has the first
// deadline among the database and its tables.
func dropLargeDatabase(
	ctx context.Context, conn *command.Connection, r *pb.DropDatabaseRequest,
) (*pb.WriteResponse, error) {
	tables, err := dropTables(ctx, conn, r.GetName())
	if err != nil {
		return nil, err
	}
	w, err := conn.Catalog.DropDatabase(ctx, r)
	if err != nil {
		return nil, err
	}

	for _, table := range tables {
		w.Result.KeepUntilMs = min(w.GetResult().GetKeepUntilMs(), int64(table.KeepUntil))
	}
	return w, nil
}

// dropTables drops each table of a database with its own command, and returns their results.
func dropTables(ctx context.Context, conn *command.Connection, database string) ([]catalog.Result, error) {
	req := &pb.ListTablesRequest{Database: database, Summary: true}
	list, err := command.Collect[pb.ListTablesResponse](ctx, conn, pb.Catalog_ListTables_FullMethodName, req)
	if err != nil {
		return nil, err
	}

	tables := list.GetTables()
	results := make([]catalog.Result, len(tables))
	errs := make([]error, 64) // concurrent commands share log entries

	var wg sync.WaitGroup
	for worker := range errs {
		wg.Go(func() {
			for i := worker; i < len(tables) && errs[worker] == nil; i += len(errs) {
				results[i], errs[worker] = conn.Do(ctx, catalog.DropTable{Table: tables[i].GetPath(), WithDatabase: true})
			}
		})
	}

	wg.Wait()
	return results, cmp.Or(errs...)
}
