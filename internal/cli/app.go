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
)

const (
	defaultEndpoint = "127.0.0.1:7401"
	defaultTimeout  = 10 * time.Second
	// connectTimeout limits the first connection to any node. It exceeds the two seconds that a
	// new one-node cluster takes to start.
	connectTimeout = 3 * time.Second
)

// app is one run of the program: its input and output, and the flags that all verbs share.
type app struct {
	in        io.Reader
	out, errs io.Writer
	env       func(string) (string, bool)
	// atTerminal says that in is a terminal; if false, in is checked.
	atTerminal bool
	// dial replaces the function that connects to nodes; nil: TCP.
	dial func(ctx context.Context, addr string) (net.Conn, error)
	// start replaces stave.Start if it is not nil.
	start func(context.Context, stave.Config) (*stave.Server, error)

	output      outputFlag
	endpoints   []string
	certs       certFlags
	tokenFile   string
	timeout     time.Duration
	waits       bool // --timeout is given: also wait for a cluster that is starting
	consistency consistencyFlag
	maxAge      time.Duration

	// began is set once the command line was parsed. An earlier error is a usage error.
	began bool

	// errorLog, if set, logs the final error of a node whose log is JSON.
	errorLog *slog.Logger

	// ballast stays allocated while the program runs, see ballastBytes.
	ballast []byte
}

// run executes one command line and returns the exit code.
func (a *app) run(ctx context.Context, args []string) int {
	root := a.root()
	root.SetArgs(append([]string{}, args...)) // nil would mean the arguments of the process
	root.SetIn(a.in)
	texts := &textWriter{w: a.out}
	root.SetOut(texts)
	root.SetErr(a.errs)
	err := root.ExecuteContext(ctx)
	var usage *usageError
	switch {
	case texts.err != nil:
		err = local("write output: %w", texts.err)
	case err == nil:
		return exitDone
	case !a.began && !errors.As(err, &usage):
		err = &usageError{message: firstLine(err.Error())}
	}
	if asksJSON(args) {
		a.output = outputJSON
	}
	return a.report(err)
}

// textWriter writes helps and completions. cobra ignores some write errors, so err keeps the first one.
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

// asksJSON finds -o json in a command line that may be invalid elsewhere.
func asksJSON(args []string) bool {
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

func (a *app) root() *cobra.Command {
	root := &cobra.Command{
		Use:   "stave",
		Short: "Replicated metadata of tables, partitions and buckets",
		Long: `Stave keeps the metadata of tables that are split into partitions and buckets,
on three or more nodes. A partition's bucket count is fixed at its creation, and a
change of the table's default is one atomic command.`,
		Example: `  stave dev
  export STAVE_ENDPOINTS=127.0.0.1:7401
  stave database create shop
  stave table create shop.orders --column 'id INT' --column 'dt STRING' --partition-key dt --bucket-key id --buckets 4
  stave partition create shop.orders dt=2026-11-30`,
		Version:       readVersion().Version,
		SilenceErrors: true,
		SilenceUsage:  true,
		PersistentPreRunE: func(c *cobra.Command, _ []string) error {
			a.began, a.waits = true, c.Flags().Changed("timeout")
			if err := checkGlobalFlags(c); err != nil {
				return err
			}
			if !c.Flags().Changed("max-age") {
				return nil
			}
			return a.consistency.limitAge(a.maxAge)
		},
	}
	root.CompletionOptions.DisableDefaultCmd = true
	root.SetFlagErrorFunc(func(c *cobra.Command, err error) error {
		if usage := (*usageError)(nil); errors.As(err, &usage) {
			return usage
		}
		return usagef("%s; see '%s --help'", flagError(err), c.CommandPath())
	})
	a.output = outputTable
	f := root.PersistentFlags()
	f.VarP(&a.output, "output", "o", "output format: table or json")
	f.StringSliceVar(&a.endpoints, "endpoints", nil, "API addresses of nodes, HOST:PORT,... (STAVE_ENDPOINTS; default "+defaultEndpoint+")")
	a.certs.define(f)
	f.StringVar(&a.tokenFile, "token-file", "", "file with a token to call with instead of a certificate; ca.crt is still needed (STAVE_TOKEN: the token itself)")
	f.DurationVar(&a.timeout, "timeout", defaultTimeout, "how long a call may take, retries included; 0: no bound; unless given, 2s if no node can be reached")
	f.Var(&a.consistency, "consistency", "freshness of reads: linearizable, stale or at-least:REV[@INCARNATION]")
	f.DurationVar(&a.maxAge, "max-age", 0, "read stale, but from no node that last heard of the leader longer ago")
	root.AddCommand(
		a.devCommand(), a.serverCommand(), a.certCommand(), a.accessCommand(),
		a.databaseCommand(), a.tableCommand(), a.partitionCommand(), a.lakeCommand(), a.layoutCommand(), a.routeCommand(), a.kvCommand(), a.lockCommand(), a.tabletCommand(),
		a.rebalanceCommand(),
		a.clusterCommand(), a.snapshotCommand(), a.recoverCommand(), a.debugCommand(), a.exportCommand(), a.importCommand(), a.watchCommand(), a.benchCommand(),
		a.versionCommand(), a.completionCommand(),
	)
	a.finish(root)
	root.InitDefaultHelpCmd()
	help, _, _ := root.Find([]string{"help"}) //nolint:errcheck // the command exists
	help.Args = func(_ *cobra.Command, args []string) error {
		if c, rest, _ := root.Find(args); len(rest) > 0 && c.HasSubCommands() { //nolint:errcheck // wantVerb returns the error
			return wantVerb(c, rest)
		}
		return nil
	}
	return root
}

// terminal reports whether w is a terminal.
func terminal(w io.Writer) bool {
	f, ok := w.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// json reports whether output is JSON.
func (a *app) json() bool { return a.output == outputJSON }

// read returns the consistency of a request; nil is linearizable.
func (a *app) read() *pb.Consistency { return a.consistency.proto() }
