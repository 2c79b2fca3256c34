package api

import (
	"strings"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// Principal is the JSON of a principal with its rights and tokens.
type Principal struct {
	Name     string  `json:"name"`
	Rights   []Right `json:"rights"`
	Tokens   []Token `json:"tokens"`
	Revision uint64  `json:"revision"`
}

// Right is the JSON of a right; the database is "*" for all databases.
type Right struct {
	Role     string `json:"role"`
	Database string `json:"database"`
}

// Token is the JSON of a token as the cluster stores it.
type Token struct {
	ID        string `json:"token_id"`
	CreatedMS int64  `json:"created_ms"`
	EndsMS    int64  `json:"ends_ms"`
}

// PrincipalJSON converts a principal.
func PrincipalJSON(p *pb.Principal) Principal {
	return Principal{
		Name: p.GetName(), Revision: p.GetModRevision(),
		Rights: list(each(p.GetPermissions(), func(r *pb.Permission) Right {
			return Right{Role: catalog.Role(r.GetRole()).String(), Database: r.GetDatabase()}
		})),
		Tokens: list(each(p.GetTokens(), func(t *pb.Token) Token {
			return Token{ID: t.GetTokenId(), CreatedMS: t.GetCreateTimeMs(), EndsMS: t.GetExpireTimeMs()}
		})),
	}
}

// ParseRole returns the role with a name of the command line.
func ParseRole(name string) (pb.Role, bool) {
	r, ok := pb.Role_value["ROLE_"+strings.ToUpper(name)]
	return pb.Role(r), ok && r != 0
}
