package tables

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/base/shellquote"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// undropPoll is how often 'stave undrop' checks whether the cluster has finished.
const undropPoll = 100 * time.Millisecond

// showDrop prints the result of a drop, and how to undo it. Each target has the arguments that name one dropped object.
func showDrop(inv *command.Invocation, r *pb.WriteResponse, targets ...[]string) error {
	if err := inv.ShowResult(r); err != nil {
		return err
	}

	result := r.GetResult()
	switch {
	case !result.GetChanged():
	case result.GetKeepUntilMs() == 0:
		inv.Notice("the rows are deleted now, so this cannot be undone; see the table property %s", catalog.PropGracePeriod)
	default:
		inv.Notice("the rows are kept until %s", timeText(result.GetKeepUntilMs()))
		for _, target := range targets {
			inv.Notice("to undo the drop, run: %s", shellquote.Stave("undrop", target...))
			inv.Notice("to free the space now, run: %s", shellquote.Stave("purge", target...))
		}
	}
	return nil
}

// showDatabaseDrop is like showDrop. A database can always return, even if some of its tables cannot.
func showDatabaseDrop(inv *command.Invocation, r *pb.WriteResponse, name string) error {
	hasDeletedTable := r.GetResult().GetChanged() && r.GetResult().GetKeepUntilMs() == 0
	if !hasDeletedTable {
		return showDrop(inv, r, []string{name})
	}

	if err := inv.ShowResult(r); err != nil {
		return err
	}
	inv.Notice("the rows of tables without a grace period are deleted now; see the table property %s",
		catalog.PropGracePeriod)
	inv.Notice("all other tables are kept, and 'stave undrop' lists their deadlines")
	inv.Notice("to bring them back, run: %s", shellquote.Stave("undrop", name))
	inv.Notice("to free the space now, run: %s", shellquote.Stave("purge", name))
	return nil
}

func timeText(unixMilli int64) string { return time.UnixMilli(unixMilli).UTC().Format(time.RFC3339) }

// selection is what the arguments of 'stave undrop' or 'stave purge' name. The zero value selects everything.
type selection struct {
	database, table string
	spec            map[string]string
	id              *uint64
}

func parseSelection(args []string, id *uint64) (selection, error) {
	if len(args) == 0 {
		if id != nil {
			return selection{}, command.Usagef("--id requires the name of a database, a table or a partition")
		}
		return selection{}, nil
	}

	spec, err := command.ParseSpec(args[1:])
	if err != nil {
		return selection{}, err
	}
	if strings.Contains(args[0], ".") {
		return selection{table: args[0], spec: spec, id: id}, nil
	}
	if len(spec) > 0 {
		return selection{}, command.Usagef("a partition belongs to a table, but %q is not of the form DB.T", args[0])
	}
	return selection{database: args[0], id: id}, nil
}

// names reports whether the selection has the name of o itself, and not that of something around it.
func (s selection) names(o *pb.WaitingObject) bool {
	return s.database == o.GetDatabase() && s.table == o.GetTable() && maps.Equal(s.spec, specOf(o))
}

func (s selection) includes(o *pb.WaitingObject) bool {
	switch {
	case s.id != nil:
		return s.names(o) && *s.id == o.GetId()
	case len(s.spec) > 0:
		return s.names(o)
	}
	return true
}

// list returns the selected objects that wait for their deletion.
func (s selection) list(ctx context.Context, conn *command.Connection) (*pb.ListDroppedResponse, error) {
	req := &pb.ListDroppedRequest{Database: s.database, Table: s.table, CountCopies: true}
	list, err := command.Collect[pb.ListDroppedResponse](ctx, conn, pb.Catalog_ListDropped_FullMethodName, req)
	if err != nil {
		return nil, err
	}

	list.Objects = slices.DeleteFunc(list.Objects, func(o *pb.WaitingObject) bool { return !s.includes(o) })
	return list, nil
}

func specOf(o *pb.WaitingObject) map[string]string {
	spec := map[string]string{}
	values := strings.Split(o.GetPartition(), "$")
	for i, key := range o.GetPartitionKeys()[:min(len(o.GetPartitionKeys()), len(values))] {
		spec[key] = values[i]
	}
	return spec
}

// argumentsOf returns the arguments that name an object.
func argumentsOf(o *pb.WaitingObject) string {
	words := []string{cmp.Or(o.GetTable(), o.GetDatabase())}
	spec := specOf(o)
	for _, key := range o.GetPartitionKeys() {
		words = append(words, key+"="+spec[key])
	}
	return strings.Join(words, " ")
}

func kindOf(o *pb.WaitingObject) string {
	switch {
	case o.GetPartition() != "":
		return "partition"
	case o.GetTable() != "":
		return "table"
	}
	return "database"
}

func waitingGrid(objects []*pb.WaitingObject) *command.Grid {
	g := command.NewGrid("KIND", "NAME", "ID", "CAUSE", "BY", "SINCE", "KEPT UNTIL", "FROZEN BUCKETS", "LOST BUCKETS")
	addWaiting(g, objects)
	return g
}

func addWaiting(g *command.Grid, objects []*pb.WaitingObject) {
	for _, o := range objects {
		cause := command.EnumText(o.GetCause(), "unknown")
		g.Add(kindOf(o), argumentsOf(o), o.GetId(), cause, o.GetActor(), timeText(o.GetSinceMs()), deadlineText(o),
			o.GetCopies().GetFrozenBuckets(), o.GetCopies().GetLostBuckets())
	}
}

func deadlineText(o *pb.WaitingObject) string {
	if o.GetIsHeld() {
		return "purged"
	}
	return timeText(o.GetKeepUntilMs())
}

func cannotReturn(o *pb.WaitingObject) bool {
	isGone := o.GetCopies().GetLostBuckets() > 0 && o.GetCopies().GetBuckets() == 0
	return isGone || o.GetCause() != pb.WaitingCause_WAITING_CAUSE_DROPPED
}

// UndropCommand returns 'stave undrop'.
func UndropCommand(inv *command.Invocation) *cobra.Command {
	var id *uint64
	var replace bool
	c := inv.Job(&cobra.Command{
		Use: "undrop [NAME] [KEY=VALUE ...]", Short: "Bring back a dropped database, table or partition",
		Long: `Bring back a database, a table or a partition with its rows, and change nothing else. NAME is a
database, or a table in the form DB.T. Without arguments, list what can return.

A drop can be undone during the table's grace period, which defaults to 24 hours; see the table
property table.deletion.grace-period. A database returns with the tables that were dropped with it,
and a table with its partitions. They keep their IDs and offsets, so readers resume.

The command waits until the buckets have leaders. Rows whose disks were all lost do not return, and
the list omits an object that has no rows left.`,
		Example: `  stave undrop
  stave undrop shop.orders
  stave undrop shop.orders dt=2026-11-30 --replace
  stave undrop shop.users --id 7`,
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		selected, err := parseSelection(args, id)
		if err != nil {
			return err
		}
		if len(args) > 0 {
			return undrop(ctx, inv, conn, selected, replace)
		}

		return showReturnable(ctx, inv, conn)
	})

	f := c.Flags()
	command.OptionalFlag(f, f.Uint64Var, &id, "id", 0, "ID of the object, if its name was dropped several times")
	f.BoolVar(&replace, "replace", false, "drop the table or partition that has taken the name; that can be undone too")
	return c
}

func showReturnable(ctx context.Context, inv *command.Invocation, conn *command.Connection) error {
	returnable := func(yield func(*pb.ListDroppedResponse, error) bool) {
		for page, err := range command.Pages(ctx, inv, conn.Catalog.ListDropped, &pb.ListDroppedRequest{CountCopies: true}) {
			if err == nil {
				page.Objects = slices.DeleteFunc(page.Objects, cannotReturn)
			}
			if !yield(page, err) {
				return
			}
		}
	}

	g := waitingGrid(nil)
	return command.ShowList(inv, returnable, g, func(page *pb.ListDroppedResponse) { addWaiting(g, page.GetObjects()) })
}

func undrop(ctx context.Context, inv *command.Invocation, conn *command.Connection, s selection, replace bool) error {
	req := &pb.UndropRequest{Database: s.database, Table: s.table, Id: s.id, Replace: replace}
	if len(s.spec) > 0 {
		var err error
		req.Partition, err = partitionNameOf(ctx, conn, s)
		if err != nil {
			return err
		}
	}

	resp, err := conn.Catalog.Undrop(ctx, req)
	for err == nil && resp.GetResult().GetMore() {
		if !resp.GetResult().GetChanged() { // the leader has the next step
			_ = platform.Sleep(ctx, undropPoll) // the call reports a cancellation
		}
		resp, err = conn.Catalog.Undrop(ctx, req)
		if err != nil {
			return command.Interrupted(err, "some of it may be back already; repeat the command")
		}
	}

	ctx, cancel := inv.WithTimeout(ctx)
	defer cancel()
	if err != nil {
		return adviseUndrop(ctx, inv, conn, s, err)
	}

	if err := inv.ShowResult(resp); err != nil {
		return err
	}
	if until := resp.GetResult().GetKeepUntilMs(); until != 0 {
		inv.Warn("warning: the rows that were written under this name since the drop are now dropped instead, and are "+
			"kept until %s; a reader can read them by the ID that 'stave undrop' lists", timeText(until))
	}
	awaitLeaders(ctx, inv, conn, req)
	if s.database != "" {
		noteRemainingTables(ctx, inv, conn, s)
	}
	return nil
}

// partitionNameOf returns the name that the selected partition has in its table.
func partitionNameOf(ctx context.Context, conn *command.Connection, s selection) (string, error) {
	r, err := conn.Catalog.GetTable(ctx, &pb.GetTableRequest{Table: s.table})
	if command.IsCode(err, catalog.ErrTableNotExist) {
		return "", command.Advise(err, "if it was dropped, run %s first", shellquote.Stave("undrop", s.table).Inline())
	}
	if err != nil {
		return "", err
	}

	t, err := wire.TableFromProto(r.GetTable())
	if err != nil {
		return "", err
	}
	return catalog.PartitionName(t, wire.PropertiesFromProto(s.spec), false)
}

// adviseUndrop adds the next step to an error of an undrop, and shows the candidates if there are several.
func adviseUndrop(
	ctx context.Context,
	inv *command.Invocation,
	conn *command.Connection,
	s selection,
	err error,
) error {
	if command.IsCode(err, catalog.ErrTableAlreadyExist) || command.IsCode(err, catalog.ErrPartitionAlreadyExists) {
		return command.Advise(err, "add --replace to do both at once")
	}
	if !command.IsCode(err, catalog.ErrInvalidArgument) || s.id != nil {
		return err
	}

	list, listErr := s.list(ctx, conn)
	if listErr != nil {
		return err
	}
	candidates := slices.DeleteFunc(list.Objects, func(o *pb.WaitingObject) bool { return cannotReturn(o) || !s.names(o) })
	if len(candidates) < 2 {
		return err
	}
	if !inv.WantsJSON() {
		_ = waitingGrid(candidates).Write(inv.Stderr) // the error has the IDs too
	}
	return command.Advise(err, "add --id")
}

// awaitLeaders waits until the buckets of an undropped object have leaders, or reports what one of them waits for. The
// undrop has succeeded in either case.
func awaitLeaders(ctx context.Context, inv *command.Invocation, conn *command.Connection, undone *pb.UndropRequest) {
	req := &pb.ListBucketsRequest{Database: undone.GetDatabase(), Table: undone.GetTable(), Leaderless: true}
	isOther := func(b *pb.Bucket) bool {
		return undone.GetPartition() != "" && b.GetPartition() != undone.GetPartition()
	}
	needsOperator := func(b *pb.Bucket) bool { return b.GetState().GetRecovery() == pb.Recovery_RECOVERY_MANUAL }

	waitsFor := "the cluster is still putting back the partitions"
	for {
		list, err := command.Collect[pb.ListBucketsResponse](ctx, conn, pb.Placement_ListBuckets_FullMethodName, req)
		buckets := slices.DeleteFunc(list.GetBuckets(), isOther)
		if err == nil && len(buckets) == 0 {
			inv.Notice("the drop is undone, and no bucket waits for a leader")
			return
		}
		if len(buckets) > 0 {
			waitsFor = fmt.Sprintf("%s without a leader; for bucket %d of %s, %s; see 'stave bucket list --leaderless'",
				plural.Count(len(buckets), "bucket"), buckets[0].GetBucket(), buckets[0].GetTable(), buckets[0].GetCause())
		}

		if slices.ContainsFunc(buckets, needsOperator) || platform.Sleep(ctx, undropPoll) != nil {
			inv.Warn("warning: the undrop has succeeded, but not all rows can be read yet: %s", waitsFor)
			return
		}
	}
}

// noteRemainingTables names the tables that have not returned with their database.
func noteRemainingTables(ctx context.Context, inv *command.Invocation, conn *command.Connection, s selection) {
	list, err := selection{database: s.database}.list(ctx, conn)
	if err != nil {
		return // the note is only a convenience
	}

	tables := slices.DeleteFunc(
		list.Objects,
		func(o *pb.WaitingObject) bool { return cannotReturn(o) || kindOf(o) != "table" },
	)
	if len(tables) > 0 {
		inv.Notice("%s of this database, such as %s, did not return with it; 'stave undrop' lists them",
			plural.Count(len(tables), "dropped table"), tables[0].GetTable())
	}
}

// PurgeCommand returns 'stave purge'.
func PurgeCommand(inv *command.Invocation) *cobra.Command {
	var id *uint64
	var all, yes bool
	c := &cobra.Command{
		Use: "purge [NAME] [KEY=VALUE ...]", Short: "Delete dropped rows now, to free disk space and quota",
		Long: `Delete the rows that wait for the end of their grace period: those of dropped databases, tables
and partitions, of expired partitions, and the old files of reshards. This cannot be undone. It
never deletes a table or partition that can be written.

NAME is a database, or a table in the form DB.T, and selects everything that waits within it. The
command lists that, and asks for confirmation. Without arguments, it only lists what waits.`,
		Example: `  stave purge
  stave purge shop.orders
  stave purge shop.orders dt=2026-11-30 --yes
  stave purge --all`,
	}

	c.RunE = func(c *cobra.Command, args []string) error {
		selected, err := parseSelection(args, id)
		if err != nil {
			return err
		}
		if all && len(args) > 0 {
			return command.Usagef("--all cannot be combined with a name")
		}

		var list *pb.ListDroppedResponse
		err = inv.Call(c.Context(), func(ctx context.Context, conn *command.Connection) (err error) {
			list, err = selected.list(ctx, conn)
			return err
		})
		switch {
		case err != nil:
			return err
		case len(args) == 0 && !all:
			return showPurgeable(inv, list)
		}
		return purge(c.Context(), inv, selected, list, yes)
	}

	f := c.Flags()
	command.OptionalFlag(f, f.Uint64Var, &id, "id", 0, "purge only the object with this name and ID")
	f.BoolVar(&all, "all", false, "purge everything that waits, in all databases")
	f.BoolVar(&yes, "yes", false, "do not prompt for confirmation")
	return c
}

func showPurgeable(inv *command.Invocation, list *pb.ListDroppedResponse) error {
	if err := inv.Show(list, waitingGrid(list.GetObjects())); err != nil {
		return err
	}
	if len(list.GetObjects()) == 0 {
		inv.Notice("nothing waits for its deletion; to free space, drop a table or a partition, and then purge it")
	} else {
		inv.Notice("nothing was changed; to delete these rows, run 'stave purge NAME' or 'stave purge --all'")
	}
	return nil
}

// purge deletes the listed objects, and none that have started to wait since.
func purge(ctx context.Context, inv *command.Invocation, s selection, list *pb.ListDroppedResponse, yes bool) error {
	objects := list.GetObjects()
	if len(objects) == 0 {
		inv.Notice(
			"nothing there waits for its deletion; 'stave purge' lists what does, and a table or partition must be dropped first",
		)
		return inv.Show(list, waitingGrid(nil))
	}

	if !inv.WantsJSON() {
		if err := waitingGrid(objects).Write(inv.Stdout); err != nil {
			return err
		}
	}
	count := plural.Count(len(objects), "object")
	if err := inv.Confirm(ctx, yes, "Permanently delete the rows of "+count+"?"); err != nil {
		return err
	}

	err := inv.Stream(ctx, func(ctx context.Context, conn *command.Connection) error {
		return purgeAll(ctx, conn, purgeCommands(s, list))
	})
	if err != nil {
		return err
	}

	if inv.WantsJSON() {
		return inv.Show(list, nil)
	}
	inv.Notice("purged %s; the tablet servers are deleting the rows", count)
	return nil
}

// purgeCommands returns the commands that purge the listed objects.
func purgeCommands(s selection, list *pb.ListDroppedResponse) []catalog.Purge {
	through := catalog.Revision(list.GetHeader().GetRevision())
	if s.database != "" || s.table != "" {
		cmd := catalog.Purge{Database: s.database, Table: s.table, Through: through}
		if len(s.spec) > 0 {
			cmd.Partition = list.GetObjects()[0].GetPartition()
		}
		if s.id != nil {
			cmd.ID = catalog.Some(*s.id)
		}
		return []catalog.Purge{cmd}
	}

	databases := map[string]bool{}
	for _, o := range list.GetObjects() {
		name, _, _ := strings.Cut(cmp.Or(o.GetTable(), o.GetDatabase()), ".")
		databases[name] = true
	}

	var commands []catalog.Purge
	for _, name := range slices.Sorted(maps.Keys(databases)) {
		commands = append(commands, catalog.Purge{Database: name, Through: through})
	}
	return commands
}

// purgeAll repeats each command until it has nothing left.
func purgeAll(ctx context.Context, conn *command.Connection, commands []catalog.Purge) error {
	for step := 0; len(commands) > 0; step++ {
		r, err := conn.Do(ctx, commands[0])
		if err != nil && step > 0 {
			return command.Interrupted(err, "some rows may be purged already; repeat the command")
		}
		if err != nil {
			return err
		}
		if !r.More {
			commands = commands[1:]
		}
	}
	return nil
}
