package admin

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/protocol/health"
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
	// AdoptFrom is the value for tablet.Config.AdoptFrom, if tablet servers need it.
	AdoptFrom string `json:"adopt_from,omitempty"`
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

// hasAccessList reports whether the cluster's permissions have changed since it was created. If so, a restore
// keeps them and ignores the snapshot's. It returns false if the query fails.
func hasAccessList(ctx context.Context, conn *command.Connection) bool {
	status, err := conn.Cluster.Status(ctx, &pb.StatusRequest{})
	if err != nil {
		return false
	}
	isNew := status.GetCluster().GetClusterId() == "" || status.GetCluster().GetAwaitsRestore()
	if isNew { // the query would wait for the restore, and so delay it until the timeout
		return false
	}

	list, err := command.Collect[pb.ListPrincipalsResponse](ctx, conn, pb.Access_ListPrincipals_FullMethodName,
		&pb.ListPrincipalsRequest{})
	if err != nil || len(list.GetPrincipals()) == 0 {
		return false
	}
	return list.GetPrincipals()[0].GetModRevision() > 0
}

// groupToAdoptFrom returns the Raft group of a snapshot that has tablet servers, unless the cluster is known to be that
// group.
func groupToAdoptFrom(ctx context.Context, conn *command.Connection, snapshot *state.State) string {
	if snapshot.Counts().Servers == 0 {
		return ""
	}

	source := snapshot.Cluster()
	status, err := conn.Cluster.Status(ctx, &pb.StatusRequest{})
	if err == nil && groupOf(status) == source.GroupID() {
		return ""
	}
	return source.GroupID()
}

func warnRestoredAccess(inv *command.Invocation, tokens []restoredToken) {
	inv.Notice("permissions and tokens were restored from the snapshot, " +
		"including any that were revoked after it was taken: review them with 'stave access list'")
	for _, t := range tokens {
		inv.Notice("restored token: to revoke it, run 'stave access revoke %s --token %s'", t.Principal, t.ID)
	}
}

// restoreOptions holds the flags of 'stave snapshot restore'.
type restoreOptions struct {
	client.RestoreOptions
	yes, dryRun bool
}

func snapshotRestore(inv *command.Invocation) *cobra.Command {
	var opts restoreOptions
	var grace *time.Duration
	var alternative string
	c := &cobra.Command{
		Use: "restore FILE", Short: "Replace the cluster state with a snapshot",
		Long: `Replace the state of the entire cluster with a snapshot. The restore starts a new
incarnation, so all watches, cached layouts and registered clients fail with RESTORED. The
file is verified locally before it is sent, and again by the leader before anything is
changed. FILE can also be - for standard input, or the URL of a backup, such as
s3://BUCKET/PREFIX/NAME.

All sessions and tablet server leases are revoked. No lock or lease is granted during a
grace period, in which the old ones expire. IDs, revisions and epochs skip ahead, so
that they do not repeat. See docs/guides/recover.md.

A cluster that was created with --await-restore replaces the snapshot's cluster, and takes
its ID. For any other use of another cluster's snapshot, such as staging, add --as-copy.

The current state of the cluster is lost. The command first downloads that state and shows what
the restore discards. It then prompts for confirmation, and requires --yes if standard input is not a terminal.`,
		Example: "  stave snapshot save before.stave && stave snapshot restore backup.stave --yes",
		RunE: func(c *cobra.Command, args []string) error {
			if grace != nil {
				if *grace < 0 || grace.Milliseconds() > int64(catalog.ClientTTL) {
					return command.Usagef("invalid --grace-period %s: must be between 0 and 1h", grace)
				}
				opts.GracePeriod = catalog.Some(*grace)
			}
			if args[0] == "-" && !opts.yes && !opts.dryRun {
				return command.Usagef("cannot prompt while the snapshot is read from standard input: confirm with --yes")
			}

			return withSnapshot(c.Context(), inv, args[0], func(path string) error {
				if alternative != "" {
					return restoreNewer(c.Context(), inv, args[0], path, alternative, opts)
				}
				return restoreFile(c.Context(), inv, args[0], path, opts)
			})
		},
	}

	c.Flags().BoolVar(&opts.AsCopy, "as-copy", false, "accept another cluster's snapshot, and keep this cluster's own ID")
	c.Flags().BoolVar(&opts.dryRun, "dry-run", false, "only show what the restore would discard")
	c.Flags().BoolVar(&opts.WithoutAccessControl, "without-access-control", false,
		"let nodes without TLS replace a cluster that has permissions")
	c.Flags().BoolVar(&opts.yes, "yes", false, "do not prompt for confirmation")
	c.Flags().StringVar(&alternative, "or-newer", "",
		"local snapshot file to restore instead if it is more recent than FILE")
	command.OptionalFlag(c.Flags(), c.Flags().DurationVar, &grace, "grace-period", 0,
		"time during which no locks or leases are granted (default: computed from their TTLs)")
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

// restoreNewer restores the more recent of two snapshots. As in an election, the term counts first, because a
// deposed leader's log can be longer and still lack acknowledged writes.
func restoreNewer(
	ctx context.Context, inv *command.Invocation, name, path, alternative string, opts restoreOptions,
) error {
	first, _, err := loadSnapshotFile(path)
	if err != nil {
		return err
	}
	second, _, err := loadSnapshotFile(alternative)
	if err != nil {
		return err
	}

	a := first.Cluster()
	b := second.Cluster()
	if a.GroupID() != b.GroupID() {
		return command.Usagef("%s is from Raft group %s, but --or-newer %s is from group %s: restore one of them",
			name, a.GroupID(), alternative, b.GroupID())
	}

	if cmp.Or(cmp.Compare(a.Term, b.Term), cmp.Compare(first.Revision(), second.Revision())) < 0 {
		name = alternative
		path = alternative
	}
	if !inv.WantsJSON() {
		inv.Notice("%s is the more recent snapshot", name)
	}
	return restoreFile(ctx, inv, name, path, opts)
}

// noteSettings names the settings of a snapshot that a restore does not apply, because they depend on the nodes.
func noteSettings(inv *command.Invocation, snapshot catalog.Cluster) {
	const lead = "this cluster keeps its own %s; to apply the snapshot's, run 'stave cluster %s'"
	if s := snapshot.MemberSettings; s.Voters > 0 {
		after := command.Millis(int64(cmp.Or(s.RemoveAfter, catalog.DefaultRemoveAfter)))
		inv.Notice(lead, "member settings", fmt.Sprintf("settings --voters %d --remove-after %s", s.Voters, after))
	}
	if quota := snapshot.Limits.Bytes; quota > 0 {
		inv.Notice(lead, "quota", fmt.Sprintf("limits --quota-bytes %d", quota))
	}
}

// restoreFile verifies and restores the snapshot file at path. The name argument identifies the
// snapshot in the confirmation prompt.
func restoreFile(ctx context.Context, inv *command.Invocation, name, path string, opts restoreOptions) error {
	snapshot, source, err := loadSnapshotFile(path)
	if err != nil {
		return err
	}

	var preview restorePreview
	err = inv.Stream(ctx, func(ctx context.Context, conn *command.Connection) (err error) {
		preview, err = previewRestore(ctx, inv, conn, snapshot, opts.AsCopy)
		return err
	})
	if err != nil {
		return err
	}
	if opts.dryRun {
		return preview.show(inv)
	}
	if !opts.yes || !inv.WantsJSON() {
		for _, line := range preview.lines() {
			inv.Notice("%s", line)
		}
		noteSettings(inv, snapshot.Cluster())
	}

	hasPrincipals := snapshot.HasPrincipals()
	tokens := unexpiredTokens(snapshot)
	question := fmt.Sprintf("Replace the state of the entire cluster with %s (incarnation %s, revision %d: "+
		"%d databases, %d tables, %d keys)?",
		name, source.Incarnation, source.Revision, source.Rows.Databases, source.Rows.Tables, source.Rows.Keys)
	if err := inv.Confirm(ctx, opts.yes, question); err != nil {
		return err
	}

	return inv.Stream(ctx, func(ctx context.Context, conn *command.Connection) error {
		queryCtx, cancel := inv.WithTimeout(ctx)
		defer cancel()

		restoresAccess := hasPrincipals && !hasAccessList(queryCtx, conn)
		lostGroup := ""
		if !opts.AsCopy {
			lostGroup = groupToAdoptFrom(queryCtx, conn, snapshot)
		}

		r, err := restoreSnapshot(ctx, conn, path, opts.RestoreOptions)
		if err != nil {
			return err
		}

		v := restoreResult{
			Incarnation: command.Incarnation(r.Incarnation), Revision: uint64(r.Revision),
			SourceIncarnation: command.Incarnation(source.Incarnation), SourceRevision: uint64(source.Revision),
			SessionGraceMs: r.SessionGrace.Milliseconds(), ServerGraceMs: r.ServerGrace.Milliseconds(),
			AdoptFrom: lostGroup,
		}
		if restoresAccess {
			v.Tokens = tokens
			if !inv.WantsJSON() {
				warnRestoredAccess(inv, tokens)
			}
		}
		if lostGroup != "" && !inv.WantsJSON() {
			inv.Notice("%s", health.AdoptStep(lostGroup))
		}
		if v.SessionGraceMs+v.ServerGraceMs > 0 && !inv.WantsJSON() {
			inv.Notice("grace period: new locks are delayed by %s, and tablet server leases by %s",
				r.SessionGrace, r.ServerGrace)
		}

		g := command.NewGrid("INCARNATION", "REVISION", "SOURCE INCARNATION", "SOURCE REVISION")
		g.Add(v.Incarnation, v.Revision, v.SourceIncarnation, v.SourceRevision)
		return inv.Show(v, g)
	})
}

func restoreSnapshot(
	ctx context.Context, conn *command.Connection, path string, opts client.RestoreOptions,
) (client.RestoreResult, error) {
	f, err := os.Open(path)
	if err != nil {
		return client.RestoreResult{}, command.Localf("open snapshot: %w", err)
	}
	defer f.Close() //nolint:errcheck // the file is read-only
	return conn.Admin().Restore(ctx, f, opts)
}
