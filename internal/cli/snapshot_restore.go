package cli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/snapshots"
)

// restored is the JSON of a restore.
type restored struct {
	Incarnation       incarnation `json:"incarnation"`
	Revision          uint64      `json:"revision,string"`
	SourceIncarnation incarnation `json:"source_incarnation"`
	SourceRevision    uint64      `json:"source_revision,string"`
	SessionGraceMs    int64       `json:"session_grace_ms,string"`
	ServerGraceMs     int64       `json:"server_grace_ms,string"`
	// Tokens are the unexpired tokens that the cluster took from the snapshot.
	Tokens []restoredToken `json:"restored_tokens,omitempty"`
}

type restoredToken struct {
	Principal string `json:"principal"`
	ID        string `json:"token_id"`
}

func unexpiredTokens(st *catalog.State) (out []restoredToken) {
	for p := range st.Principals() {
		for _, t := range p.Tokens {
			if time.Now().UnixMilli() < int64(t.ExpireTime) {
				out = append(out, restoredToken{p.Name, t.ID()})
			}
		}
	}
	return out
}

// hasAccessList reports whether the cluster is known to have principals, which a restore keeps.
func (s *connection) hasAccessList(ctx context.Context) bool {
	list, err := collect[pb.ListPrincipalsResponse](ctx, s, pb.Access_ListPrincipals_FullMethodName, &pb.ListPrincipalsRequest{})
	return err == nil && len(list.GetPrincipals()) > 0
}

func (a *app) warnRestoredAccess(tokens []restoredToken) {
	a.notice("permissions and tokens were restored from the snapshot, including any that were revoked after it was taken: review them with 'stave access list'")
	for _, t := range tokens {
		a.notice("restored token: to revoke it, run 'stave access revoke %s --token %s'", t.Principal, t.ID)
	}
}

func (a *app) snapshotRestore() *cobra.Command {
	var yes bool
	var grace *time.Duration
	c := &cobra.Command{
		Use: "restore FILE", Short: "Replace the state of the whole cluster by a snapshot",
		Long: `Replace the state of the whole cluster by a snapshot. A new incarnation begins: every
watch, cached layout and registered client ends with RESTORED. The file is checked
here before anything is sent, and by the leader before anything is changed. FILE may be
the URL of a backup in an object store, as s3://BUCKET/PREFIX/NAME.

All sessions and tablet server leases are revoked. No lock or lease is granted during a
grace period, in which the old ones expire. IDs, revisions and epochs skip ahead, so
that they do not repeat. See docs/guides/restore.md.

What the cluster holds now is gone afterwards: it asks before it begins, and where
there is no terminal to ask at it needs --yes.`,
		Example: "  stave snapshot save before.stave && stave snapshot restore backup.stave --yes",
		RunE: func(c *cobra.Command, args []string) error {
			var graceMs *uint32
			if grace != nil {
				if *grace < 0 || grace.Milliseconds() > int64(catalog.ClientTTL) {
					return usagef("--grace-period %s: want 0 to 1h", grace)
				}
				ms := uint32(grace.Milliseconds())
				graceMs = &ms
			}
			return withSnapshot(c.Context(), args[0], func(path string) error { return a.restoreFile(c.Context(), args[0], path, yes, graceMs) })
		},
	}
	c.Flags().BoolVar(&yes, "yes", false, "do not ask")
	optional(c.Flags(), c.Flags().DurationVar, &grace, "grace-period", 0, "grant no lock or lease for this long; default: computed from their TTLs")
	return c
}

// restoreFile checks and restores the snapshot with a name, whose file is at path.
func (a *app) restoreFile(ctx context.Context, name, path string, yes bool, graceMs *uint32) error {
	var hasPrincipals bool
	var tokens []restoredToken
	source, err := checkSnapshot(path, func(r io.Reader) (snapshots.Header, error) {
		s, err := snapshots.Read(r, catalog.CurrentLevel)
		if err != nil {
			return snapshots.Header{}, err
		}
		hasPrincipals, tokens = s.State.AuthorizationEnabled(), unexpiredTokens(s.State)
		return s.Header, nil
	})
	if err != nil {
		return err
	}
	question := fmt.Sprintf("Replace the state of the whole cluster by %s (incarnation %s, revision %d: %d databases, %d tables, %d keys)?",
		name, source.Incarnation, source.Revision, source.Rows.Databases, source.Rows.Tables, source.Rows.Keys)
	if err := a.confirm(yes, question); err != nil {
		return err
	}
	return a.stream(ctx, func(ctx context.Context, s *connection) error {
		patience, cancel := a.bound(ctx)
		defer cancel()
		restoresAccess := hasPrincipals && !s.hasAccessList(patience)
		r, err := s.restoreSnapshot(ctx, patience, path, graceMs)
		if err != nil {
			return err
		}
		v := restored{
			Incarnation: incarnationOf(r), Revision: r.GetHeader().GetRevision(),
			SourceIncarnation: incarnation(source.Incarnation), SourceRevision: uint64(source.Revision),
			SessionGraceMs: r.GetSessionGraceMs(), ServerGraceMs: r.GetServerGraceMs(),
		}
		if restoresAccess {
			v.Tokens = tokens
			if !a.json() {
				a.warnRestoredAccess(tokens)
			}
		}
		if v.SessionGraceMs+v.ServerGraceMs > 0 && !a.json() {
			a.notice("grace period: locks are granted again in %s, tablet server leases in %s",
				time.Duration(v.SessionGraceMs)*time.Millisecond, time.Duration(v.ServerGraceMs)*time.Millisecond)
		}
		g := newGrid("INCARNATION", "REVISION", "SOURCE INCARNATION", "SOURCE REVISION")
		g.add(v.Incarnation, v.Revision, v.SourceIncarnation, v.SourceRevision)
		return a.show(v, g)
	})
}

// confirm asks at the terminal before a change that cannot be undone, unless --yes is set.
func (a *app) confirm(yes bool, question string) error {
	if yes {
		return nil
	}
	if !a.asks() {
		return usagef("%s There is no terminal to ask at: confirm with --yes", question)
	}
	if _, err := fmt.Fprintf(a.errs, "%s Type yes to go on: ", question); err != nil {
		return local("ask: %w", err)
	}
	answer, err := bufio.NewReader(a.in).ReadString('\n')
	if err != nil && !errors.Is(err, io.EOF) {
		return local("read the answer: %w", err)
	}
	if strings.TrimSpace(answer) != "yes" {
		return local("not confirmed, nothing was changed")
	}
	return nil
}

// asks reports whether the input is a terminal.
func (a *app) asks() bool {
	f, ok := a.in.(*os.File)
	return a.atTerminal || ok && term.IsTerminal(int(f.Fd()))
}

// restoreSnapshot sends a file to the leader. NOT_LEADER says that nothing was restored: it then
// tries again until patience ends. After any other error the file is not sent again, because the
// cluster cannot recognize a repeated restore.
func (s *connection) restoreSnapshot(ctx, patience context.Context, path string, graceMs *uint32) (*pb.SnapshotRestoreResponse, error) {
	for {
		r, err := sendSnapshot(ctx, s.cluster, path, graceMs)
		if err = fault(err); !errors.Is(err, catalog.ErrNotLeader) {
			return r, err
		}
		select {
		case <-patience.Done():
			return nil, err
		case <-time.After(restorePause):
		}
	}
}

// restorePause is the pause before the next attempt to find a leader.
const restorePause = 100 * time.Millisecond

// restoreOutcome returns the error of a restore. If the connection broke, the restore may have
// taken place only if the whole file was sent.
func restoreOutcome(err error, whole bool) error {
	err = fault(err)
	rpc := (*api.RPCError)(nil)
	switch {
	case errors.Is(err, catalog.ErrOutcomeUnknown), whole && errors.As(err, &rpc):
		return &catalog.Error{Code: catalog.ErrOutcomeUnknown, Message: "the restore was not confirmed: " + err.Error() +
			"; if it took place, 'stave cluster status' shows another incarnation"}
	case !errors.As(err, &rpc):
		return err
	}
	return &catalog.Error{Code: catalog.ErrUnavailable, Message: "the connection broke while the snapshot was sent, nothing was changed: " + rpc.Message}
}

func sendSnapshot(ctx context.Context, c pb.ClusterClient, path string, graceMs *uint32) (*pb.SnapshotRestoreResponse, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, local("open snapshot: %w", err)
	}
	defer f.Close() //nolint:errcheck // only read
	stream, err := c.SnapshotRestore(ctx)
	if err != nil {
		return nil, restoreOutcome(err, false)
	}
	buf := make([]byte, snapshotChunk)
	for {
		n, err := io.ReadFull(f, buf)
		last := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
		if err != nil && !last {
			return nil, local("read %s: %w", path, err)
		}
		err = stream.Send(&pb.SnapshotRestoreRequest{Data: buf[:n], Last: last, GracePeriodMs: graceMs})
		if errors.Is(err, io.EOF) || last && err == nil {
			r, err := stream.CloseAndRecv() // also returns the error that ended the stream
			return r, restoreOutcome(err, last)
		}
		if err != nil {
			return nil, restoreOutcome(err, false)
		}
	}
}
