package catalog

import (
	"bytes"
	"encoding/hex"
	"iter"
	"slices"
	"strings"
)

// Role is a set of allowed operations. Admin includes Writer, Writer includes Reader, and Operator
// includes all roles.
type Role uint8

// Roles. The values are part of the log format.
const (
	// Reader can read, list and watch.
	Reader Role = 1 + iota
	// Writer can perform the routine writes of a storage engine, which modify partitions, snapshots
	// and offsets.
	Writer
	// Admin can create, alter and drop databases and tables.
	Admin
	// Tablet can register tablet servers and modify the servers that it registered.
	Tablet
	// Operator can administer the cluster and grant permissions.
	Operator
)

var roleNames = [...]string{"none", "reader", "writer", "admin", "tablet", "operator"}

// String returns the lowercase name of the role, such as "reader".
func (r Role) String() string {
	if int(r) < len(roleNames) {
		return roleNames[r]
	}
	return itoa(int64(r))
}

// ClusterWide reports whether the role always applies to the whole cluster, never to a single
// database.
func (r Role) ClusterWide() bool { return r == Tablet || r == Operator }

// AllDatabases is the scope of a permission that applies to every database and to objects outside
// any database.
const AllDatabases = "*"

// Permission is a role in one database or in AllDatabases. For a cluster-wide role, Database is
// always AllDatabases.
type Permission struct {
	Role     Role
	Database string
}

// String returns the role, followed by the database unless the role is cluster-wide.
func (r Permission) String() string {
	if r.Role.ClusterWide() {
		return r.Role.String()
	}
	return r.Role.String() + " " + r.Database
}

func (r Permission) compare(o Permission) int {
	if c := strings.Compare(r.Database, o.Database); c != 0 {
		return c
	}
	return int(r.Role) - int(o.Role)
}

// Token describes a secret that a client uses to authenticate as a principal.
type Token struct {
	// Hash is the SHA-256 of the secret.
	Hash []byte
	// CreateTime and ExpireTime are Unix times. The token is valid only before ExpireTime.
	CreateTime, ExpireTime Millis
}

// ID returns a short identifier for use in listings and in [Revoke]. It reveals nothing about the
// secret.
func (t Token) ID() string { return hex.EncodeToString(t.Hash[:min(6, len(t.Hash))]) }

// Principal is an identity that has permissions. A caller authenticates as a principal by
// presenting either a token or a certificate whose common name is Name. While the cluster has no
// principals, authorization is disabled.
type Principal struct {
	Name string
	// Permissions is sorted and never empty.
	Permissions []Permission
	// Tokens is sorted by hash and may include expired tokens.
	Tokens   []Token
	Revision Revision
	hashed
}

// Allows reports whether p has the given role in the given database. If the database argument is
// AllDatabases, p must have the role in all databases. A nil principal has no permissions.
func (p *Principal) Allows(role Role, database string) bool {
	if p == nil {
		return false
	}
	for _, r := range p.Permissions {
		switch {
		case r.Role == Operator, r.Role == role && r.Database == database:
			return true
		case role.ClusterWide() || r.Role.ClusterWide():
		case r.Role >= role && (r.Database == database || r.Database == AllDatabases):
			return true
		}
	}
	return false
}

// Includes reports whether principal p has every permission that principal o has.
func (p *Principal) Includes(o *Principal) bool {
	return p == o || o == nil || !slices.ContainsFunc(o.Permissions, func(r Permission) bool {
		return !p.Allows(r.Role, r.Database)
	})
}

// AuthorizationEnabled reports whether callers need permissions. Once authorization is enabled, the
// only way to disable it is to create a new cluster from a snapshot that has no principals.
func (s *State) AuthorizationEnabled() bool { return s.principals.len() > 0 }

// Principal returns a principal by name.
func (s *State) Principal(name string) (*Principal, bool) { return s.principals.get(name) }

// Principals returns an iterator over the principals in name order.
func (s *State) Principals() iter.Seq[*Principal] {
	return s.principals.values
}

// Limits of the access control list.
const (
	maxPrincipals = 10_000
	// maxPermissions and maxTokens limit the permissions and tokens of one principal.
	maxPermissions = 1_000
	maxTokens      = 100
	// TokenHashBytes is the size of a token's hash.
	TokenHashBytes = 32
	// MaxTokenTTL is the maximum lifetime of a token, about ten years.
	MaxTokenTTL Millis = 10 * 366 * 86_400_000
)

// Grant gives a permission to a principal. The first grant in a cluster must be for the Operator
// role. It enables authorization for all callers except the cluster's own nodes. The database does
// not have to exist, and the permission remains if the database is dropped.
type Grant struct {
	Principal  string
	Permission Permission
}

func (tx *Txn) grant(c Grant) (Result, *Error) {
	if err := checkPermission(c.Principal, c.Permission); err != nil {
		return Result{}, err
	}
	old, ok := tx.s.principals.get(c.Principal)
	switch {
	case !tx.s.AuthorizationEnabled() && c.Permission.Role != Operator:
		return Result{}, reject(ErrInvalidArgument,
			"the first grant enables authorization, so it must be for the operator role; make %s an operator first",
			tx.actorOr("yourself")).because(ReasonOperatorRequired)
	case !ok && tx.s.principals.len() >= maxPrincipals:
		return Result{}, rejectLimit(ErrTooLarge, maxPrincipals, maxPrincipals+1,
			"too many principals, limit %d", maxPrincipals)
	case !ok:
		old = &Principal{}
	}
	at, found := slices.BinarySearchFunc(old.Permissions, c.Permission, Permission.compare)
	if found {
		return Result{}, nil
	}
	if n := len(old.Permissions); n >= maxPermissions {
		return Result{}, rejectLimit(ErrTooLarge, maxPermissions, uint64(n)+1,
			"principal %s already has the maximum of %d permissions; grant a role on all databases ('%s') instead",
			c.Principal, n, AllDatabases)
	}
	p := *old
	p.Name, p.Revision = c.Principal, tx.rev
	p.Permissions = slices.Insert(slices.Clone(old.Permissions), at, c.Permission)
	tx.putPrincipal(&p)
	return Result{Changed: true}, nil
}

// actorOr returns the principal that sent the command, or the given fallback if the sender is
// unknown.
func (tx *Txn) actorOr(other string) string {
	if tx.actor == "" {
		return other
	}
	return tx.actor
}

func checkPermission(principal string, r Permission) *Error {
	if err := checkPrincipal(principal); err != nil {
		return err
	}
	switch {
	case r.Role < Reader || r.Role > Operator:
		return reject(ErrInvalidArgument, "unknown role %s, want reader, writer, admin, tablet or operator", r.Role)
	case r.Database == AllDatabases:
		return nil
	case r.Role.ClusterWide():
		return reject(ErrInvalidArgument,
			"role %s is cluster-wide: database is %q, want '%s'", r.Role, r.Database, AllDatabases)
	}
	return asError(CheckDatabaseName(r.Database))
}

func checkPrincipal(name string) *Error {
	if name == "" {
		return reject(ErrInvalidArgument, "principal is empty, want a certificate's common name or a name for tokens")
	}
	if name == ZooKeeperActor {
		return reject(ErrInvalidArgument, "principal %q is reserved for ZooKeeper sessions", name)
	}
	return checkString("principal", name, maxNameBytes)
}

// Revoke removes a permission or a token from a principal. If neither Permission nor Token is set,
// it removes the principal. A principal that loses its last permission also loses its tokens. The
// last operator cannot be removed.
type Revoke struct {
	Principal  string
	Permission Opt[Permission]
	Token      string
}

func (tx *Txn) revoke(c Revoke) (Result, *Error) {
	if err := checkPrincipal(c.Principal); err != nil {
		return Result{}, err
	}
	old, ok := tx.s.principals.get(c.Principal)
	if !ok {
		return Result{}, nil
	}
	p := *old
	p.Revision = tx.rev
	switch {
	case c.Token != "":
		p.Tokens = withoutTokens(old.Tokens, func(t Token) bool {
			return t.ID() == c.Token || t.ExpireTime <= tx.s.cluster.Wall
		})
	case c.Permission.Set:
		if err := checkPermission(c.Principal, c.Permission.V); err != nil {
			return Result{}, err
		}
		p.Permissions = slices.DeleteFunc(slices.Clone(old.Permissions), func(r Permission) bool {
			return r == c.Permission.V
		})
	default:
		p.Permissions = nil
	}
	if len(p.Permissions) == len(old.Permissions) && len(p.Tokens) == len(old.Tokens) {
		return Result{}, nil
	}
	if old.operates() && !p.operates() && !tx.hasOtherOperator(old) {
		return Result{}, reject(ErrInvalidArgument,
			"%s is the last operator; grant the operator role to another principal first",
			c.Principal).because(ReasonOperatorRequired)
	}
	if len(p.Permissions) == 0 {
		tx.deletePrincipal(old)
	} else {
		tx.putPrincipal(&p)
	}
	return Result{Changed: true}, nil
}

func withoutTokens(list []Token, gone func(Token) bool) []Token {
	return slices.DeleteFunc(slices.Clone(list), gone)
}

func (p *Principal) operates() bool {
	_, ok := slices.BinarySearchFunc(p.Permissions, Permission{Operator, AllDatabases}, Permission.compare)
	return ok
}

func (tx *Txn) hasOtherOperator(than *Principal) bool {
	for _, p := range tx.s.principals.all {
		if tx.addWork(readRowWork); p != than && p.operates() {
			return true
		}
	}
	return false
}

// AddToken adds a token to a principal. The principal must already have a permission. The token's
// secret is never sent to the cluster.
type AddToken struct {
	Principal string
	// Hash is the SHA-256 of the secret, which must be 256 random bits.
	Hash []byte
	// TTL is the token's lifetime, measured by the wall clock. It must not exceed MaxTokenTTL.
	TTL Millis
}

func (tx *Txn) addToken(c AddToken) (Result, *Error) {
	if err := checkPrincipal(c.Principal); err != nil {
		return Result{}, err
	}
	old, ok := tx.s.principals.get(c.Principal)
	switch {
	case len(c.Hash) != TokenHashBytes:
		return Result{}, reject(ErrInvalidArgument, "token hash has %d bytes, want %d (SHA-256)", len(c.Hash), TokenHashBytes)
	case c.TTL < 1 || c.TTL > MaxTokenTTL:
		return Result{}, reject(ErrInvalidArgument, "token TTL %d ms is out of range 1..%d ms", c.TTL, MaxTokenTTL)
	case !ok:
		return Result{}, reject(ErrInvalidArgument,
			"principal %s has no permissions; grant it a role before creating a token",
			c.Principal).because(ReasonPermissionRequired)
	}
	now := tx.s.cluster.Wall
	p := *old
	p.Revision = tx.rev
	p.Tokens = withoutTokens(old.Tokens, func(t Token) bool { return t.ExpireTime <= now })
	at, found := slices.BinarySearchFunc(p.Tokens, c.Hash, func(t Token, h []byte) int { return bytes.Compare(t.Hash, h) })
	if found {
		return Result{}, nil
	}
	if n := len(p.Tokens); n >= maxTokens {
		return Result{}, rejectLimit(ErrTooLarge, maxTokens, uint64(n)+1,
			"%s already has the maximum of %d tokens: revoke an old token first",
			c.Principal, n).because(ReasonTokenLimit)
	}
	p.Tokens = slices.Insert(p.Tokens, at, Token{Hash: c.Hash, CreateTime: now, ExpireTime: now + c.TTL})
	tx.putPrincipal(&p)
	return Result{Changed: true}, nil
}

// putPrincipal writes a principal. Changes to principals produce no watch events; authorized
// callers list them instead.
func (tx *Txn) putPrincipal(p *Principal) {
	old, _ := tx.s.principals.get(p.Name)
	account(tx, old, p)
	tx.s.principals.set(tx.s.gen, p.Name, p)
}

func (tx *Txn) deletePrincipal(p *Principal) {
	account(tx, p, nil)
	tx.s.principals.delete(tx.s.gen, p.Name)
}

// keepPrincipals copies the current access control list into a restored state, so that a restore
// does not reinstate a revoked permission. If the cluster currently has no principals, the
// snapshot's access control list is used instead.
func (tx *Txn) keepPrincipals(now *State) {
	if !now.AuthorizationEnabled() {
		return
	}
	var restored []*Principal
	for p := range tx.s.Principals() {
		restored = append(restored, p)
	}
	for _, p := range restored {
		tx.deletePrincipal(p)
	}
	for p := range now.Principals() {
		row := *p
		tx.putPrincipal(&row)
	}
}
