package cli

import (
	"context"
	"fmt"
	"math"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/client"
)

// action executes a verb: it checks the arguments and flags, calls the cluster, and prints the
// answer. Nothing is sent before its first call.
type action func(ctx context.Context, s *connection, args []string) error

// verb returns a command that calls the cluster within --timeout. Its usage line defines the number
// of arguments, see wantArgs, and their completions, see completeArgs.
func (a *app) verb(c *cobra.Command, do action) *cobra.Command {
	c.RunE = func(c *cobra.Command, args []string) error {
		return a.call(c.Context(), func(ctx context.Context, s *connection) error { return do(ctx, s, args) })
	}
	return c
}

// noun returns a command that only has verbs.
func noun(use, short string, verbs ...*cobra.Command) *cobra.Command {
	c := &cobra.Command{Use: use, Short: short}
	c.AddCommand(verbs...)
	return c
}

// finish adds completions and the check of arguments to a command and its sub-commands.
func (a *app) finish(c *cobra.Command) {
	for _, sub := range c.Commands() {
		a.finish(sub)
	}
	for flag, words := range flagWords {
		complete := cobra.FixedCompletions(words, cobra.ShellCompDirectiveNoFileComp)
		_ = c.RegisterFlagCompletionFunc(flag, complete) //nolint:errcheck // c has no such flag, or a sub-command registered it
	}
	switch {
	case !c.Runnable():
		c.Args, c.RunE = cobra.ArbitraryArgs, wantVerb
	case c.Args == nil:
		c.Args = wantArgs
		if c.ValidArgs == nil {
			c.ValidArgsFunction = a.completeArgs
		}
	}
}

// wantVerb refuses a noun without a verb, or with an unknown verb. Without it, cobra would print
// the help and succeed.
func wantVerb(c *cobra.Command, args []string) error {
	var verbs []string
	for _, sub := range c.Commands() {
		if sub.IsAvailableCommand() && sub.Name() != "help" {
			verbs = append(verbs, sub.Name())
		}
	}
	list := strings.Join(verbs, ", ")
	if len(args) == 0 {
		return usagef("'%s' wants one of: %s", c.CommandPath(), list)
	}
	c.SuggestionsMinimumDistance = 2
	if near := c.SuggestionsFor(args[0]); len(near) > 0 {
		return usagef("unknown command %q for '%s': did you mean %s?", args[0], c.CommandPath(), strings.Join(near, " or "))
	}
	return usagef("unknown command %q for '%s', want one of: %s", args[0], c.CommandPath(), list)
}

// argumentsOf returns the arguments in a usage line, without the flags after them.
func argumentsOf(c *cobra.Command) []string {
	line, _, _ := strings.Cut(c.Use, " --")
	return strings.Fields(line)[1:]
}

// wantArgs checks the number of arguments against the usage line: [X] is optional, and "..." means
// any number of further ones.
func wantArgs(c *cobra.Command, args []string) error {
	least, most := 0, 0
	for _, word := range argumentsOf(c) {
		if word[0] != '.' {
			most++
		}
		if word[0] != '.' && word[0] != '[' {
			least++
		}
	}
	want := arguments(least)
	switch {
	case strings.Contains(c.Use, "..."):
		want, most = "at least "+want, math.MaxInt
	case least < most:
		want = fmt.Sprintf("%d to %d arguments", least, most)
	}
	if least <= len(args) && len(args) <= most {
		return nil
	}
	return usagef("'%s' wants %s, got %d: usage is '%s'", c.CommandPath(), want, len(args), strings.TrimSuffix(c.UseLine(), " [flags]"))
}

func arguments(n int) string {
	switch n {
	case 0:
		return "no arguments"
	case 1:
		return "1 argument"
	}
	return fmt.Sprintf("%d arguments", n)
}

// collect reads a streamed list from one state and merges its chunks into one message, as the
// HTTP API does.
func collect[M any, P interface {
	*M
	response
}](ctx context.Context, s *connection, method string, req proto.Message) (P, error) {
	chunks, err := client.Collect[M, P](ctx, s.Client, method, req)
	if err != nil {
		return nil, err
	}
	list := P(new(M))
	m := list.ProtoReflect()
	for _, chunk := range chunks {
		m.Clear(m.Descriptor().Fields().ByName("next")) // Merge would ignore an empty value in the chunk
		proto.Merge(list, P(chunk))
	}
	return list, nil
}

// optionalArg returns the only argument of a verb, or an empty string.
func optionalArg(args []string) string { return strings.Join(args, "") }
