package cli

import (
	"context"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

const day = 24 * time.Hour

func (a *app) accessCommand() *cobra.Command {
	c := noun("access", "Show and change who may do what", a.accessGrant(), a.accessRevoke(), a.accessList(), a.accessToken())
	c.Long = `Show and change who may do what. A principal is the common name of a certificate, or a
name that has tokens. Until the first grant every certificate of the cluster's authority
may do everything; from then on a principal may do only what its rights allow:

  reader DATABASE     read, list and watch
  writer DATABASE     also partitions and lake snapshots
  admin DATABASE      also create, alter and drop the database and its tables
  tablet              register tablet servers, and change those it registered
  operator            everything, including members, snapshots and rights

'*' for DATABASE stands for all of them, and for keys and exports, which belong to none.
The certificates of nodes may always do everything.`
	return c
}

// showPrincipals prints principals with their rights and tokens.
func (a *app) showPrincipals(v any, list ...*pb.Principal) error {
	g := newGrid("PRINCIPAL", "RIGHTS", "TOKENS", "REVISION")
	for _, p := range list {
		var permissions, tokens []string
		for _, r := range p.GetPermissions() {
			role := catalog.Role(r.GetRole())
			text := role.String()
			if r.GetDatabase() != catalog.AllDatabases || !role.ClusterWide() {
				text += " " + r.GetDatabase()
			}
			permissions = append(permissions, text)
		}
		for _, t := range p.GetTokens() {
			tokens = append(tokens, t.GetTokenId()+" until "+time.UnixMilli(t.GetExpireTimeMs()).UTC().Format("2006-01-02 15:04"))
		}
		g.add(p.GetName(), strings.Join(permissions, ", "), strings.Join(tokens, ", "), p.GetModRevision())
	}
	return a.show(v, g)
}

// showPrincipal prints a principal after a write.
func (a *app) showPrincipal(name string, r *pb.PrincipalResponse) error {
	p := r.GetPrincipal()
	if p == nil { // the principal lost its last permission
		p = &pb.Principal{Name: name, ModRevision: r.GetHeader().GetRevision()}
	}
	return a.showPrincipals(r, p)
}

// parseRight parses ROLE [DATABASE].
func parseRight(args []string) (*pb.Permission, error) {
	role := pb.Role(pb.Role_value["ROLE_"+strings.ToUpper(args[0])])
	everywhere := catalog.Role(role).ClusterWide()
	switch {
	case role == pb.Role_ROLE_UNSPECIFIED:
		return nil, usagef("role %q: want reader, writer, admin, tablet or operator", args[0])
	case len(args) == 1 && !everywhere:
		return nil, usagef("role %s is one in a database: name it behind the role, or '*' with its quotes for all databases", args[0])
	case len(args) == 1:
		return &pb.Permission{Role: role, Database: catalog.AllDatabases}, nil
	case everywhere && args[1] != catalog.AllDatabases:
		return nil, usagef("role %s is not one in a database: leave %s out", args[0], args[1])
	}
	return &pb.Permission{Role: role, Database: args[1]}, nil
}

func (a *app) accessGrant() *cobra.Command {
	return a.verb(&cobra.Command{
		Use: "grant NAME ROLE [DATABASE]", Short: "Give a principal a right",
		Long: `Give a principal a right: reader, writer or admin of a database, which need not exist yet,
or tablet or operator. The first grant of a cluster must make an operator, which should be
you: from then on everybody else needs a right, and there is always an operator.`,
		Example: `  stave access grant alice operator
  stave access grant etl writer shop
  stave access grant bob reader '*'`,
	}, func(ctx context.Context, s *connection, args []string) error {
		right, err := parseRight(args[1:])
		if err != nil {
			return err
		}
		r, err := s.access.Grant(ctx, &pb.GrantRequest{Principal: args[0], Permission: right})
		if err != nil {
			return err
		}
		if name := right.GetDatabase(); name != catalog.AllDatabases && !a.json() {
			if _, err := s.catalog.GetDatabase(ctx, &pb.GetDatabaseRequest{Name: name}); isCode(err, catalog.ErrDatabaseNotExist) {
				a.notice("database %s does not exist yet", name)
			}
		}
		return a.showPrincipal(args[0], r)
	})
}

func (a *app) accessRevoke() *cobra.Command {
	var token *string
	c := a.verb(&cobra.Command{
		Use: "revoke NAME [ROLE [DATABASE]]", Short: "Take a right, a token or everything from a principal",
		Long: `Take one right from a principal, one token, or without either all that it has. Streams
that need the right end. What the principal does not have is no error. With its last right
a principal loses its tokens, and the last operator cannot be revoked.`,
		Example: `  stave access revoke bob reader shop
  stave access revoke bob --token 1f8a0c22d9be
  stave access revoke bob`,
	}, func(ctx context.Context, s *connection, args []string) (err error) {
		req := &pb.RevokeRequest{Principal: args[0]}
		switch {
		case token != nil && *token == "":
			return usagef("--token is empty: want an ID as 'stave access list' shows it") // an empty id would revoke everything
		case token != nil && len(args) > 1:
			return usagef("--token and a role exclude each other")
		case token != nil:
			req.TokenId = *token
		case len(args) > 1:
			if req.Permission, err = parseRight(args[1:]); err != nil {
				return err
			}
		}
		r, err := s.access.Revoke(ctx, req)
		if err != nil {
			return err
		}
		if !r.GetResult().GetChanged() && !a.json() {
			a.notice("nothing changed: %s does not have that", args[0])
		}
		return a.showPrincipal(args[0], r)
	})
	optional(c.Flags(), c.Flags().StringVar, &token, "token", "", "ID of the token to revoke")
	return c
}

func (a *app) accessList() *cobra.Command {
	return a.verb(&cobra.Command{
		Use: "list", Short: "Show who may do what",
		Long:    "Show principals with their rights and tokens, in name order. Only operators see those of others.",
		Example: "  stave access list",
	}, func(ctx context.Context, s *connection, _ []string) error {
		req := &pb.ListPrincipalsRequest{Consistency: a.read()}
		list, err := collect[pb.ListPrincipalsResponse](ctx, s, pb.Access_ListPrincipals_FullMethodName, req)
		if err != nil {
			return err
		}
		if len(list.GetPrincipals()) == 0 && !a.json() {
			a.notice("no rights to show: either none was granted yet, and every certificate may do everything, or you have none yourself")
		}
		return a.showPrincipals(list, list.GetPrincipals()...)
	})
}

// madeToken is the JSON of a new token.
type madeToken struct {
	Principal    string `json:"principal"`
	ID           string `json:"token_id"`
	ExpireTimeMs int64  `json:"expire_time_ms,string"`
	Token        string `json:"token"`
}

func (a *app) accessToken() *cobra.Command {
	var ttl time.Duration
	c := a.verb(&cobra.Command{
		Use: "token NAME", Short: "Make a token for a program without a certificate",
		Long: `Make a token with which a program calls as a principal that has a right, and print it. It
cannot be shown again: the cluster keeps a hash. The program also needs the file ca.crt of
the cluster; over HTTP the token goes into the header 'Authorization: Bearer TOKEN'.`,
		Example: `  stave access token etl --ttl 720h > etl.token
  stave table list shop --certs-dir certs --token-file etl.token`,
	}, func(ctx context.Context, s *connection, args []string) error {
		if most := time.Duration(catalog.MaxTokenTTL) * time.Millisecond; ttl < time.Second || ttl > most {
			return usagef("--ttl %s: want 1s to %s", ttl, most)
		}
		text, hash := api.NewToken(args[0])
		r, err := s.access.AddToken(ctx, &pb.AddTokenRequest{Principal: args[0], Hash: hash, TtlMs: ttl.Milliseconds()})
		if err != nil {
			return err
		}
		made := madeToken{Principal: args[0], ID: catalog.Token{Hash: hash}.ID(), Token: text}
		for _, t := range r.GetPrincipal().GetTokens() {
			if t.GetTokenId() == made.ID {
				made.ExpireTimeMs = t.GetExpireTimeMs()
			}
		}
		if a.json() {
			return a.show(made, nil)
		}
		a.notice("token %s of %s ends on %s; 'stave access revoke %s --token %s' ends it sooner",
			made.ID, args[0], time.UnixMilli(made.ExpireTimeMs).UTC().Format("2006-01-02 15:04 MST"), args[0], made.ID)
		return a.print(text + "\n")
	})
	c.Flags().DurationVar(&ttl, "ttl", 90*day, "how long the token is valid, up to ten years")
	return c
}
