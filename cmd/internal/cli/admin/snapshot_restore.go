package admin

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/stavedb/stave/admin"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/internal/base/shellquote"
	"github.com/stavedb/stave/snapshots"
)

// restoreResult is the JSON output of 'stave snapshot restore'.
type restoreResult struct {
	Incarnation       command.Incarnation `json:"incarnation"`
	Revision          uint64              `json:"revision,string"`
	SourceIncarnation command.Incarnation `json:"source_incarnation"`
	SourceRevision    uint64              `json:"source_revision,string"`
	SessionGraceMs    int64               `json:"session_grace_ms,string"`
	ServerGraceMs     int64               `json:"server_grace_ms,string"`
	// Saved is the file with the state that was replaced.
	Saved string `json:"saved,omitempty"`
	// Tokens lists the unexpired tokens that were restored from the snapshot.
	Tokens []restoredToken `json:"restored_tokens,omitempty"`
}

type restoredToken struct {
	Principal string `json:"principal"`
	ID        string `json:"token_id"`
}

func unexpiredTokens(st *state.State) (out []restoredToken) {
	for p := range st.Principals() {
		for _, t := range p.Tokens {
			if time.Now().UnixMilli() < int64(t.ExpireTime) {
				out = append(out, restoredToken{Principal: p.Name, ID: t.ID()})
			}
		}
	}
	return out
}

// looksNew reports whether a node has no state yet, or a state that awaits a restore.
func looksNew(status *pb.StatusResponse) bool {
	return status.GetCluster().GetClusterId() == "" || status.GetCluster().GetAwaitsRestore()
}

// hasAccessList reports whether the cluster's permissions have changed since it was created. If so, a restore
// keeps them and ignores the snapshot's. It returns false if the query fails.
func hasAccessList(ctx context.Context, conn *command.Connection) bool {
	status, err := conn.Cluster.Status(ctx, &pb.StatusRequest{})
	if err != nil {
		return false
	}
	if looksNew(status) { // the query would wait for the restore, and so delay it until the timeout
		return false
	}

	list, err := command.Collect[pb.ListPrincipalsResponse](ctx, conn, pb.Access_ListPrincipals_FullMethodName,
		&pb.ListPrincipalsRequest{})
	if err != nil || len(list.GetPrincipals()) == 0 {
		return false
	}
	return list.GetPrincipals()[0].GetModRevision() > 0
}

func warnRestoredAccess(inv *command.Invocation, tokens []restoredToken) {
	inv.Notice("the snapshot brings back its permissions and tokens, " +
		"including any that were revoked after it was taken: review them with 'stave access list'")
	for _, t := range tokens {
		inv.Notice("restored token: to revoke it, run %s",
			shellquote.Stave("access revoke", t.Principal).Flag("token", t.ID).Inline())
	}
}

// restoreFlags holds the flags of the commands that restore a state.
type restoreFlags struct {
	grace                *time.Duration
	withoutAccessControl bool
	yes, dryRun          bool
	saveTo               string
	withoutSave          bool
}

func (r *restoreFlags) define(c *cobra.Command, dryRunUsage string) {
	f := c.Flags()
	f.BoolVar(&r.dryRun, "dry-run", false, dryRunUsage)
	f.BoolVar(&r.yes, "yes", false, "do not prompt for confirmation")
	f.BoolVar(&r.withoutAccessControl, "without-access-control", false,
		"let nodes without TLS restore the state of another cluster that has permissions")
	f.StringVar(&r.saveTo, "save-to", ".", "directory in which the state is saved before a restore replaces it")
	f.BoolVar(&r.withoutSave, "without-save", false, "restore without saving the state that is replaced")
	command.OptionalFlag(f, f.DurationVar, &r.grace, "grace-period", 0,
		"time during which no locks or leases are granted (default: computed from their TTLs)")
}

// parse checks the flags of a command that reads the named snapshots.
func (r *restoreFlags) parse(names []string) (admin.RestoreOptions, error) {
	opts := admin.RestoreOptions{
		WithoutAccessControl: r.withoutAccessControl, SaveTo: r.saveTo, WithoutSave: r.withoutSave,
	}
	prompts := !r.yes && !r.dryRun
	if prompts && slices.Contains(names, "-") {
		return opts, command.Usagef("cannot prompt while the snapshot is read from standard input: confirm with --yes")
	}
	if r.grace == nil {
		return opts, nil
	}

	if *r.grace < 0 || r.grace.Milliseconds() > int64(catalog.ClientTTL) {
		return opts, command.Usagef("invalid --grace-period %s: must be between 0 and 1h", r.grace)
	}
	opts.GracePeriod = catalog.Some(*r.grace)
	return opts, nil
}

func snapshotRestore(inv *command.Invocation) *cobra.Command {
	var flags restoreFlags
	var asCopy bool
	c := &cobra.Command{
		Use: "restore FILE", Short: "Roll the cluster back to a snapshot, or make it a copy of another cluster",
		Long: `Replace the state of the entire cluster with a snapshot. FILE can also be the data directory
of a stopped node, - for standard input, or the URL of a backup, such as s3://BUCKET/PREFIX/NAME.
To bring back a cluster that has lost its quorum, use 'stave recover' instead.

To rehearse a restore, or to fill a staging cluster, start a separate cluster, for example with
'stave dev', point --endpoints to it, and add --as-copy. The copy keeps its own cluster ID, so
the original's clients and tablet servers reject it. It needs TLS if the original has permissions.

The command first verifies the snapshot, and shows what the restore discards. It then prompts for
confirmation, and requires --yes if standard input is not a terminal. Finally, it saves the state
that it replaces to a new file in the working directory, unless that state is empty.

The restore starts a new incarnation, so all watches, cached layouts and registered clients fail
with RESTORED. All sessions and tablet server leases are revoked, and none is granted during a
lease hold-off, in which the old ones expire. IDs, revisions and epochs skip ahead, so that they
do not repeat. See docs/reference/restore.md.`,
		Example: `  stave snapshot restore backup.stave --yes
  stave snapshot restore backup.stave --as-copy --endpoints staging:7401`,
		RunE: func(c *cobra.Command, args []string) error {
			opts, err := flags.parse(args)
			if err != nil {
				return err
			}
			opts.AsCopy = asCopy

			return withSnapshot(c.Context(), inv, args[0], func(path string) error {
				return restoreFile(c.Context(), inv, args[0], path, flags, opts)
			})
		},
	}

	flags.define(c, "only show what the restore would discard")
	c.Flags().BoolVar(&asCopy, "as-copy", false, "accept another cluster's snapshot, and keep this cluster's own ID")
	return c
}

func loadSnapshotFile(path string) (st *state.State, header snapshots.Header, err error) {
	header, err = checkSnapshot(path, func(r io.Reader) (snapshots.Header, error) {
		s, err := snapshots.Read(r, state.CurrentLevel)
		if err != nil {
			return snapshots.Header{}, err
		}
		st = s.State
		return s.Header, nil
	})
	return st, header, err
}

// noteSettings names the settings of a snapshot that a restore does not apply, because they depend on the nodes.
func noteSettings(inv *command.Invocation, snapshot catalog.Cluster) {
	const lead = "this cluster keeps its own %s; to apply the snapshot's, run %s"
	if s := snapshot.MemberSettings; s.Voters > 0 {
		after := command.Millis(int64(cmp.Or(s.RemoveAfter, catalog.DefaultRemoveAfter)))
		apply := shellquote.Stave("cluster settings").Flag("voters", s.Voters).Flag("remove-after", after)
		inv.Notice(lead, "member settings", apply.Inline())
	}
	if quota := snapshot.Limits.Bytes; quota > 0 {
		inv.Notice(lead, "quota", shellquote.Stave("cluster limits").Flag("quota-bytes", quota).Inline())
	}
}

// restoreFile verifies and restores the snapshot file at path. The name argument identifies the
// snapshot in the confirmation prompt.
func restoreFile(
	ctx context.Context, inv *command.Invocation, name, path string, flags restoreFlags, opts admin.RestoreOptions,
) error {
	snapshot, source, err := loadSnapshotFile(path)
	if err != nil {
		return err
	}

	var preview restorePreview
	var restoresAccess bool
	err = inv.Stream(ctx, func(ctx context.Context, conn *command.Connection) (err error) {
		preview, err = previewRestore(ctx, inv, conn, snapshot, opts.AsCopy)
		if err != nil {
			return err
		}

		queryCtx, cancel := inv.WithTimeout(ctx)
		defer cancel()
		restoresAccess = snapshot.HasPrincipals() && !hasAccessList(queryCtx, conn)
		return nil
	})
	if err != nil {
		return err
	}
	if flags.dryRun {
		return preview.show(inv)
	}
	var tokens []restoredToken
	if restoresAccess {
		tokens = unexpiredTokens(snapshot)
	}
	if !flags.yes || !inv.WantsJSON() {
		for _, line := range preview.lines() {
			inv.Notice("%s", line)
		}
		noteSettings(inv, snapshot.Cluster())
		if restoresAccess {
			warnRestoredAccess(inv, tokens)
		}
	}

	question := fmt.Sprintf("Replace the state of the entire cluster with %s (incarnation %s, revision %d: %s, %s, %s)?",
		name, source.Incarnation, source.Revision, plural.Count(source.Rows.Databases, "database"),
		plural.Count(source.Rows.Tables, "table"), plural.Count(source.Rows.Keys, "key"))
	if err := inv.Confirm(ctx, flags.yes, question); err != nil {
		return err
	}

	return inv.Stream(ctx, func(ctx context.Context, conn *command.Connection) error {
		r, err := restoreSnapshot(ctx, inv.Admin(conn), path, opts)
		if err != nil {
			return err
		}

		v := restoreResult{
			Incarnation: command.Incarnation(r.Incarnation), Revision: uint64(r.Revision),
			SourceIncarnation: command.Incarnation(source.Incarnation), SourceRevision: uint64(source.Revision),
			SessionGraceMs: r.SessionGrace.Milliseconds(), ServerGraceMs: r.ServerGrace.Milliseconds(),
			Saved: r.Saved, Tokens: tokens,
		}
		if v.SessionGraceMs+v.ServerGraceMs > 0 && !inv.WantsJSON() {
			inv.Notice("lease hold-off: new locks are delayed by %s, and tablet server leases by %s",
				r.SessionGrace, r.ServerGrace)
		}

		g := command.NewGrid("INCARNATION", "REVISION", "SOURCE INCARNATION", "SOURCE REVISION")
		g.Add(v.Incarnation, v.Revision, v.SourceIncarnation, v.SourceRevision)
		return inv.Show(v, g)
	})
}

func restoreSnapshot(
	ctx context.Context, a *admin.Admin, path string, opts admin.RestoreOptions,
) (admin.RestoreResult, error) {
	f, err := os.Open(path)
	if err != nil {
		return admin.RestoreResult{}, command.Localf("open snapshot: %w", err)
	}
	defer f.Close() //nolint:errcheck // the file is read-only
	return a.Restore(ctx, f, opts)
}
