package state

import (
	"slices"

	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/base/codec"
)

// resolveACL converts a requested ACL to the form in which it is stored. It removes duplicates, and
// replaces SchemeAuth with the caller's identities. It returns false if the requested ACL is empty,
// invalid or too long.
func resolveACL(requested []znode.ACL, identities []znode.Identity) ([]znode.ACL, bool) {
	if len(requested) > znode.MaxACL {
		return nil, false
	}

	var acl []znode.ACL
	for i, entry := range requested {
		before := len(acl)
		switch {
		case slices.Contains(requested[:i], entry):
			continue
		case entry.Identity.Scheme == znode.SchemeAuth:
			for _, id := range identities {
				if id.Scheme != znode.SchemeIP && id != znode.Superuser {
					acl = append(acl, znode.ACL{Permissions: entry.Permissions, Identity: id})
				}
			}
		case entry.Identity.Valid():
			acl = append(acl, entry)
		}

		if len(acl) == before || len(acl) > znode.MaxACL {
			return nil, false
		}
	}
	return acl, len(acl) > 0
}

// isOpen reports whether an ACL is the one that is stored as nil. Most znodes have it.
func isOpen(acl []znode.ACL) bool {
	return len(acl) == 1 && acl[0] == znode.ACL{Permissions: znode.PermAll, Identity: znode.Anyone}
}

// maxExpandedACLs limits the size of the distinct ACLs in one command, after SchemeAuth has been
// replaced. Without a limit, a short request could expand to gigabytes.
const maxExpandedACLs = 2 * znode.MaxDataBytes

// aclCache resolves and evaluates each ACL only once per command.
type aclCache struct {
	identities []znode.Identity
	caller     *znode.Caller // nil until it is needed
	granted    map[*znode.Access]znode.Permissions
	resolved   map[uint64]resolvedACL // keyed by the hash of the requested ACL
	latest     uint64                 // the key that was last found in resolved
	size       int64                  // of all resolved ACLs
}

type resolvedACL struct {
	requested, list []znode.ACL
	access          *znode.Access
}

func (c *aclCache) allows(a *znode.Access, permissions znode.Permissions) bool {
	if a == nil {
		return true
	}
	if c.caller == nil {
		c.caller = znode.NewCaller(c.identities)
		c.granted = map[*znode.Access]znode.Permissions{}
	}
	granted, ok := c.granted[a]
	if !ok {
		granted = a.Granted(c.caller)
		c.granted[a] = granted
	}
	return granted&permissions != 0
}

// resolve is like resolveACL.
func (c *aclCache) resolve(requested []znode.ACL) (r resolvedACL, ok bool) {
	if isOpen(requested) {
		return r, true
	}

	r, ok = c.resolved[c.latest]
	if ok && slices.Equal(r.requested, requested) {
		return r, true
	}

	key := codec.Hash(new(requested)) // a copy, so that the argument stays on the stack
	r, ok = c.resolved[key]
	if ok && slices.Equal(r.requested, requested) {
		c.latest = key
		return r, true
	}

	list, ok := resolveACL(requested, c.identities)
	c.size += znode.ACLSize(list)
	if isOpen(list) {
		return resolvedACL{}, true
	}
	if !ok || c.size > maxExpandedACLs {
		return resolvedACL{}, false
	}
	if c.resolved == nil {
		c.resolved = map[uint64]resolvedACL{}
	}

	c.resolved[key] = resolvedACL{requested: requested, list: list, access: znode.NewAccess(list)}
	return c.resolved[key], true
}
