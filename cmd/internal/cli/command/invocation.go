package command

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/stavedb/stave"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/flagvalue"
)

const (
	// DefaultEndpoint is the API address of a node that was started without addresses.
	DefaultEndpoint = "127.0.0.1:7401"
	defaultTimeout  = 10 * time.Second
	// ConnectTimeout is the time allowed for the first connection to any node. It is longer than
	// the two seconds that a new one-node cluster takes to start.
	ConnectTimeout = 3 * time.Second
)

// Invocation holds the state of one command line: its input, its output and the global flags.
type Invocation struct {
	Stdin  io.Reader
	Stdout io.Writer
	Stderr io.Writer
	// LookupEnv reads the environment, as os.LookupEnv does.
	LookupEnv func(string) (string, bool)
	// Environ lists the environment, as os.Environ does. It is only checked for misspelled names.
	Environ []string
	// AtTerminal makes commands behave as if a user were at a terminal. By default, they detect that.
	AtTerminal bool
	// Dial connects to nodes. If it is nil, TCP is used.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
	// Start, if not nil, is called instead of stave.Start.
	Start func(context.Context, stave.Config) (*stave.Server, error)
	// MinTimeout raises the timeouts that the command line does not set. Tests in real time set it, because a
	// busy machine can exceed the defaults.
	MinTimeout time.Duration
	// ErrorLog, if set, receives the final error of a server that logs in JSON format.
	ErrorLog *slog.Logger

	// Endpoints is the value of --endpoints. ResolveEndpoints also applies the environment and the default.
	Endpoints []string
	// Timeout is the value of --timeout. Zero disables it.
	Timeout time.Duration
	// timeoutGiven is true if --timeout was set. The command then waits for the cluster to start.
	timeoutGiven bool
	output       outputFlag
	certs        flagvalue.Certs
	tokenFile    string
	consistency  consistencyFlag
	maxAge       time.Duration

	// parsed is set once the command line has been parsed. Any earlier error is a usage error.
	parsed bool
	// flush, if set, is called before the process exits; see DetachOutput.
	flush func()
}

// Execute runs a command line, prints any error, and returns the exit code. The root command must have been
// passed to InitRoot.
func (inv *Invocation) Execute(ctx context.Context, root *cobra.Command, args []string) int {
	root.SetArgs(append([]string{}, args...)) // with a nil slice, cobra would use os.Args
	root.SetIn(inv.Stdin)
	texts := &textWriter{w: inv.Stdout}
	root.SetOut(texts)
	root.SetErr(inv.Stderr)
	defer func() {
		if inv.flush != nil {
			inv.flush()
		}
	}()

	err := root.ExecuteContext(ctx)
	var usage *usageError
	switch {
	case texts.err != nil:
		err = Localf("write output: %w", texts.err)
	case err == nil:
		return ExitOK
	case !inv.parsed && !errors.As(err, &usage):
		err = &usageError{message: firstLine(err.Error())}
	}

	if hasJSONFlag(args) {
		inv.output = outputJSON
	}
	return inv.report(err)
}

// textWriter is the destination for help text and completion scripts. It records the first write
// error, because cobra ignores some write errors.
type textWriter struct {
	w   io.Writer
	err error
}

// Write implements io.Writer.
func (t *textWriter) Write(b []byte) (int, error) {
	n, err := t.w.Write(b)
	if t.err == nil {
		t.err = err
	}
	return n, err
}

func firstLine(s string) string {
	line, _, _ := strings.Cut(s, "\n")
	return line
}

// hasJSONFlag reports whether args contain -o json. It works even if args cannot be parsed.
func hasJSONFlag(args []string) bool {
	for i, arg := range args {
		switch arg {
		case "--":
			return false
		case "-ojson", "-o=json", "--output=json":
			return true
		case "-o", "--output":
			if i+1 < len(args) && args[i+1] == string(outputJSON) {
				return true
			}
		}
	}
	return false
}

// InitRoot adds the global flags, argument checks, completions and usage errors to a complete command tree.
func (inv *Invocation) InitRoot(root *cobra.Command) {
	root.SilenceErrors = true
	root.SilenceUsage = true
	root.CompletionOptions.DisableDefaultCmd = true
	root.PersistentPreRunE = inv.applyGlobalFlags
	root.SetFlagErrorFunc(func(c *cobra.Command, err error) error {
		if usage, ok := errors.AsType[*usageError](err); ok {
			return usage
		}
		if args := c.Flags().Args(); c.HasSubCommands() && len(args) > 0 { // the flag belongs to an unknown subcommand
			return requireSubcommand(c, args)
		}
		return Usagef("%s; see '%s --help'", DescribeFlagError(err), c.CommandPath())
	})
	inv.defineGlobalFlags(root.PersistentFlags())
	inv.completeTree(root)

	// By default, cobra's help succeeds for an unknown command.
	root.InitDefaultHelpCmd()
	help, _, _ := root.Find([]string{"help"}) // the command exists
	help.Args = func(_ *cobra.Command, args []string) error {
		c, rest, _ := root.Find(args) // requireSubcommand returns a better error
		if len(rest) > 0 && c.HasSubCommands() {
			return requireSubcommand(c, rest)
		}
		return nil
	}
}

// BuiltinTimeout returns the value to use for a timeout d that the command line does not set.
func (inv *Invocation) BuiltinTimeout(d time.Duration) time.Duration { return max(d, inv.MinTimeout) }

// WantsJSON reports whether the output format is JSON.
func (inv *Invocation) WantsJSON() bool { return inv.output == outputJSON }

// ReadConsistency returns the consistency level for read requests. Nil means linearizable.
func (inv *Invocation) ReadConsistency() *pb.Consistency { return inv.consistency.proto() }

// HasConsistency reports whether --consistency was set.
func (inv *Invocation) HasConsistency() bool { return inv.consistency.given }
