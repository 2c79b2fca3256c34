package catalog

import (
	"bytes"
	"crypto/sha256"
	"net/netip"
	"slices"
	"strings"

	"github.com/stavedb/stave/internal/codec"
)

// Limits of znode access control. They limit the cost of checking one operation.
const (
	MaxZnodeACL = 128
	// MaxZnodeIdentities is the maximum number of identities of one connection.
	MaxZnodeIdentities = 32
	// MaxZnodeIdentityBytes is the maximum length of ZnodeIdentity.ID.
	MaxZnodeIdentityBytes = 1024
)

// ZnodePermissions is a set of permissions, encoded as in ZooKeeper.
type ZnodePermissions int32

// Znode permissions. ZnodeCreate and ZnodeDelete apply to the children of a znode. ZnodeAdmin allows
// changing the ACL.
const (
	ZnodeRead ZnodePermissions = 1 << iota
	ZnodeWrite
	ZnodeCreate
	ZnodeDelete
	ZnodeAdmin
	ZnodeAll = ZnodeAdmin<<1 - 1
)

// Identity schemes.
const (
	// SchemeWorld matches every client. Its only ID is "anyone".
	SchemeWorld = "world"
	// SchemeAuth can be used when setting an ACL. It is replaced by the caller's digest and x509
	// identities.
	SchemeAuth = "auth"
	// SchemeDigest has IDs of the form "user:base64(sha1(user:password))".
	SchemeDigest = "digest"
	// SchemeIP identifies clients by IP address. In an ACL, the ID may also be a prefix, such as
	// "10.0.0.0/8".
	SchemeIP = "ip"
	// SchemeX509 identifies clients by their certificate subject, in the format of RFC 2253.
	SchemeX509 = "x509"
)

// ZnodeIdentity identifies a ZooKeeper client, or a group of clients in an ACL.
type ZnodeIdentity struct{ Scheme, ID string }

// Anyone matches every client.
var Anyone = ZnodeIdentity{SchemeWorld, "anyone"}

// ZnodeACL is one entry of an access control list.
type ZnodeACL struct {
	Permissions ZnodePermissions
	Identity    ZnodeIdentity
}

// identityKey stands for an identity. It is a cryptographic hash, so that nobody can find another
// identity with the same key.
type identityKey [20]byte

func (i ZnodeIdentity) key() identityKey {
	sum := sha256.Sum256(append(append(append(make([]byte, 0, 128), i.Scheme...), 0), i.ID...))
	return identityKey(sum[:])
}

func (k identityKey) compare(o identityKey) int { return bytes.Compare(k[:], o[:]) }

// ZnodeAccess is an ACL in a form whose size and cost do not depend on the length of its IDs. It is
// immutable. A nil ZnodeAccess allows everything.
type ZnodeAccess struct {
	anyone     ZnodePermissions
	identities []identityGrant // sorted by key
	networks   []networkGrant
	// These are the hash and the size of the original list.
	hash     uint64
	listSize int64
}

type identityGrant struct {
	key         identityKey
	permissions ZnodePermissions
}

type networkGrant struct {
	network     netip.Prefix
	permissions ZnodePermissions
}

// newZnodeAccess converts an ACL. It returns nil if the ACL is empty.
func newZnodeAccess(acl []ZnodeACL) *ZnodeAccess {
	if len(acl) == 0 {
		return nil
	}
	a := &ZnodeAccess{hash: codec.Hash(&acl), listSize: aclListSize(acl)}
	for _, entry := range acl {
		switch {
		case entry.Identity == Anyone:
			a.anyone |= entry.Permissions
		case entry.Identity.Scheme == SchemeIP:
			a.networks = append(a.networks, networkGrant{parseNetwork(entry.Identity.ID), entry.Permissions})
		default:
			a.identities = append(a.identities, identityGrant{entry.Identity.key(), entry.Permissions})
		}
	}
	slices.SortFunc(a.identities, func(x, y identityGrant) int { return x.key.compare(y.key) })
	return a
}

// Allows reports whether the ACL grants any of the given permissions to the caller.
func (a *ZnodeAccess) Allows(permissions ZnodePermissions, caller *ZnodeCaller) bool {
	return a == nil || a.granted(caller)&permissions != 0
}

// Granted returns the permissions that the ACL grants to the caller.
func (a *ZnodeAccess) granted(caller *ZnodeCaller) ZnodePermissions {
	granted, keys := a.anyone, caller.keys
	for _, g := range a.identities { // merge the two sorted lists
		for len(keys) > 0 && keys[0].compare(g.key) < 0 {
			keys = keys[1:]
		}
		if len(keys) > 0 && keys[0] == g.key {
			granted |= g.permissions
		}
	}
	for _, g := range a.networks {
		if g.network.Contains(caller.addr) {
			granted |= g.permissions
		}
	}
	return granted
}

// ZnodeAllows reports whether an ACL that is not stored in a znode grants any of the given
// permissions to any of the given identities. An empty ACL allows everything.
func ZnodeAllows(acl []ZnodeACL, permissions ZnodePermissions, identities []ZnodeIdentity) bool {
	return newZnodeAccess(acl).Allows(permissions, NewZnodeCaller(identities))
}

// ZnodeCaller holds the identities of a ZooKeeper client. It is immutable.
type ZnodeCaller struct {
	identities []ZnodeIdentity
	keys       []identityKey // sorted
	addr       netip.Addr
}

// NewZnodeCaller returns the caller that has the given identities, which must not be modified
// afterward. A client has one address, so only the last SchemeIP identity is used.
func NewZnodeCaller(identities []ZnodeIdentity) *ZnodeCaller {
	c := &ZnodeCaller{identities: identities}
	for _, id := range identities {
		if id.Scheme == SchemeIP {
			c.addr, _ = netip.ParseAddr(id.ID) //nolint:errcheck // no network contains an invalid address
		} else {
			c.keys = append(c.keys, id.key())
		}
	}
	slices.SortFunc(c.keys, identityKey.compare)
	return c
}

// Identities returns the caller's identities, which must not be modified.
func (c *ZnodeCaller) Identities() []ZnodeIdentity { return c.identities }

// parseNetwork parses an IP address or prefix. If s is invalid, it returns the zero prefix, which
// contains no address.
func parseNetwork(s string) netip.Prefix {
	if addr, err := netip.ParseAddr(s); err == nil {
		return netip.PrefixFrom(addr, addr.BitLen())
	}
	prefix, _ := netip.ParsePrefix(s) //nolint:errcheck // the prefix is zero after an error
	return prefix
}

// The valid method reports whether the identity is allowed in a stored ACL.
func (i ZnodeIdentity) valid() bool {
	if len(i.ID) > MaxZnodeIdentityBytes {
		return false
	}
	switch i.Scheme {
	case SchemeDigest:
		return strings.Count(strings.TrimRight(i.ID, ":"), ":") == 1
	case SchemeIP:
		return parseNetwork(i.ID).IsValid()
	case SchemeX509:
		return i.ID == "" || strings.Contains(i.ID, "=")
	}
	return i == Anyone
}

// resolveACL converts a requested ACL to the form in which it is stored. It removes duplicates, and
// replaces SchemeAuth with the caller's identities. It returns false if the requested ACL is empty,
// invalid or too long.
func resolveACL(requested []ZnodeACL, identities []ZnodeIdentity) ([]ZnodeACL, bool) {
	if len(requested) > MaxZnodeACL {
		return nil, false
	}
	var acl []ZnodeACL
	for i, entry := range requested {
		before := len(acl)
		switch {
		case slices.Contains(requested[:i], entry):
			continue
		case entry.Identity.Scheme == SchemeAuth:
			for _, id := range identities {
				if id.Scheme != SchemeIP {
					acl = append(acl, ZnodeACL{entry.Permissions, id})
				}
			}
		case entry.Identity.valid():
			acl = append(acl, entry)
		}
		if len(acl) == before || len(acl) > MaxZnodeACL {
			return nil, false
		}
	}
	return acl, len(acl) > 0
}

// isOpen reports whether an ACL is the one that is stored as nil. Most znodes have it.
func isOpen(acl []ZnodeACL) bool { return len(acl) == 1 && acl[0] == ZnodeACL{ZnodeAll, Anyone} }

// maxExpandedACLs limits the size of the distinct ACLs in one command, after SchemeAuth has been
// replaced. Without a limit, a short request could expand to gigabytes.
const maxExpandedACLs = 2 * MaxZnodeDataBytes

// aclCache resolves and evaluates each ACL only once per command.
type aclCache struct {
	identities []ZnodeIdentity
	caller     *ZnodeCaller // nil until it is needed
	granted    map[*ZnodeAccess]ZnodePermissions
	resolved   map[uint64]resolvedACL // keyed by the hash of the requested ACL
	latest     uint64                 // the key that was last found in resolved
	size       int64                  // of all resolved ACLs
}

type resolvedACL struct {
	requested, list []ZnodeACL
	access          *ZnodeAccess
}

func (c *aclCache) allows(a *ZnodeAccess, permissions ZnodePermissions) bool {
	if a == nil {
		return true
	}
	if c.caller == nil {
		c.caller, c.granted = NewZnodeCaller(c.identities), map[*ZnodeAccess]ZnodePermissions{}
	}
	granted, ok := c.granted[a]
	if !ok {
		granted = a.granted(c.caller)
		c.granted[a] = granted
	}
	return granted&permissions != 0
}

// resolve is like resolveACL.
func (c *aclCache) resolve(requested []ZnodeACL) (r resolvedACL, ok bool) {
	if isOpen(requested) {
		return r, true
	}
	if r, ok = c.resolved[c.latest]; ok && slices.Equal(r.requested, requested) {
		return r, true
	}
	key := codec.Hash(&requested)
	if r, ok = c.resolved[key]; ok && slices.Equal(r.requested, requested) {
		c.latest = key
		return r, true
	}
	list, ok := resolveACL(requested, c.identities)
	if c.size += aclListSize(list); !ok || c.size > maxExpandedACLs || isOpen(list) {
		return resolvedACL{}, isOpen(list)
	}
	if c.resolved == nil {
		c.resolved = map[uint64]resolvedACL{}
	}
	c.resolved[key] = resolvedACL{requested, list, newZnodeAccess(list)}
	return c.resolved[key], true
}

// Hash returns the hash of the original list.
func (a *ZnodeAccess) Hash() uint64 { return a.hash }

// ListSize returns the size of the original list in bytes.
func (a *ZnodeAccess) ListSize() int64 { return a.listSize }

// Size returns the size of a itself in bytes.
func (a *ZnodeAccess) Size() int64 { return int64(80 + 24*len(a.identities) + 40*len(a.networks)) }
