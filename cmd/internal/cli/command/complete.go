package command

import (
	"context"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
)

// completeTimeout limits the time spent querying the cluster for one shell completion.
const completeTimeout = time.Second

// flagWords maps flag names to their completions.
var flagWords = map[string][]cobra.Completion{
	"output":      {string(outputTable), string(outputJSON)},
	"consistency": {"linearizable", "stale", "at-least:"},
	"log-level":   {"debug", "info", "warn", "error"},
	"log-format":  {"text", "json"},
}

// completion is a request to complete an argument.
type completion struct {
	conn *Connection
	// before has the preceding arguments, and typed the start of this one.
	before []string
	typed  string
}

// completer returns the completions of an argument. They need not start with the typed text.
type completer func(context.Context, completion) ([]string, error)

// argumentNames maps the placeholders in usage lines to their completers. If a placeholder has
// different meanings in different command groups, its key starts with the group name.
var argumentNames = map[string]completer{
	"DB.T":       tableNames,
	"[DB]":       databaseNames,
	"[DB[.T]]":   scopeNames,
	"KEY=VALUE":  partitionValues,
	"[KEY=VALUE": partitionValues,
	"TAG": func(context.Context, completion) ([]string, error) {
		return []string{TagPermanent, TagTemporary}, nil
	},
	"[NODE]":             nodeIDs,
	"[NODE[=HOST:PORT]]": nodeIDs,
	"database NAME":      databaseNames,
	"access NAME":        principalNames,
	"tablet ID":          serverIDs,
	"cluster ID":         nodeIDs,
	"cluster [ID]":       nodeIDs,
}

// filePlaceholders lists the placeholders in usage lines that stand for a file or directory.
var filePlaceholders = []string{"FILE", "[FILE]", "LOCATION", "[SOURCE"}

// completeArgs completes an argument with object names from the cluster. For a file argument, it
// completes file names instead. It returns nothing if the argument is the name of a new object, and
// only a hint if the cluster does not respond in time.
func (inv *Invocation) completeArgs(
	c *cobra.Command, args []string, typed string,
) ([]cobra.Completion, cobra.ShellCompDirective) {
	words := argumentsOf(c)
	more := len(words) > 0 && words[len(words)-1][0] == '.'
	if more {
		words = words[:len(words)-1]
	}

	creates := c.Name() == "create" && len(args) >= len(words)-1
	noneLeft := len(args) >= len(words) && !more
	if creates || noneLeft {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}

	word := words[min(len(args), len(words)-1)]
	find := argumentNames[word]
	if find == nil {
		find = argumentNames[c.Parent().Name()+" "+word]
	}
	if slices.Contains(filePlaceholders, word) {
		return nil, cobra.ShellCompDirectiveDefault
	}
	if find == nil {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}

	ctx, cancel := context.WithTimeout(c.Context(), inv.BuiltinTimeout(completeTimeout))
	defer cancel()

	var out []string
	err := inv.Stream(ctx, func(ctx context.Context, conn *Connection) (err error) {
		out, err = find(ctx, completion{conn: conn, before: args, typed: typed})
		return err
	})
	if err != nil {
		cobra.CompDebugln(err.Error(), false)
		if ExitCode(err) == ExitUnavailable {
			hint := "the cluster did not list the names in time; check the endpoints, or type more of the name"
			return cobra.AppendActiveHelp(nil, hint), cobra.ShellCompDirectiveNoFileComp
		}
		return nil, cobra.ShellCompDirectiveNoFileComp
	}

	out = slices.DeleteFunc(out, func(name string) bool { return strings.ContainsFunc(name, isShellSpecial) })
	return out, cobra.ShellCompDirectiveNoFileComp
}

// isShellSpecial reports whether r may have a special meaning in a shell. Names that contain such
// characters are not offered as completions: another user may have chosen the name, and bash would
// execute an embedded $(...) on the next press of the tab key.
func isShellSpecial(r rune) bool {
	return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("_-.=@:/+,", r)
}

// maxCompleted limits the number of partitions read for a completion.
const maxCompleted = 1000

// partitionValues returns completions for the first partition key that the user has not specified
// yet. It takes the values from the partitions that match the keys specified so far.
func partitionValues(ctx context.Context, c completion) ([]string, error) {
	filter, err := ParseSpec(c.before[1:])
	if err != nil {
		return nil, err
	}

	req := &pb.ListPartitionsRequest{
		Consistency: staleRead(), Table: c.before[0], Limit: maxCompleted, Filter: filter,
		OmitAssignment: true, CompactSchemas: true,
	}
	list, err := Collect[pb.ListPartitionsResponse](ctx, c.conn, pb.Catalog_ListPartitions_FullMethodName, req)
	var out []string
	for _, p := range list.GetPartitions() {
		for _, key := range list.GetTable().GetPartitionKeys() {
			if _, given := filter[key]; given {
				continue
			}
			if text := key + "=" + p.GetSpec()[key]; !slices.Contains(out, text) {
				out = append(out, text)
			}
			break
		}
	}
	return out, err
}

// staleRead returns the consistency level for completions. Stale reads are used because they work
// without a leader.
func staleRead() *pb.Consistency {
	return &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_STALE}
}

func databaseNames(ctx context.Context, c completion) ([]string, error) {
	req := &pb.ListDatabasesRequest{Consistency: staleRead()}
	list, err := Collect[pb.ListDatabasesResponse](ctx, c.conn, pb.Catalog_ListDatabases_FullMethodName, req)
	return namesOf(list.GetDatabases(), (*pb.Database).GetName), err
}

func tableNames(ctx context.Context, c completion) ([]string, error) {
	req := &pb.ListTablesRequest{Consistency: staleRead(), Prefix: c.typed, Summary: true}
	list, err := Collect[pb.ListTablesResponse](ctx, c.conn, pb.Catalog_ListTables_FullMethodName, req)
	return namesOf(list.GetTables(), (*pb.Table).GetPath), err
}

func scopeNames(ctx context.Context, c completion) ([]string, error) {
	databases, err := databaseNames(ctx, c)
	if err != nil {
		return nil, err
	}
	tables, err := tableNames(ctx, c)
	return slices.Concat(databases, tables), err
}

func principalNames(ctx context.Context, c completion) ([]string, error) {
	req := &pb.ListPrincipalsRequest{Consistency: staleRead()}
	list, err := Collect[pb.ListPrincipalsResponse](ctx, c.conn, pb.Access_ListPrincipals_FullMethodName, req)
	return namesOf(list.GetPrincipals(), (*pb.Principal).GetName), err
}

func serverIDs(ctx context.Context, c completion) ([]string, error) {
	req := &pb.ListServersRequest{Consistency: staleRead()}
	list, err := Collect[pb.ListServersResponse](ctx, c.conn, pb.Placement_ListServers_FullMethodName, req)
	return namesOf(list.GetServers(), func(v *pb.Server) string { return IntText(v.GetServerId()) }), err
}

func nodeIDs(ctx context.Context, c completion) ([]string, error) {
	r, err := c.conn.Cluster.Status(ctx, &pb.StatusRequest{Consistency: staleRead()})
	var out []string
	for _, m := range r.GetMembers() {
		out = append(out, m.GetMember().GetNodeId())
	}
	return out, err
}
