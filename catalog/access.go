package catalog

import (
	"bytes"
	"encoding/hex"
	"iter"
	"slices"
	"strings"
)

// Role is what a right lets its principal do. Admin includes Writer, Writer includes
// Reader, and Operator includes everything.
type Role uint8

// Roles. Frozen: log format v1.
const (
	// Reader reads, lists and watches.
	Reader Role = 1 + iota
	// Writer does the regular work of engines: partitions, snapshots, offsets.
	Writer
	// Admin makes, alters and drops databases and tables.
	Admin
	// Tablet registers tablet servers, and changes the servers that it registered.
	Tablet
	// Operator runs the cluster and grants rights.
	Operator
)

var roleNames = [...]string{"none", "reader", "writer", "admin", "tablet", "operator"}

// String returns the role as the command line writes it.
func (r Role) String() string {
	if int(r) < len(roleNames) {
		return roleNames[r]
	}
	return itoa(int64(r))
}

// Everywhere reports whether the role holds for the cluster and never for one database.
func (r Role) Everywhere() bool { return r == Tablet || r == Operator }

// AllDatabases is the database of a right that holds in every database, and for objects
// that belong to no database.
const AllDatabases = "*"

// Right is a role in one database, or in AllDatabases. If the role holds Everywhere,
// Database is always AllDatabases.
type Right struct {
	Role     Role
	Database string
}

// String returns the right as the command line takes it.
func (r Right) String() string {
	if r.Role.Everywhere() {
		return r.Role.String()
	}
	return r.Role.String() + " " + r.Database
}

func (r Right) compare(o Right) int {
	if c := strings.Compare(r.Database, o.Database); c != 0 {
		return c
	}
	return int(r.Role) - int(o.Role)
}

// Token describes a secret with which a program authenticates as a principal.
type Token struct {
	// Hash is the SHA-256 of the secret.
	Hash []byte
	// Created and Ends are wall times; the token is invalid from Ends on.
	Created, Ends Millis
}

// ID names the token in lists and to Revoke. It reveals nothing about the secret.
func (t Token) ID() string { return hex.EncodeToString(t.Hash[:min(6, len(t.Hash))]) }

// Principal is an identity with rights: the common name of certificates, and the owner
// of tokens. While the cluster has no principals, every caller may do everything.
type Principal struct {
	Name string
	// Rights are sorted and never empty.
	Rights []Right
	// Tokens are sorted by hash. Expired tokens may be among them.
	Tokens   []Token
	Revision Revision
	hashed
}

// Allows reports whether one of the rights includes a role in a database, or in all
// databases if database is AllDatabases. A nil principal is allowed nothing.
func (p *Principal) Allows(role Role, database string) bool {
	if p == nil {
		return false
	}
	for _, r := range p.Rights {
		switch {
		case r.Role == Operator, r.Role == role && r.Database == database:
			return true
		case role.Everywhere() || r.Role.Everywhere():
		case r.Role >= role && (r.Database == database || r.Database == AllDatabases):
			return true
		}
	}
	return false
}

// Includes reports whether p may do everything that o may.
func (p *Principal) Includes(o *Principal) bool {
	return p == o || o == nil || !slices.ContainsFunc(o.Rights, func(r Right) bool { return !p.Allows(r.Role, r.Database) })
}

// RequiresRights reports whether callers need rights. Once true, it becomes false again only if a
// cluster whose state was lost is restored.
func (s *State) RequiresRights() bool { return s.principals.len() > 0 }

// Principal returns a principal by name.
func (s *State) Principal(name string) (*Principal, bool) { return s.principals.get(name) }

// Principals returns an iterator over the principals in name order.
func (s *State) Principals() iter.Seq[*Principal] {
	return s.principals.values
}

// Bounds of the access list.
const (
	maxPrincipals = 10_000
	// maxRights and maxTokens apply to one principal.
	maxRights = 1_000
	maxTokens = 100
	// TokenHashBytes is the size of a token's hash.
	TokenHashBytes = 32
	// MaxTokenTTL is how long a token may live: ten years.
	MaxTokenTTL Millis = 10 * 366 * 86_400_000
)

func (tx *Txn) grant(c Grant) (Result, *Error) {
	if err := checkRight(c.Principal, c.Right); err != nil {
		return Result{}, err
	}
	old, ok := tx.s.principals.get(c.Principal)
	switch {
	case !tx.s.RequiresRights() && c.Right.Role != Operator:
		return Result{}, refuse(ErrInvalidArgument, "no right was granted yet, so every certificate may do everything; the first grant ends that and must make an operator: "+
			"run 'stave access grant %s operator' first", tx.actorOr("YOUR-NAME"))
	case !ok && tx.s.principals.len() >= maxPrincipals:
		return Result{}, refuseLimit(ErrTooLarge, maxPrincipals, maxPrincipals+1, "%d principals have rights, as many as may", maxPrincipals)
	case !ok:
		old = &Principal{}
	}
	at, found := slices.BinarySearchFunc(old.Rights, c.Right, Right.compare)
	if found {
		return Result{}, nil
	}
	if n := len(old.Rights); n >= maxRights {
		return Result{}, refuseLimit(ErrTooLarge, maxRights, uint64(n)+1, "%s has %d rights, as many as one may: grant a role in all databases, '%s'",
			c.Principal, n, AllDatabases)
	}
	p := *old
	p.Name, p.Revision = c.Principal, tx.rev
	p.Rights = slices.Insert(slices.Clone(old.Rights), at, c.Right)
	tx.putPrincipal(&p)
	return Result{Changed: true}, nil
}

// actorOr returns the sender of the command, or other if the sender is not known.
func (tx *Txn) actorOr(other string) string {
	if tx.actor == "" {
		return other
	}
	return tx.actor
}

func checkRight(principal string, r Right) *Error {
	if err := checkPrincipal(principal); err != nil {
		return err
	}
	switch {
	case r.Role < Reader || r.Role > Operator:
		return refuse(ErrInvalidArgument, "role %s is not known, want reader, writer, admin, tablet or operator", r.Role)
	case r.Database == AllDatabases:
		return nil
	case r.Role.Everywhere():
		return refuse(ErrInvalidArgument, "database of role %s is %q, want '%s': the role is not of one database", r.Role, r.Database, AllDatabases)
	}
	return checkDatabaseName(r.Database)
}

func checkPrincipal(name string) *Error {
	if name == "" {
		return refuse(ErrInvalidArgument, "principal is empty, want the common name of a certificate, or a name for tokens")
	}
	return checkText("principal", name, maxNameBytes)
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
		p.Tokens = withoutTokens(old.Tokens, func(t Token) bool { return t.ID() == c.Token || t.Ends <= tx.s.cluster.Wall })
	case c.Right.Set:
		if err := checkRight(c.Principal, c.Right.V); err != nil {
			return Result{}, err
		}
		p.Rights = slices.DeleteFunc(slices.Clone(old.Rights), func(r Right) bool { return r == c.Right.V })
	default:
		p.Rights = nil
	}
	if len(p.Rights) == len(old.Rights) && len(p.Tokens) == len(old.Tokens) {
		return Result{}, nil
	}
	if old.operates() && !p.operates() && tx.s.operators() == 1 {
		return Result{}, refuse(ErrInvalidArgument, "%s is the last operator, and somebody must be: run 'stave access grant NAME operator' for another one first", c.Principal)
	}
	if len(p.Rights) == 0 {
		tx.deletePrincipal(old)
	} else {
		tx.putPrincipal(&p)
	}
	return Result{Changed: true}, nil
}

func withoutTokens(list []Token, gone func(Token) bool) []Token {
	return slices.DeleteFunc(slices.Clone(list), gone)
}

func (p *Principal) operates() bool { return p.Allows(Operator, AllDatabases) }

// operators counts the principals that have the Operator role.
func (s *State) operators() (n int) {
	for _, p := range s.principals.all {
		if p.operates() {
			n++
		}
	}
	return n
}

func (tx *Txn) addToken(c AddToken) (Result, *Error) {
	if err := checkPrincipal(c.Principal); err != nil {
		return Result{}, err
	}
	old, ok := tx.s.principals.get(c.Principal)
	switch {
	case len(c.Hash) != TokenHashBytes:
		return Result{}, refuse(ErrInvalidArgument, "hash of a token has %d bytes, want the %d of SHA-256", len(c.Hash), TokenHashBytes)
	case c.TTL < 1 || c.TTL > MaxTokenTTL:
		return Result{}, refuse(ErrInvalidArgument, "ttl %d ms of a token is not in 1..%d ms", c.TTL, MaxTokenTTL)
	case !ok:
		return Result{}, refuse(ErrInvalidArgument, "%s has no right that a token could carry: run 'stave access grant %s ROLE DATABASE' first", c.Principal, c.Principal)
	}
	now := tx.s.cluster.Wall
	p := *old
	p.Revision = tx.rev
	p.Tokens = withoutTokens(old.Tokens, func(t Token) bool { return t.Ends <= now })
	at, found := slices.BinarySearchFunc(p.Tokens, c.Hash, func(t Token, h []byte) int { return bytes.Compare(t.Hash, h) })
	if found {
		return Result{}, nil
	}
	if n := len(p.Tokens); n >= maxTokens {
		return Result{}, refuseLimit(ErrTooLarge, maxTokens, uint64(n)+1, "%s already has the maximum of %d tokens: revoke an old token first",
			c.Principal, n).because(ReasonTokenLimit)
	}
	p.Tokens = slices.Insert(p.Tokens, at, Token{Hash: c.Hash, Created: now, Ends: now + c.TTL})
	tx.putPrincipal(&p)
	return Result{Changed: true}, nil
}

// putPrincipal writes a row. Watchers receive no event for principals, written or
// deleted: callers with the right to see them read the list.
func (tx *Txn) putPrincipal(p *Principal) {
	old, _ := tx.s.principals.get(p.Name)
	account(tx, old, p)
	tx.s.principals.set(tx.s.gen, p.Name, p)
}

func (tx *Txn) deletePrincipal(p *Principal) {
	account(tx, p, nil)
	tx.s.principals.delete(tx.s.gen, p.Name)
}

// keepPrincipals gives a restored state the current access list: a right that was revoked
// since the snapshot must not come back. A cluster without principals takes the snapshot's
// list.
func (tx *Txn) keepPrincipals(now *State) {
	if !now.RequiresRights() {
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
