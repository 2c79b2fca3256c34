package znodes

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/zookeeper/cutover"
	"github.com/stavedb/stave/internal/zookeeper/zkdata"
	"github.com/stavedb/stave/internal/zookeeper/zkmigrate"
	"github.com/stavedb/stave/snapshots"
)

func newLog(inv *command.Invocation) func(format string, args ...any) {
	var mu sync.Mutex
	return func(format string, args ...any) {
		mu.Lock()
		defer mu.Unlock()
		inv.Warn(format, args...)
	}
}

func defineCheckOptions(f *pflag.FlagSet, o *zkmigrate.CheckOptions) {
	f.BoolVar(&o.AllowUnusableACLs, "allow-unusable-acls", false,
		"accept ACL entries that a client of Stave may be unable to satisfy, and list them")
	f.BoolVar(&o.AllowUnreachable, "allow-unreachable", false,
		"accept nodes to which a client of ZooKeeper may be unable to connect, and list them")
	f.BoolVar(&o.AllowAdvertised, "allow-advertised", false,
		"accept --advertise-zookeeper on the nodes; no Curator client before 5.6 may have a chroot")
	f.BoolVar(&o.AllowAnonymous, "allow-anonymous", false,
		"accept nodes that serve anonymous clients although ZooKeeper requires authentication")
	f.BoolVar(&o.AssumeACLsEnforced, "assume-acls-enforced", false,
		"state that no ZooKeeper server has skipACL=yes, when the command has reported that it cannot check")
}

func withImport(
	ctx context.Context, inv *command.Invocation, f func(context.Context, *zkmigrate.Stave) (*zkmigrate.Summary, error),
) error {
	return inv.Stream(ctx, func(ctx context.Context, conn *command.Connection) error {
		r, err := f(ctx, &zkmigrate.Stave{Client: conn.Client})
		if err != nil {
			return err
		}
		g := command.NewGrid()
		g.Add("serving clients", r.Serving)
		g.Add("imported zxid", r.Zxid)
		g.Add("imported digest", r.Digest)
		g.Add("znodes", r.Znodes)
		g.Add("sessions", r.Sessions)
		if r.Resumed != nil {
			g.Add("resumed sessions", fmt.Sprintf("%d of %d", r.Resumed.Sessions, r.Resumed.Sessions+len(r.Resumed.Missing)))
		}
		return inv.Show(r, g)
	})
}

// migrateGoals holds the flags that select the goal of 'stave zookeeper migrate'.
type migrateGoals struct{ once, cutOver, decommission, abort, reopen bool }

func (g migrateGoals) parse() (cutover.Goal, error) {
	selected := slices.DeleteFunc(
		[]bool{g.once, g.cutOver, g.decommission, g.abort},
		func(isSet bool) bool { return !isSet },
	)
	switch {
	case len(selected) > 1:
		return 0, command.Usagef("--once, --cut-over, --decommission and --abort cannot be combined")
	case g.reopen && !g.abort:
		return 0, command.Usagef("--reopen requires --abort")
	case g.reopen:
		return cutover.GoalReopen, nil
	case g.abort:
		return cutover.GoalAbort, nil
	case g.decommission:
		return cutover.GoalDecommission, nil
	case g.cutOver:
		return cutover.GoalCutOver, nil
	}
	return cutover.GoalMirror, nil
}

func zookeeperMigrate(inv *command.Invocation) *cobra.Command {
	o := zkmigrate.MigrateOptions{Log: newLog(inv)}
	var files copyCredentialFiles
	var goals migrateGoals
	var yes bool
	c := &cobra.Command{
		Use: "migrate", Short: "Replace a running ZooKeeper ensemble, keeping its sessions",
		Long: `Replace a running ZooKeeper ensemble. The command joins it as an observer, connects to every
node as ZooKeeper's clients would, and reports what would not work. It then keeps Stave equal
to ZooKeeper, whose data and configuration do not change, until it is interrupted. Stave must
have no znodes or ZooKeeper sessions at first, and closes the connections of ZooKeeper clients
until the cut-over.

With --cut-over, the command then stops ZooKeeper at a known zxid, verifies that Stave has
everything up to it, lets Stave serve, and reports which sessions have resumed. If ZooKeeper
has reconfigEnabled and the credentials are its superuser's, this is automatic. Otherwise the
command tells you when to block and when to stop ZooKeeper. Afterward, stop ZooKeeper for good,
and check that with --decommission.

If the command is killed, run it again. If it fails, it names the next step. --abort returns
to ZooKeeper, until a client has written to Stave.

The command requires the operator role, and must be able to reach ZooKeeper's quorum and
election ports. See docs/guides/zookeeper-migration.md.`,
		Example: `  stave zookeeper migrate --from zk1:2181,zk2:2181,zk3:2181
  stave zookeeper migrate --from zk1:2181,zk2:2181,zk3:2181 --zookeeper-digest-file super.txt --cut-over
  stave zookeeper migrate --decommission`,
		RunE: func(c *cobra.Command, _ []string) (err error) {
			inv.DetachOutput(true) // a progress message must not interrupt a cut-over while ZooKeeper is fenced
			o.Goal, err = goals.parse()
			if err != nil {
				return err
			}

			copiesSource := o.Goal == cutover.GoalMirror || o.Goal == cutover.GoalCutOver
			switch {
			case len(o.From) == 0 && copiesSource:
				return command.Usagef("--from is required: list the addresses that ZooKeeper's clients use")
			case o.AssumeStopped && !goals.cutOver && !goals.decommission:
				return command.Usagef("--assume-stopped requires --cut-over or --decommission")
			case o.AssumeRestored && !goals.abort:
				return command.Usagef("--assume-restored requires --abort")
			case goals.cutOver && !yes && !inv.IsInteractive():
				return inv.Confirm(c.Context(), false, "The cut-over takes ZooKeeper out of service.")
			}

			if err := checkFrom(o.From, "the whole ensemble moves"); err != nil {
				return err
			}

			o.Credentials, err = files.read()
			if err != nil {
				return err
			}

			o.Once = goals.once
			o.ConnectTimeout = cmp.Or(max(inv.Timeout, 0), time.Minute)
			o.Confirm = func(description string) error { return inv.Confirm(c.Context(), yes, description) }
			err = withImport(c.Context(), inv, func(ctx context.Context, s *zkmigrate.Stave) (*zkmigrate.Summary, error) {
				return zkmigrate.Migrate(ctx, s, o)
			})
			if o.Goal == cutover.GoalMirror && !o.Once && c.Context().Err() != nil {
				return nil //nolint:nilerr // this is the usual way to end mirroring
			}
			return err
		},
	}

	f := c.Flags()
	defineFrom(f, &o.From)
	f.BoolVar(&goals.once, "once", false, "exit when Stave has caught up")
	f.BoolVar(&goals.cutOver, "cut-over", false, "stop ZooKeeper and let Stave serve its clients")
	f.BoolVar(&goals.decommission, "decommission", false, "check and record that every ZooKeeper server has stopped")
	f.BoolVar(&goals.abort, "abort", false, "return ZooKeeper to service, and delete what was imported")
	f.BoolVar(&goals.reopen, "reopen", false, "with --abort, let the empty cluster serve ZooKeeper clients")
	f.BoolVar(&o.Manual, "manual", false, "do not reconfigure ZooKeeper")
	f.BoolVar(&o.AssumeRestored, "assume-restored", false,
		"with --abort, state that ZooKeeper serves again without a fence, and delete the import without checking that")
	f.BoolVar(&o.AssumeStopped, "assume-stopped", false,
		"state that ZooKeeper has stopped and has no newer writes, when the command has reported that it cannot tell")
	f.DurationVar(&o.SessionWait, "session-wait", time.Minute,
		"how long a cut-over waits for the clients to resume their sessions; 0 exits as soon as Stave serves")
	f.BoolVar(&yes, "yes", false, "do not prompt for confirmation")
	files.define(f)
	defineCheckOptions(f, &o.CheckOptions)
	return c
}

func zookeeperImport(inv *command.Invocation) *cobra.Command {
	o := zkmigrate.ImportOptions{Log: newLog(inv)}
	var files copyCredentialFiles
	c := &cobra.Command{
		Use: "import DATADIR...", Short: "Import the data directories of a stopped ZooKeeper ensemble",
		Long: `Import the znodes and sessions of a stopped ZooKeeper ensemble, and serve them. Each argument
is one server: its dataDir, or DATADIR,DATALOGDIR if the logs are separate. Pass a majority
of the servers; the command chooses among them as an election would. A single snapshot file
is imported without the later writes.

The import preserves Stats, ACLs, sequence counters, modes, sessions and ephemeral znodes,
and verifies ZooKeeper's digest. Damaged files import nothing. Stave must have no znodes or
ZooKeeper sessions, other than those of an unfinished import or migration, which are
replaced. If the command is interrupted, run it again. It requires the operator role.

The command first connects to every node as a client would. If the clients use TLS or log in,
pass their credentials with the flags that start with --zookeeper.`,
		Example: "  stave zookeeper import zk1/data zk2/data zk3/data",
		RunE: func(c *cobra.Command, args []string) (err error) {
			o.Credentials, err = files.read()
			if err != nil {
				return err
			}

			l, err := zkdata.Load(args)
			if err != nil {
				return command.Localf("%w", err)
			}

			o.Log("read %s and %s, up to zxid %#x", l.Snapshot, plural.Count(l.Transactions, "later transaction"), l.Tree.Zxid)
			for _, w := range l.Warnings {
				o.Log("warning: %s", w)
			}

			if !l.DigestVerified {
				o.Log("warning: the files have no digest to verify")
			}

			return withImport(c.Context(), inv, func(ctx context.Context, s *zkmigrate.Stave) (*zkmigrate.Summary, error) {
				return zkmigrate.Import(ctx, l, s, o)
			})
		},
	}

	c.Flags().BoolVar(&o.AllowIncomplete, "allow-incomplete", false,
		"accept files that may lack writes: of a minority, of a running ensemble, or older than an unfinished migration")
	c.Flags().BoolVar(&o.AssumeStopped, "assume-stopped", false,
		"state that ZooKeeper has stopped, when the command has reported that its hosts do not respond")
	files.define(c.Flags())
	defineCheckOptions(c.Flags(), &o.CheckOptions)
	return c
}

func zookeeperExport(inv *command.Invocation) *cobra.Command {
	var o exportOptions
	c := &cobra.Command{
		Use: "export DATADIR", Short: "Write the znodes as a data directory for ZooKeeper",
		Long: `Write all znodes to a snapshot in DATADIR/version-2, from which ZooKeeper starts with the same
data, ACLs, modes, versions, sequence counters and zxids. Give every ZooKeeper server a copy
of that directory in place of its own version-2, and an empty dataLogDir.

Stop the clients first, because their later writes would be missing. With --with-sessions,
open sessions are exported, and keep their ephemeral znodes for one more timeout. Clients
cannot resume them in ZooKeeper.

ZooKeeper does not start with a znode that exceeds its jute.maxbuffer, so the command fails
unless --jute-maxbuffer is large enough. It prints the JVM options that the data needs, and
requires the operator role.`,
		Example: "  stave zookeeper export rollback",
		RunE: func(c *cobra.Command, args []string) error {
			dir := filepath.Join(args[0], "version-2")
			entries, err := os.ReadDir(dir)
			if len(entries) > 0 {
				return command.Localf("%s is not empty, and ZooKeeper would combine the export with its files: use a new directory",
					dir)
			}
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return command.Localf("%w", err)
			}

			opts, err := inv.BackupOptions()
			if err != nil {
				return err
			}

			return inv.Stream(c.Context(), func(ctx context.Context, conn *command.Connection) error {
				var saved bytes.Buffer
				if _, err := inv.Admin(conn).Backup(ctx, &saved, opts); err != nil {
					return err
				}
				snapshot, err := snapshots.Read(&saved, state.CurrentLevel)
				if err != nil {
					return err
				}
				return exportZnodes(inv, snapshot.State, dir, o)
			})
		},
	}

	c.Flags().BoolVar(&o.withSessions, "with-sessions", false, "export even though ZooKeeper sessions are open")
	o.maxBuffer = zkmigrate.DefaultMaxBuffer
	command.SizeFlag(c.Flags(), &o.maxBuffer, "jute-maxbuffer", "the jute.maxbuffer of the ZooKeeper servers and clients")
	return c
}

type exportOptions struct {
	withSessions bool
	maxBuffer    int
}

func exportZnodes(inv *command.Invocation, st *state.State, dir string, o exportOptions) error {
	switch sessions := st.Counts().ZooKeeperSessions; {
	case st.Cluster().Import.Active():
		return command.Localf("an import is in progress, so the znodes may be incomplete")
	case sessions > 0 && !o.withSessions:
		return command.Localf("found %s, whose later writes would be missing: stop the clients "+
			"and wait until their sessions have expired, or pass --with-sessions",
			plural.Count(sessions, "open ZooKeeper session"))
	}

	t := zkmigrate.Exported(st)
	needs := zkmigrate.RequirementsOf(t)
	if needs.MaxBuffer > o.maxBuffer {
		return command.Localf("znode %s needs a jute.maxbuffer of %d bytes, but --jute-maxbuffer is %d: set "+
			"-Djute.maxbuffer=%[2]d on all ZooKeeper servers and clients, and pass --jute-maxbuffer %[2]d",
			needs.LargestPath, needs.MaxBuffer, o.maxBuffer)
	}

	out := struct {
		File       string   `json:"file"`
		Znodes     int      `json:"znodes"`
		JVMOptions []string `json:"jvm_options"`
	}{File: filepath.Join(dir, fmt.Sprintf("snapshot.%x", t.Zxid)), Znodes: t.Len(), JVMOptions: needs.JVMOptions()}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return command.Localf("%w", err)
	}

	if err := command.WriteFile(out.File, func(w io.Writer) error { return zkdata.WriteSnapshot(w, t) }); err != nil {
		return err
	}

	inv.Warn("note: Stave still accepts ZooKeeper clients; before you start ZooKeeper in its place, stop Stave's nodes " +
		"or restart them without their ZooKeeper ports")
	g := command.NewGrid()
	g.Add("file", out.File)
	g.Add("znodes", out.Znodes)
	if len(out.JVMOptions) > 0 {
		g.Add("required JVM options", strings.Join(out.JVMOptions, " "))
	}
	return inv.Show(out, g)
}
