package command

import (
	"context"
	"fmt"
	"math"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/plural"
)

// Action implements a subcommand: it validates the arguments and flags, calls the cluster, and
// prints the response. The connection sends nothing before the first call.
type Action func(ctx context.Context, conn *Connection, args []string) error

// Subcommand makes c connect to the cluster and run the given action, subject to --timeout. The
// usage line of c determines how many arguments are accepted (see checkArgs) and how they are
// completed (see completeArgs).
func (inv *Invocation) Subcommand(c *cobra.Command, do Action) *cobra.Command {
	c.RunE = func(c *cobra.Command, args []string) error {
		return inv.Call(c.Context(), func(ctx context.Context, conn *Connection) error { return do(ctx, conn, args) })
	}
	return c
}

// Job is like Subcommand for an action with any number of steps. --timeout limits each call, and not the whole.
func (inv *Invocation) Job(c *cobra.Command, do Action) *cobra.Command {
	c.RunE = func(c *cobra.Command, args []string) error {
		return inv.Stream(c.Context(), func(ctx context.Context, conn *Connection) error { return do(ctx, conn, args) })
	}
	return c
}

// Group returns a command that only contains subcommands.
func Group(use, short string, subcommands ...*cobra.Command) *cobra.Command {
	c := &cobra.Command{Use: use, Short: short}
	c.AddCommand(subcommands...)
	return c
}

// aliases maps the name of a subcommand to the names that etcdctl, consul and kubectl use for it.
var aliases = map[string][]string{
	"list": {"ls"}, "get": {"describe"}, "delete": {"del"}, "drop": {"delete", "del"},
}

// completeTree adds aliases, completions and argument validation to c and its subcommands.
func (inv *Invocation) completeTree(c *cobra.Command) {
	c.Aliases = append(c.Aliases, aliases[c.Name()]...)
	for _, sub := range c.Commands() {
		inv.completeTree(sub)
	}

	c.Flags().VisitAll(requireDecimal)
	for flag, words := range flagWords {
		complete := cobra.FixedCompletions(words, cobra.ShellCompDirectiveNoFileComp)
		// This fails if c has no such flag, or a subcommand registered it.
		_ = c.RegisterFlagCompletionFunc(flag, complete)
	}

	switch {
	case !c.Runnable():
		c.Args = cobra.ArbitraryArgs
		c.RunE = requireSubcommand
	case c.Args == nil:
		c.Args = checkArgs
		if c.ValidArgs == nil {
			c.ValidArgsFunction = inv.completeArgs
		}
	}
}

// requireSubcommand returns a usage error if a command group is run with a missing or unknown
// subcommand. By default, cobra would print the help and succeed.
func requireSubcommand(c *cobra.Command, args []string) error {
	var subcommands []string
	for _, sub := range c.Commands() {
		if sub.IsAvailableCommand() && sub.Name() != "help" {
			subcommands = append(subcommands, sub.Name())
		}
	}

	list := strings.Join(subcommands, ", ")
	if len(args) == 0 {
		return Usagef("'%s' requires a subcommand: %s", c.CommandPath(), list)
	}

	for _, top := range c.Root().Commands() {
		if top.Name() == args[0] && !top.HasSubCommands() {
			return Usagef("unknown command %q for '%s': did you mean '%s'?", args[0], c.CommandPath(), top.CommandPath())
		}
	}

	c.SuggestionsMinimumDistance = 2
	if near := c.SuggestionsFor(args[0]); len(near) > 0 {
		return Usagef("unknown command %q for '%s': did you mean %s?", args[0], c.CommandPath(), strings.Join(near, " or "))
	}
	return Usagef("unknown command %q for '%s'; available commands: %s", args[0], c.CommandPath(), list)
}

// argumentsOf returns the argument placeholders in the usage line of c. It omits any flags that
// follow them.
func argumentsOf(c *cobra.Command) []string {
	line, _, _ := strings.Cut(c.Use, " --")
	return strings.Fields(line)[1:]
}

// checkArgs checks the number of arguments against the usage line, where [X] is optional and "..."
// allows any number of additional arguments.
func checkArgs(c *cobra.Command, args []string) error {
	minimum, maximum := 0, 0
	for _, word := range argumentsOf(c) {
		if strings.HasPrefix(word, ".") {
			continue
		}
		maximum++
		if !strings.HasPrefix(word, "[") {
			minimum++
		}
	}

	want := argumentCountText(minimum)
	switch {
	case strings.Contains(c.Use, "..."):
		want = "at least " + want
		maximum = math.MaxInt
	case minimum < maximum:
		want = fmt.Sprintf("%d to %d arguments", minimum, maximum)
	}

	if minimum <= len(args) && len(args) <= maximum {
		return nil
	}

	return Usagef("'%s' takes %s, got %d; usage: '%s'", c.CommandPath(), want, len(args),
		strings.TrimSuffix(c.UseLine(), " [flags]"))
}

func argumentCountText(n int) string {
	if n == 0 {
		return "no arguments"
	}
	return plural.Count(n, "argument")
}

// Collect reads a streamed list at a single revision and merges its chunks into one message. It is for
// short lists, and for those that are needed as a whole; see Pages.
func Collect[M any, P interface {
	*M
	Response
}](ctx context.Context, conn *Connection, method string, req proto.Message) (P, error) {
	chunks, err := client.Collect[M, P](ctx, conn.Client, method, req)
	if err != nil {
		return nil, err
	}
	list := P(new(M))
	m := list.ProtoReflect()
	next := m.Descriptor().Fields().ByName("next") // only lists with pages have it
	for _, chunk := range chunks {
		if next != nil {
			m.Clear(next) // Merge would ignore an empty value in the chunk
		}
		proto.Merge(list, chunk)
	}
	return list, nil
}

// OptionalArg returns the only argument of a subcommand, or "" if there is none.
func OptionalArg(args []string) string { return strings.Join(args, "") }
