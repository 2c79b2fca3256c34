package cli

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/stavedb/stave"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/raftnode"
)

const (
	// defaultEndpoint is the API address of a node that was started without addresses.
	defaultEndpoint = "127.0.0.1:7401"
	defaultTimeout  = 10 * time.Second
	// connectTimeout is the time allowed for the first connection to any node. It is longer than
	// the two seconds that a new one-node cluster takes to start.
	connectTimeout = 3 * time.Second
)

// app holds the state of one command line: its input, its output and the global flags.
type app struct {
	in   io.Reader
	out  io.Writer
	errs io.Writer
	// env reads the environment, as os.LookupEnv does.
	env func(string) (string, bool)
	// atTerminal makes commands behave as if a user were at a terminal. By default, they detect that.
	atTerminal bool
	// dial connects to nodes. If it is nil, TCP is used.
	dial func(ctx context.Context, addr string) (net.Conn, error)
	// start, if not nil, is called instead of stave.Start.
	start func(context.Context, stave.Config) (*stave.Server, error)
	// errorLog, if set, receives the final error of a server that logs in JSON format.
	errorLog *slog.Logger

	// endpoints is the value of --endpoints. ResolveEndpoints also applies the environment and the default.
	endpoints []string
	// timeout is the value of --timeout. Zero disables it.
	timeout time.Duration
	// timeoutGiven is true if --timeout was set. The command then waits for the cluster to start.
	timeoutGiven bool
	output       outputFlag
	certs        certFlags
	tokenFile    string
	consistency  consistencyFlag
	maxAge       time.Duration

	// parsed is set once the command line has been parsed. Any earlier error is a usage error.
	parsed bool
	// flush, if set, is called before the process exits; see detachOutput.
	flush func()
}

// run executes one command line and returns the exit code.
func (a *app) run(ctx context.Context, args []string) int {
	return a.execute(ctx, a.root(), args)
}

// execute runs a command line, prints any error, and returns the exit code. The root command must have been
// passed to initRoot.
func (a *app) execute(ctx context.Context, root *cobra.Command, args []string) int {
	root.SetArgs(append([]string{}, args...)) // with a nil slice, cobra would use os.Args
	root.SetIn(a.in)
	texts := &textWriter{w: a.out}
	root.SetOut(texts)
	root.SetErr(a.errs)
	defer func() {
		if a.flush != nil {
			a.flush()
		}
	}()

	err := root.ExecuteContext(ctx)
	var usage *usageError
	switch {
	case texts.err != nil:
		err = local("write output: %w", texts.err)
	case err == nil:
		return exitOK
	case !a.parsed && !errors.As(err, &usage):
		err = &usageError{message: firstLine(err.Error())}
	}

	if hasJSONFlag(args) {
		a.output = outputJSON
	}
	return a.report(err)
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

// root returns the tree of all commands.
func (a *app) root() *cobra.Command {
	root := &cobra.Command{
		Use:   "stave",
		Short: "A replicated metadata store for tables, partitions and buckets",
		Long: `Stave is a replicated metadata store for tables that are divided into partitions and
buckets. A cluster runs on three or more nodes. The bucket count of a partition is fixed
when the partition is created, and a table's default bucket count can be changed atomically.`,
		Example: `  stave dev
  export STAVE_ENDPOINTS=127.0.0.1:7401
  stave database create shop
  stave table create shop.orders --column 'id INT' --column 'dt STRING' --partition-key dt --bucket-key id --buckets 4
  stave partition create shop.orders dt=2026-11-30`,
		Version: raftnode.ReadBuild().Version,
	}

	addSection(root, "Run a cluster", a.devCommand(), a.serverCommand())
	addSection(root, "Tables and routing", a.databaseCommand(), a.tableCommand(), a.partitionCommand(), a.layoutCommand(),
		a.routeCommand(), a.lakeCommand(), a.watchCommand())
	addSection(root, "Keys and locks", a.kvCommand(), a.lockCommand(), a.sessionCommand())
	addSection(root, "Tablet servers", a.tabletCommand(), a.bucketCommand(), a.rebalanceCommand())
	addSection(root, "Security", a.certCommand(), a.accessCommand())
	addSection(root, "Operations", a.healthCommand(), a.clusterCommand(), a.snapshotCommand(), a.recoverCommand(),
		a.exportCommand(), a.importCommand(), a.zookeeperCommand(), a.debugCommand(), a.benchCommand())
	addSection(root, "Other", a.versionCommand(), a.completionCommand())
	root.SetHelpCommandGroupID("Other")

	a.initRoot(root)
	return root
}

// initRoot adds the global flags, argument checks, completions and usage errors to a complete command tree.
func (a *app) initRoot(root *cobra.Command) {
	root.SilenceErrors = true
	root.SilenceUsage = true
	root.CompletionOptions.DisableDefaultCmd = true
	root.PersistentPreRunE = a.applyGlobalFlags
	root.SetFlagErrorFunc(func(c *cobra.Command, err error) error {
		if usage, ok := errors.AsType[*usageError](err); ok {
			return usage
		}
		return usagef("%s; see '%s --help'", flagError(err), c.CommandPath())
	})
	a.defineGlobalFlags(root.PersistentFlags())
	a.finish(root)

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

// addSection adds commands to root and lists them under a title in its help.
func addSection(root *cobra.Command, title string, commands ...*cobra.Command) {
	root.AddGroup(&cobra.Group{ID: title, Title: title + ":"})
	for _, c := range commands {
		c.GroupID = title
	}
	root.AddCommand(commands...)
}

// isTerminal reports whether w is a terminal.
func isTerminal(w io.Writer) bool {
	f, ok := w.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// json reports whether the output format is JSON.
func (a *app) json() bool { return a.output == outputJSON }

// readConsistency returns the consistency level for read requests. Nil means linearizable.
func (a *app) readConsistency() *pb.Consistency { return a.consistency.proto() }

// hasConsistency reports whether --consistency was set.
func (a *app) hasConsistency() bool { return a.consistency.given }
