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
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/zookeeper/zkdata"
	"github.com/stavedb/stave/internal/zookeeper/zkmigrate"
	"github.com/stavedb/stave/snapshots"
)

func defineImportOptions(inv *command.Invocation, c *cobra.Command, o *zkmigrate.ImportOptions) {
	var mu sync.Mutex
	o.Log = func(format string, args ...any) {
		mu.Lock()
		defer mu.Unlock()
		inv.Warn(format, args...)
	}
	c.Flags().BoolVar(&o.AllowUnusableACLs, "allow-unusable-acls", false,
		"import ACL entries that no client of Stave can satisfy, and list them")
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
		g.Add("import in progress", !r.Serving)
		g.Add("imported zxid", r.Zxid)
		g.Add("imported digest", r.Digest)
		g.Add("znodes", r.Znodes)
		g.Add("sessions", r.Sessions)
		return inv.Show(r, g)
	})
}

func zookeeperMigrate(inv *command.Invocation) *cobra.Command {
	var o zkmigrate.MigrateOptions
	var files copyCredentialFiles
	var cutOver, abort, yes bool
	c := &cobra.Command{
		Use: "migrate", Short: "Replace a running ZooKeeper ensemble, keeping its sessions",
		Long: `Replace a running ZooKeeper ensemble. The command joins it as an observer, reports what would
not work, and keeps Stave equal to it until it is interrupted. ZooKeeper's data and
configuration do not change. Stave must have no znodes or ZooKeeper sessions at first, and
closes the connections of ZooKeeper clients until the cut-over.

With --cut-over, the command then stops ZooKeeper at a known zxid, verifies that Stave has
everything up to it, and lets Stave serve. Clients reconnect and keep their sessions. If
ZooKeeper has reconfigEnabled and the credentials are its superuser's, this is automatic.
Otherwise the command tells you when to block and when to stop ZooKeeper.

If the command fails or is killed, run it again. --abort undoes an unfinished migration.

The command requires the operator role, and must be able to reach ZooKeeper's quorum and
election ports. See docs/guides/zookeeper-migration.md.`,
		Example: `  stave zookeeper migrate --from zk1:2181,zk2:2181,zk3:2181
  stave zookeeper migrate --from zk1:2181,zk2:2181,zk3:2181 --zookeeper-digest-file super.txt --cut-over`,
		RunE: func(c *cobra.Command, _ []string) (err error) {
			inv.DetachOutput(true) // a progress message must not interrupt a cut-over while ZooKeeper is fenced
			switch {
			case len(o.From) == 0:
				return command.Usagef("--from is required: list the addresses that ZooKeeper's clients use")
			case cutOver && abort, o.Once && cutOver, o.Once && abort:
				return command.Usagef("--once, --cut-over and --abort cannot be combined")
			case cutOver && !yes && !inv.IsInteractive():
				return inv.Confirm(c.Context(), false, "The cut-over takes ZooKeeper out of service.")
			}

			o.From[0] = strings.TrimPrefix(o.From[0], "zk://") // as in 'stave zookeeper copy'
			for _, addr := range o.From {
				if addr == "" || strings.ContainsAny(addr, "/@ ") {
					return command.Usagef(
						"--from has an invalid address: want HOST:PORT without a path, because the whole ensemble moves")
				}
			}

			o.Credentials, err = files.read()
			if err != nil {
				return err
			}

			o.ConnectTimeout = cmp.Or(max(inv.Timeout, 0), time.Minute)
			if cutOver {
				o.CutOver = func(description string) error { return inv.Confirm(c.Context(), yes, description) }
			}

			err = withImport(c.Context(), inv, func(ctx context.Context, s *zkmigrate.Stave) (*zkmigrate.Summary, error) {
				if abort {
					return zkmigrate.Abort(ctx, s, o)
				}
				return zkmigrate.Migrate(ctx, s, o)
			})
			mirroring := !cutOver && !abort && !o.Once
			if mirroring && c.Context().Err() != nil {
				return nil //nolint:nilerr // this is the usual way to end mirroring
			}
			return err
		},
	}

	f := c.Flags()
	f.StringSliceVar(&o.From, "from", nil, "the HOST:PORT addresses that ZooKeeper's clients use, separated by commas")
	f.BoolVar(&o.Once, "once", false, "exit when Stave has caught up")
	f.BoolVar(&cutOver, "cut-over", false, "stop ZooKeeper and let Stave serve its clients")
	f.BoolVar(&o.Manual, "manual", false, "do not reconfigure ZooKeeper, even if it allows that")
	f.BoolVar(&abort, "abort", false, "return ZooKeeper to service if it is fenced, and delete what was imported")
	f.BoolVar(&yes, "yes", false, "do not prompt for confirmation")
	files.define(f)
	defineImportOptions(inv, c, &o.ImportOptions)
	return c
}

func zookeeperImport(inv *command.Invocation) *cobra.Command {
	var o zkmigrate.ImportOptions
	c := &cobra.Command{
		Use: "import DATADIR...", Short: "Import the data directories of a stopped ZooKeeper ensemble",
		Long: `Import the znodes and sessions of a stopped ZooKeeper ensemble, and serve them. Each argument
is one server: its dataDir, or DATADIR,DATALOGDIR if the logs are separate. Pass a majority
of the servers; the command chooses among them as an election would. A single snapshot file
is imported without the later writes.

The import preserves Stats, ACLs, sequence counters, modes, sessions and ephemeral znodes,
and verifies ZooKeeper's digest. Damaged files import nothing. Stave must have no znodes or
ZooKeeper sessions, other than those of an unfinished import or migration, which are
replaced. If the command is interrupted, run it again. It requires the operator role.`,
		Example: "  stave zookeeper import zk1/data zk2/data zk3/data",
		RunE: func(c *cobra.Command, args []string) error {
			l, err := zkdata.Load(args)
			if err != nil {
				return command.Localf("%w", err)
			}

			o.Log("read %s and %d later transactions, up to zxid %#x", l.Snapshot, l.Transactions, l.Tree.Zxid)
			for _, w := range l.Warnings {
				o.Log("warning: %s", w)
			}

			if !l.DigestVerified {
				o.Log("warning: the files have no digest to verify")
			}

			return withImport(c.Context(), inv, func(ctx context.Context, s *zkmigrate.Stave) (*zkmigrate.Summary, error) {
				return zkmigrate.Import(ctx, l.Tree, s, o)
			})
		},
	}

	c.Flags().BoolVar(&o.AllowOlder, "allow-older", false, "replace an unfinished migration that has later writes")
	defineImportOptions(inv, c, &o)
	return c
}

func zookeeperExport(inv *command.Invocation) *cobra.Command {
	var withSessions bool
	c := &cobra.Command{
		Use: "export DATADIR", Short: "Write the znodes as a data directory for ZooKeeper",
		Long: `Write all znodes to a snapshot in DATADIR/version-2, from which ZooKeeper starts with the same
data, ACLs, modes, versions, sequence counters and zxids. Give every ZooKeeper server a copy
of that directory in place of its own version-2, and an empty dataLogDir.

Stop the clients first, because their later writes would be missing. With --with-sessions,
open sessions are exported, and keep their ephemeral znodes for one more timeout. Clients
cannot resume them in ZooKeeper. The command requires the operator role.`,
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

			return inv.Stream(c.Context(), func(ctx context.Context, conn *command.Connection) error {
				var saved bytes.Buffer
				if _, err := conn.Admin().Backup(ctx, &saved, inv.ReadOptions()...); err != nil {
					return err
				}
				snapshot, err := snapshots.Read(&saved, state.CurrentLevel)
				if err != nil {
					return err
				}
				return exportZnodes(inv, snapshot.State, dir, withSessions)
			})
		},
	}

	c.Flags().BoolVar(&withSessions, "with-sessions", false, "export even though ZooKeeper sessions are open")
	return c
}

func exportZnodes(inv *command.Invocation, st *state.State, dir string, withSessions bool) error {
	switch sessions := st.Counts().ZooKeeperSessions; {
	case st.Cluster().Import.Active():
		return command.Localf("an import is in progress, so the znodes may be incomplete")
	case sessions > 0 && !withSessions:
		return command.Localf("%d ZooKeeper sessions are open, and their later writes would be missing: stop the clients "+
			"and wait until their sessions have expired, or pass --with-sessions", sessions)
	}

	t := zkmigrate.Exported(st)
	out := struct {
		File   string `json:"file"`
		Znodes int    `json:"znodes"`
	}{File: filepath.Join(dir, fmt.Sprintf("snapshot.%x", t.Zxid)), Znodes: t.Len()}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return command.Localf("%w", err)
	}

	if err := command.WriteFile(out.File, func(w io.Writer) error { return zkdata.WriteSnapshot(w, t) }); err != nil {
		return err
	}

	g := command.NewGrid()
	g.Add("file", out.File)
	g.Add("znodes", out.Znodes)
	return inv.Show(out, g)
}
