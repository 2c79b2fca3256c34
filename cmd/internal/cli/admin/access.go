package admin

import (
	"context"
	"io"
	"os"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/base/shellquote"
	"github.com/stavedb/stave/internal/protocol/wire"
)

const day = 24 * time.Hour

// AccessCommand returns 'stave access'.
func AccessCommand(inv *command.Invocation) *cobra.Command {
	c := command.Group("access", "Manage permissions and tokens", accessGrant(inv), accessRevoke(inv),
		accessList(inv), accessToken(inv))
	c.Long = `Manage permissions and tokens. A principal is the common name of a certificate, or a name
for which tokens were issued. A principal is limited to its roles:

  reader DATABASE          read, list and watch
  writer DATABASE          as reader, and create and undrop partitions and commit lake snapshots
  admin DATABASE           as writer, and create and alter tables, and drop anything in the database
  reader --prefix PREFIX   read, list and watch the keys that start with PREFIX
  writer --prefix PREFIX   as reader, and write those keys; lock/NAME/ is the prefix of a lock
  tablet                   run tablet servers; trusted to report a rollback, which stops all rows
  operator                 full access, including membership, snapshots and permissions

Use '*' as DATABASE for all databases. It also covers all keys and exports. The certificates
of members always have full access.`
	return c
}

func principalGrid() *command.Grid {
	return command.NewGrid("PRINCIPAL", "ROLES", "TOKENS", "REVISION")
}

func addPrincipals(g *command.Grid, list ...*pb.Principal) {
	for _, p := range list {
		var permissions, tokens []string
		for _, r := range p.GetPermissions() {
			permissions = append(permissions, wire.PermissionFromProto(r).String())
		}

		for _, t := range p.GetTokens() {
			tokens = append(tokens,
				t.GetTokenId()+" until "+time.UnixMilli(t.GetExpireTimeMs()).UTC().Format("2006-01-02 15:04"))
		}
		g.Add(p.GetName(), strings.Join(permissions, ", "), strings.Join(tokens, ", "), p.GetModRevision())
	}
}

// showPrincipal prints a principal after a write.
func showPrincipal(inv *command.Invocation, name string, r *pb.PrincipalResponse) error {
	p := r.GetPrincipal()
	if p == nil { // the principal lost its last permission
		p = &pb.Principal{Name: name, ModRevision: r.GetHeader().GetRevision()}
	}

	g := principalGrid()
	addPrincipals(g, p)
	return inv.Show(r, g)
}

// parsePermission parses ROLE [DATABASE], and the value of --prefix, which is nil if the flag is not set.
func parsePermission(args []string, prefix *string) (*pb.Permission, error) {
	role := pb.Role(pb.Role_value["ROLE_"+strings.ToUpper(args[0])])
	everywhere := catalog.Role(role).ClusterWide()
	switch {
	case role == pb.Role_ROLE_UNSPECIFIED:
		return nil, command.Usagef("invalid role %q: must be reader, writer, admin, tablet or operator", args[0])
	case prefix != nil:
		return parseKeyPermission(role, args[1:], *prefix)
	case len(args) == 1 && !everywhere:
		return nil, command.Usagef(
			"role %s requires a database: specify its name, '*' (quoted) for all databases, or --prefix for keys", args[0])
	case len(args) == 1:
		return &pb.Permission{Role: role, Database: catalog.AllDatabases}, nil
	case everywhere && args[1] != catalog.AllDatabases:
		return nil, command.Usagef("role %s applies to the whole cluster: remove the argument %s", args[0], args[1])
	}
	return &pb.Permission{Role: role, Database: args[1]}, nil
}

func parseKeyPermission(role pb.Role, databases []string, prefix string) (*pb.Permission, error) {
	switch {
	case len(databases) > 0:
		return nil, command.Usagef("--prefix cannot be combined with a database: remove the argument %s", databases[0])
	case role != pb.Role_ROLE_READER && role != pb.Role_ROLE_WRITER:
		return nil, command.Usagef("role %s does not apply to keys: with --prefix, use reader or writer", catalog.Role(role))
	case !utf8.ValidString(prefix):
		return nil, command.Usagef("--prefix %q is not valid UTF-8", prefix)
	}
	return &pb.Permission{Role: role, KeyPrefix: &prefix}, nil
}

// noticeSurprises points out a granted permission that may cover more or less than was intended.
func noticeSurprises(ctx context.Context, inv *command.Invocation, conn *command.Connection, r catalog.Permission) {
	prefix := r.KeyPrefix.V
	isQueue := strings.HasPrefix(prefix, "lock/") || strings.HasPrefix(prefix, "election/")
	switch {
	case r.KeyPrefix == catalog.Some(""):
		inv.Notice("the empty prefix covers all keys, locks and elections")
	case strings.HasSuffix(prefix, "*"):
		inv.Notice("* is not a wildcard: the prefix %q only covers keys that have a * there", prefix)
	case isQueue && !strings.HasSuffix(prefix, "/"):
		inv.Notice("the prefix %q also covers longer names; %q does not", prefix, prefix+"/")
	case !r.KeyPrefix.Set && r.Database != catalog.AllDatabases:
		_, err := conn.Catalog.GetDatabase(ctx, &pb.GetDatabaseRequest{Name: r.Database})
		if command.IsCode(err, catalog.ErrDatabaseNotExist) {
			inv.Notice("database %s does not exist yet", r.Database)
		}
	}
}

func accessGrant(inv *command.Invocation) *cobra.Command {
	var prefix *string
	c := inv.Subcommand(&cobra.Command{
		Use: "grant NAME ROLE [DATABASE]", Short: "Grant a role to a principal",
		Long: `Grant a role to a principal. The roles reader, writer and admin apply to a database, which
does not have to exist yet. The roles tablet and operator apply to the whole cluster.

With --prefix, reader and writer apply to the keys and ID counters whose names start with it.
The keys of a lock start with lock/NAME/, and those of an election with election/NAME/.

The first operator is named by 'stave server --initial-operator'. If a cluster has none,
use a node's certificate to grant that role before any other.`,
		Example: `  stave access grant alice operator
  stave access grant etl writer shop
  stave access grant job writer --prefix lock/nightly/
  stave access grant bob reader '*'`,
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		permission, err := parsePermission(args[1:], prefix)
		if err != nil {
			return err
		}

		r, err := conn.Access.Grant(ctx, &pb.GrantRequest{Principal: args[0], Permission: permission})
		if err != nil {
			return err
		}
		if !inv.WantsJSON() {
			noticeSurprises(ctx, inv, conn, wire.PermissionFromProto(permission))
		}
		return showPrincipal(inv, args[0], r)
	})

	command.OptionalFlag(c.Flags(), c.Flags().StringVar, &prefix, "prefix", "",
		"grant the role on the keys that start with `PREFIX`, instead of a database")
	return c
}

func accessRevoke(inv *command.Invocation) *cobra.Command {
	var token, prefix *string
	c := inv.Subcommand(&cobra.Command{
		Use: "revoke NAME [ROLE [DATABASE]]", Short: "Revoke roles or tokens from a principal",
		Long: `Revoke a role or a token from a principal. If neither is specified, all of its roles and
tokens are revoked. Streams that depend on a revoked role are canceled. Revoking something
that the principal does not have is not an error.

A principal that loses its last role also loses its tokens. The last operator cannot be
revoked.`,
		Example: `  stave access revoke bob reader shop
  stave access revoke job writer --prefix lock/nightly/
  stave access revoke bob --token 1f8a0c22d9be
  stave access revoke bob`,
	}, func(ctx context.Context, conn *command.Connection, args []string) (err error) {
		req := &pb.RevokeRequest{Principal: args[0]}
		switch {
		case prefix != nil && len(args) == 1: // the request would revoke everything
			return command.Usagef("--prefix requires a role: specify reader or writer")
		case token != nil && *token == "":
			// A request with an empty token ID would revoke all of the principal's roles and
			// tokens.
			return command.Usagef("--token must not be empty: specify a token ID from 'stave access list'")
		case token != nil && len(args) > 1:
			return command.Usagef("--token cannot be combined with a role")
		case token != nil:
			req.TokenId = *token
		case len(args) > 1:
			req.Permission, err = parsePermission(args[1:], prefix)
			if err != nil {
				return err
			}
		}

		r, err := conn.Access.Revoke(ctx, req)
		if err != nil {
			return err
		}
		if !r.GetResult().GetChanged() && !inv.WantsJSON() {
			inv.Notice("nothing changed: %s has no such role or token", args[0])
		}
		return showPrincipal(inv, args[0], r)
	})

	command.OptionalFlag(c.Flags(), c.Flags().StringVar, &token, "token", "", "ID of the token to revoke")
	command.OptionalFlag(c.Flags(), c.Flags().StringVar, &prefix, "prefix", "",
		"revoke the role that was granted on exactly this key `PREFIX`")
	return c
}

func accessList(inv *command.Invocation) *cobra.Command {
	return inv.Job(&cobra.Command{
		Use: "list", Short: "List principals with their roles and tokens",
		Annotations: command.ReadsCluster(),
		Long:        "List principals with their roles and tokens, sorted by name. Only operators can see other\nprincipals.",
		Example:     "  stave access list",
	}, func(ctx context.Context, conn *command.Connection, _ []string) error {
		req := &pb.ListPrincipalsRequest{Consistency: inv.ReadConsistency()}
		pages := command.Pages(ctx, inv, conn.Access.ListPrincipals, req)

		g := principalGrid()
		listed := 0
		err := command.ShowList(inv, pages, g, func(page *pb.ListPrincipalsResponse) {
			addPrincipals(g, page.GetPrincipals()...)
			listed += len(page.GetPrincipals())
		})
		if err == nil && listed == 0 && !inv.WantsJSON() {
			inv.Notice("no permissions found: either you have none, or none have been granted yet")
		}
		return err
	})
}

// issuedToken is the JSON output of 'stave access token'.
type issuedToken struct {
	Principal    string `json:"principal"`
	ID           string `json:"token_id"`
	ExpireTimeMs int64  `json:"expire_time_ms,string"`
	Token        string `json:"token"`
}

func accessToken(inv *command.Invocation) *cobra.Command {
	var ttl time.Duration
	c := inv.Subcommand(&cobra.Command{
		Use: "token NAME", Short: "Create a token for a client that has no certificate",
		Long: `Create and print a token that authenticates a client as the given principal, which must
already have a role. The cluster stores only a hash, so the token cannot be shown again. If the
output is a file, other users lose their access to it.

The client also needs the cluster's ca.crt. Over HTTP, send the token in the header
'Authorization: Bearer TOKEN'.`,
		Example: `  stave access token etl --ttl 720h > etl.token
  stave table list shop --certs-dir certs --token-file etl.token`,
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		if maximum := time.Duration(catalog.MaxTokenTTL) * time.Millisecond; ttl < time.Second || ttl > maximum {
			return command.Usagef("invalid --ttl %s: must be between 1s and %s", ttl, maximum)
		}

		if err := makePrivate(inv.Stdout); err != nil {
			return command.Localf("the token would be readable by other users: %w", err)
		}

		text, hash := api.NewToken(args[0])
		r, err := conn.Access.AddToken(ctx, &pb.AddTokenRequest{Principal: args[0], Hash: hash, TtlMs: ttl.Milliseconds()})
		if err != nil {
			return err
		}

		created := issuedToken{Principal: args[0], ID: catalog.Token{Hash: hash}.ID(), Token: text}
		for _, t := range r.GetPrincipal().GetTokens() {
			if t.GetTokenId() == created.ID {
				created.ExpireTimeMs = t.GetExpireTimeMs()
			}
		}

		if inv.WantsJSON() {
			return inv.Show(created, nil)
		}

		inv.Notice("token %s for %s expires on %s; to revoke it earlier, run %s",
			created.ID, args[0], time.UnixMilli(created.ExpireTimeMs).UTC().Format("2006-01-02 15:04 MST"),
			shellquote.Stave("access revoke", args[0]).Flag("token", created.ID).Inline())
		return inv.Print(text + "\n")
	})

	c.Flags().DurationVar(&ttl, "ttl", 90*day, "lifetime of the token, up to ten years")
	return c
}

// makePrivate takes the permissions of other users from a regular file, which a shell creates with the user's umask.
func makePrivate(out io.Writer) error {
	f, ok := out.(*os.File)
	if !ok {
		return nil
	}
	info, err := f.Stat()
	if err != nil || !info.Mode().IsRegular() || info.Mode().Perm()&0o077 == 0 {
		return err
	}
	return f.Chmod(info.Mode().Perm() & 0o700)
}
