package catalog

import (
	"bytes"
	"slices"
	"strings"
	"testing"
)

func tokenHash(b byte) []byte { return bytes.Repeat([]byte{b}, TokenHashBytes) }

func right(role Role, db string) Permission { return Permission{role, db} }

// The first grant must be the Operator role, and the last operator cannot be removed.
func TestAccess_FirstAndLastOperator(t *testing.T) {
	h := newHistory(t)
	h.env.Actor = "ann"
	if h.last.AuthorizationEnabled() {
		t.Fatal("authorization is enabled in a new state, want it disabled")
	}
	h.mustReject(ErrInvalidArgument, Grant{"bob", right(Reader, "shop")}, "make ann an operator")
	h.mustReject(ErrInvalidArgument, AddToken{"ann", tokenHash(1), 1000}, "has no permissions")
	h.must(Grant{"ann", right(Operator, AllDatabases)})
	if !h.last.AuthorizationEnabled() {
		t.Fatal("authorization is disabled after the first grant, want it enabled")
	}
	h.unchanged(Grant{"ann", right(Operator, AllDatabases)})
	h.must(Grant{"ann", right(Reader, "shop")})
	h.mustReject(ErrInvalidArgument, Revoke{Principal: "ann"}, "last operator")
	h.mustReject(ErrInvalidArgument, Revoke{Principal: "ann", Permission: Some(right(Operator, AllDatabases))},
		"last operator")
	h.must(Grant{"bob", right(Operator, AllDatabases)})
	h.must(Revoke{Principal: "ann", Permission: Some(right(Operator, AllDatabases))})
	h.mustReject(ErrInvalidArgument, Revoke{Principal: "bob"}, "last operator")
	h.must(Revoke{Principal: "ann"})
	if _, ok := h.last.Principal("ann"); ok {
		t.Error("principal ann exists after losing all permissions, want it removed")
	}
	h.unchanged(Revoke{Principal: "ann"})
	reload(t, h.last)
}

// Each rejection identifies the invalid value.
func TestAccess_Rejections(t *testing.T) {
	h := newHistory(t)
	h.must(Grant{"ann", right(Operator, AllDatabases)})
	for _, c := range []struct {
		cmd  Command
		code Code
		text string
	}{
		{Grant{"", right(Reader, "a")}, ErrInvalidArgument, "principal is empty"},
		{Grant{strings.Repeat("x", maxNameBytes+1), right(Reader, "a")}, ErrTooLarge, "principal has"},
		{Grant{"bob", right(0, "a")}, ErrInvalidArgument, "role none"},
		{Grant{"bob", right(6, "a")}, ErrInvalidArgument, "role 6"},
		{Grant{"bob", right(Reader, "")}, ErrInvalidDatabase, ""},
		{Grant{"bob", right(Reader, "a.b")}, ErrInvalidDatabase, "a.b"},
		{Grant{"bob", right(Tablet, "a")}, ErrInvalidArgument, "want '*'"},
		{Revoke{Principal: ""}, ErrInvalidArgument, "principal is empty"},
		{Revoke{Principal: "ann", Permission: Some(right(9, "a"))}, ErrInvalidArgument, "role 9"},
		{AddToken{"ann", tokenHash(1)[1:], 1}, ErrInvalidArgument, "31 bytes"},
		{AddToken{"ann", tokenHash(1), 0}, ErrInvalidArgument, "TTL 0 ms"},
		{AddToken{"ann", tokenHash(1), MaxTokenTTL + 1}, ErrInvalidArgument, "out of range 1.."},
		{AddToken{"bob", tokenHash(1), 1}, ErrInvalidArgument, "bob has no permissions"},
	} {
		h.mustReject(c.code, c.cmd, c.text)
	}
	for i := range maxTokens {
		h.must(AddToken{"ann", tokenHash(byte(i)), 1000})
	}
	h.mustReject(ErrTooLarge, AddToken{"ann", tokenHash(200), 1000}, "revoke")
}

// Adding a token removes expired tokens. Revoking a principal's last permission removes all of its
// tokens.
func TestAccess_Tokens(t *testing.T) {
	h := newHistory(t)
	h.must(Grant{"ann", right(Operator, AllDatabases)})
	h.must(Grant{"bob", right(Reader, "shop")})
	ids := func() (out []string) {
		p, _ := h.last.Principal("bob")
		for _, x := range p.Tokens {
			out = append(out, x.ID()[:2])
		}
		return out
	}
	h.must(AddToken{"bob", tokenHash(2), 1000})
	h.must(AddToken{"bob", tokenHash(1), 5000})
	h.unchanged(AddToken{"bob", tokenHash(1), 5000})
	h.env.Wall += 1000
	if got := ids(); !slices.Equal(got, []string{"01", "02"}) {
		t.Errorf("token IDs = %v, want [01 02]", got)
	}
	h.must(AddToken{"bob", tokenHash(3), 5000})
	if got := ids(); !slices.Equal(got, []string{"01", "03"}) {
		t.Errorf("token IDs after one token expired = %v, want [01 03]", got)
	}
	h.must(Revoke{Principal: "bob", Token: Token{Hash: tokenHash(1)}.ID()})
	if got := ids(); !slices.Equal(got, []string{"03"}) {
		t.Errorf("unexpected tokens after one was revoked: %v", got)
	}
	h.must(Revoke{Principal: "bob", Permission: Some(right(Reader, "shop"))})
	h.must(Grant{"bob", right(Reader, "shop")})
	if got := ids(); got != nil {
		t.Errorf("tokens after a new grant = %v, want none", got)
	}
}

// TestPrincipal_Allows covers every role in every scope.
func TestPrincipal_Allows(t *testing.T) {
	roles := []Role{Reader, Writer, Admin, Tablet, Operator}
	for _, c := range []struct {
		have Permission
		// These fields list the roles that are allowed in the granted database, in another
		// database, and for objects outside any database.
		own, other, all []Role
	}{
		{right(Reader, "a"), roles[:1], nil, nil},
		{right(Writer, "a"), roles[:2], nil, nil},
		{right(Admin, "a"), roles[:3], nil, nil},
		{right(Reader, AllDatabases), roles[:1], roles[:1], roles[:1]},
		{right(Admin, AllDatabases), roles[:3], roles[:3], roles[:3]},
		{right(Tablet, AllDatabases), nil, nil, roles[3:4]},
		{right(Operator, AllDatabases), roles, roles, roles},
	} {
		p := &Principal{Permissions: []Permission{c.have}}
		for db, want := range map[string][]Role{"a": c.own, "b": c.other, AllDatabases: c.all} {
			for _, role := range roles {
				if got := p.Allows(role, db); got != slices.Contains(want, role) {
					t.Errorf("with permission %s, Allows(%s, %s) = %v, want the opposite", c.have, role, db, got)
				}
			}
		}
	}
	if (*Principal)(nil).Allows(Reader, "a") {
		t.Error("Allows(Reader) = true for a nil principal, want false")
	}
	wide, narrow := &Principal{Permissions: []Permission{right(Writer, AllDatabases)}}, &Principal{
		Permissions: []Permission{right(Reader, "a"), right(Writer, "b")},
	}
	if !wide.Includes(narrow) || narrow.Includes(wide) || !narrow.Includes(nil) {
		t.Error("Principal.Includes() returned the wrong result")
	}
}

// A restore does not bring back a revoked permission. If the cluster has no grants, it adopts the
// grants in the snapshot.
func TestAccess_Restore(t *testing.T) {
	old := newHistory(t)
	old.must(Grant{"ann", right(Operator, AllDatabases)})
	old.must(Grant{"bob", right(Admin, AllDatabases)})
	for name, closed := range map[string]bool{"with grants": true, "without": false} {
		t.Run(name, func(t *testing.T) {
			h := newHistory(t)
			if closed {
				h.must(Grant{"cid", right(Operator, AllDatabases)})
			}
			h.restoreWith(CommitRestore{Incarnation: Incarnation{9, 9}}, old.last)
			var got []string
			for p := range h.last.Principals() {
				got = append(got, p.Name)
			}
			want := []string{"ann", "bob"}
			if closed {
				want = []string{"cid"}
			}
			if !slices.Equal(got, want) {
				t.Errorf("principals = %v, want %v", got, want)
			}
		})
	}
}

// Tablet server and client records store the principal that registered them.
func TestOwner(t *testing.T) {
	h := newHistory(t)
	h.env.Actor = "ann"
	h.must(RegisterServer{ID: 1, DirectoryID: "d", Listeners: []string{"h:1"}, TTL: 10_000})
	id, _ := func() (uint64, bool) { r := h.must(RegisterClient{}); return r.FirstID() }()
	s, _ := h.last.Server(1)
	c, _ := h.last.Client(ClientID(id))
	if s.Owner != "ann" || c.Owner != "ann" {
		t.Errorf("server owner = %q, client owner = %q, want ann for both", s.Owner, c.Owner)
	}
}

// FuzzAccess checks that the access list keeps its invariants after any sequence of grants and
// revocations, and that Allows agrees with the granted permissions.
func FuzzAccess(f *testing.F) {
	f.Add([]byte("\x00\x05*\x00\x01a\x01\x05*"), "ann")
	f.Add([]byte("\x00\x05*\x02\x01a\x04\x01a\x03\x01a"), "b\xffb")
	f.Fuzz(func(t *testing.T, steps []byte, name string) {
		tx := NewState().Begin()
		rev := Revision(0)
		for len(steps) >= 3 && rev < 50 {
			who := []string{"ann", name}[steps[0]>>1&1]
			r := right(Role(steps[1]%8), string(steps[2:3]))
			var cmd Command = Grant{who, r}
			switch steps[0] & 5 {
			case 1:
				cmd = Revoke{Principal: who, Permission: Some(r)}
			case 4:
				cmd = AddToken{who, bytes.Repeat(steps[1:2], TokenHashBytes), Millis(steps[2])}
			case 5:
				cmd = Revoke{Principal: who, Token: Token{Hash: bytes.Repeat(steps[1:2], TokenHashBytes)}.ID()}
			}
			steps = steps[3:]
			rev++
			closed := tx.View().AuthorizationEnabled()
			res, ev := tx.Apply(rev, Envelope{Wall: Millis(rev) * 10, Actor: name}, cmd)
			if err := tx.View().Check(); err != nil || ev != nil || closed && !tx.View().AuthorizationEnabled() {
				t.Fatalf("after %+v: Check() = %v, event = %v, authorization enabled = %v; want a valid state and no event", cmd,
					err, ev, tx.View().AuthorizationEnabled())
			}
			if g, ok := cmd.(Grant); ok && res.Code == Done {
				if p, _ := tx.View().Principal(who); !p.Allows(g.Permission.Role, g.Permission.Database) {
					t.Fatalf("permission %s was granted to %q, but Allows returned false", g.Permission, who)
				}
			}
		}
	})
}
