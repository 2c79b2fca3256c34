package znode

import (
	"bytes"
	"crypto/sha256"
	"net/netip"
	"slices"
	"strings"

	"github.com/stavedb/stave/internal/base/codec"
)

// Limits of znode access control. They limit the cost of checking one operation.
const (
	MaxACL = 128
	// MaxIdentities is the maximum number of identities of one connection.
	MaxIdentities = 32
	// MaxIdentityBytes is the maximum length of Identity.ID.
	MaxIdentityBytes = 1024
)

// Permissions is a set of permissions, encoded as in ZooKeeper.
type Permissions int32

// Znode permissions. PermCreate and PermDelete apply to the children of a znode. PermAdmin allows
// changing the ACL.
const (
	PermRead Permissions = 1 << iota
	PermWrite
	PermCreate
	PermDelete
	PermAdmin
	PermAll = PermAdmin<<1 - 1
)

// Identity schemes.
const (
	// SchemeWorld matches every client. Its only ID is "anyone".
	SchemeWorld = "world"
	// SchemeAuth can be used when setting an ACL. It is replaced by the caller's digest, sasl and
	// x509 identities.
	SchemeAuth = "auth"
	// SchemeDigest has IDs of the form "user:base64(sha1(user:password))".
	SchemeDigest = "digest"
	// SchemeIP identifies clients by IP address. In an ACL, the ID may also be a prefix, such as
	// "10.0.0.0/8".
	SchemeIP = "ip"
	// SchemeSASL identifies clients by the user name with which they authenticated through SASL.
	SchemeSASL = "sasl"
	// SchemeX509 identifies clients by their certificate subject, in the format of RFC 2253.
	SchemeX509 = "x509"
)

// Identity identifies a ZooKeeper client, or a group of clients in an ACL.
type Identity struct{ Scheme, ID string }

// Anyone matches every client.
var Anyone = Identity{Scheme: SchemeWorld, ID: "anyone"}

// Superuser is an additional identity of a client to which ACLs do not apply. It is not valid in an ACL.
var Superuser = Identity{Scheme: "super"}

// ACL is one entry of an access control list.
type ACL struct {
	Permissions Permissions
	Identity    Identity
}

// identityKey stands for an identity. It is a cryptographic hash, so that nobody can find another
// identity with the same key.
type identityKey [20]byte

func (i Identity) key() identityKey {
	buf := make([]byte, 0, 128)
	buf = append(buf, i.Scheme...)
	buf = append(buf, 0)
	buf = append(buf, i.ID...)
	sum := sha256.Sum256(buf)
	return identityKey(sum[:])
}

func (k identityKey) compare(o identityKey) int { return bytes.Compare(k[:], o[:]) }

// Access is an ACL in a form whose size and cost do not depend on the length of its IDs. It is
// immutable. A nil Access allows everything.
type Access struct {
	anyone     Permissions
	identities []identityGrant // sorted by key
	networks   []networkGrant
	// These are the hash and the size of the original list.
	hash     uint64
	listSize int64
}

type identityGrant struct {
	key         identityKey
	permissions Permissions
}

type networkGrant struct {
	network     netip.Prefix
	permissions Permissions
}

// NewAccess converts an ACL. It returns nil if the ACL is empty.
func NewAccess(acl []ACL) *Access {
	if len(acl) == 0 {
		return nil
	}

	a := &Access{hash: codec.Hash(&acl), listSize: ACLSize(acl)}
	for _, entry := range acl {
		switch {
		case entry.Identity == Anyone:
			a.anyone |= entry.Permissions
		case entry.Identity.Scheme == SchemeIP:
			grant := networkGrant{network: parseNetwork(entry.Identity.ID), permissions: entry.Permissions}
			a.networks = append(a.networks, grant)
		default:
			a.identities = append(a.identities, identityGrant{key: entry.Identity.key(), permissions: entry.Permissions})
		}
	}

	slices.SortFunc(a.identities, func(x, y identityGrant) int { return x.key.compare(y.key) })
	return a
}

// Allows reports whether the ACL grants any of the given permissions to the caller.
func (a *Access) Allows(permissions Permissions, caller *Caller) bool {
	return a == nil || a.Granted(caller)&permissions != 0
}

// Granted returns the permissions that the ACL grants to the caller.
func (a *Access) Granted(caller *Caller) Permissions {
	if caller.super {
		return PermAll
	}

	granted := a.anyone
	keys := caller.keys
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

// Allows reports whether an ACL that is not stored in a znode grants any of the given
// permissions to any of the given identities. An empty ACL allows everything.
func Allows(acl []ACL, permissions Permissions, identities []Identity) bool {
	return NewAccess(acl).Allows(permissions, NewCaller(identities))
}

// Caller holds the identities of a ZooKeeper client. It is immutable.
type Caller struct {
	identities []Identity
	keys       []identityKey // sorted
	addr       netip.Addr
	super      bool
}

// NewCaller returns the caller that has the given identities, which must not be modified
// afterward. A client has one address, so only the last SchemeIP identity is used.
func NewCaller(identities []Identity) *Caller {
	c := &Caller{identities: identities, super: slices.Contains(identities, Superuser)}
	for _, id := range identities {
		if id.Scheme == SchemeIP {
			c.addr, _ = netip.ParseAddr(id.ID) // no network contains an invalid address
		} else {
			c.keys = append(c.keys, id.key())
		}
	}
	slices.SortFunc(c.keys, identityKey.compare)
	return c
}

// Identities returns the caller's identities, which must not be modified.
func (c *Caller) Identities() []Identity { return c.identities }

// parseNetwork parses an IP address or prefix. If s is invalid, it returns the zero prefix, which
// contains no address.
func parseNetwork(s string) netip.Prefix {
	if addr, err := netip.ParseAddr(s); err == nil {
		return netip.PrefixFrom(addr, addr.BitLen())
	}
	prefix, _ := netip.ParsePrefix(s) // the prefix is zero after an error
	return prefix
}

// Valid reports whether the identity is allowed in a stored ACL.
func (i Identity) Valid() bool {
	if len(i.ID) > MaxIdentityBytes {
		return false
	}

	switch i.Scheme {
	case SchemeDigest:
		return strings.Count(strings.TrimRight(i.ID, ":"), ":") == 1
	case SchemeIP:
		return parseNetwork(i.ID).IsValid()
	case SchemeSASL: // a user name, or a Kerberos principal of the form name[/host]@realm
		name, realm, ok := strings.Cut(i.ID, "@")
		if !ok {
			return true
		}
		return strings.Count(name, "/") < 2 && !strings.ContainsAny(realm, "/@")
	case SchemeX509:
		return i.ID == "" || strings.Contains(i.ID, "=")
	}
	return i == Anyone
}

// Hash returns the hash of the original list.
func (a *Access) Hash() uint64 { return a.hash }

// ListSize returns the size of the original list in bytes.
func (a *Access) ListSize() int64 { return a.listSize }

// Size returns the size of a itself in bytes.
func (a *Access) Size() int64 { return int64(80 + 24*len(a.identities) + 40*len(a.networks)) }

// ACLSize returns the size of an ACL in bytes.
func ACLSize(acl []ACL) (n int64) {
	for _, entry := range acl {
		n += int64(40 + len(entry.Identity.Scheme) + len(entry.Identity.ID))
	}
	return n
}
