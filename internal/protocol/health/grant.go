package health

import (
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/shellquote"
)

// ServicePermission is suggested for a caller that only uses the gRPC services of an embedding application. Any
// permission admits such a caller, and this one gives it nothing else.
var ServicePermission = catalog.KeyPermission(catalog.Reader, "services/")

// GrantCommand returns the command that gives a principal a permission.
func GrantCommand(principal string, p catalog.Permission) shellquote.Command {
	role := p.Role.String()
	switch {
	case p.KeyPrefix.Set:
		return shellquote.Stave("access grant", principal, role).Flag("prefix", p.KeyPrefix.V)
	case p.Role.ClusterWide():
		return shellquote.Stave("access grant", principal, role)
	default:
		return shellquote.Stave("access grant", principal, role, p.Database)
	}
}
