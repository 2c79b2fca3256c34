package state

import (
	"fmt"
	"maps"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/opcode"
)

// modelPrincipal stores the permissions of a principal and the expiry time of each of its tokens.
type modelPrincipal struct {
	rights map[string]bool // keys such as "reader shop"
	tokens map[string]uint64
}

func (p *modelPrincipal) dump(name string) string {
	return fmt.Sprint("principal ", name, slices.Sorted(maps.Keys(p.rights)), p.tokens)
}

func dumpPrincipal(p *catalog.Principal) string {
	m := modelPrincipal{rights: map[string]bool{}, tokens: map[string]uint64{}}
	for _, r := range p.Permissions {
		m.rights[r.String()] = true
	}
	for _, t := range p.Tokens {
		m.tokens[t.ID()] = uint64(t.ExpireTime)
	}
	return m.dump(p.Name)
}

const modelOperator = "operator"

func (m *model) grant(c catalog.Grant) outcome {
	right := c.Permission.String()
	if len(m.principals) == 0 && right != modelOperator {
		return no(catalog.ErrInvalidArgument)
	}
	p := m.principals[c.Principal]
	if p == nil {
		p = &modelPrincipal{rights: map[string]bool{}, tokens: map[string]uint64{}}
		m.principals[c.Principal] = p
	}
	had := p.rights[right]
	p.rights[right] = true
	return outcome{Changed: !had}
}

func (m *model) revoke(c catalog.Revoke) outcome {
	p := m.principals[c.Principal]
	if p == nil {
		return outcome{}
	}
	if c.TokenID != "" {
		before := len(p.tokens)
		maps.DeleteFunc(p.tokens, func(id string, ends uint64) bool { return id == c.TokenID || ends <= m.wall })
		return outcome{Changed: len(p.tokens) < before}
	}

	left := map[string]bool{}
	if c.Permission.Set {
		left = maps.Clone(p.rights)
		delete(left, c.Permission.V.String())
	}
	if len(left) == len(p.rights) {
		return outcome{}
	}

	operators := 0
	for _, q := range m.principals {
		if q.rights[modelOperator] {
			operators++
		}
	}

	if operators == 1 && p.rights[modelOperator] && !left[modelOperator] {
		return no(catalog.ErrInvalidArgument)
	}

	p.rights = left
	if len(left) == 0 {
		delete(m.principals, c.Principal)
	}
	return outcome{Changed: true}
}

func (m *model) addToken(c catalog.AddToken) outcome {
	p := m.principals[c.Principal]
	if p == nil {
		return no(catalog.ErrInvalidArgument)
	}
	id := catalog.Token{Hash: c.Hash}.ID()
	if p.tokens[id] > m.wall {
		return outcome{}
	}
	maps.DeleteFunc(p.tokens, func(_ string, ends uint64) bool { return ends <= m.wall })
	p.tokens[id] = m.wall + uint64(c.TTL)
	return outcome{Changed: true}
}

func (r *modelRun) accessCommand(kind catalog.Kind) catalog.Command {
	who := r.pick("principal", "ann", "bob", "cid")
	hash := make([]byte, catalog.TokenHashBytes)
	hash[0] = byte(r.between(1, 3))
	right := catalog.Permission{Role: catalog.Role(r.between(1, 5)), Database: catalog.AllDatabases}
	if !right.Role.ClusterWide() && r.coin("one database") {
		right.Database = r.pick("db", "a", "b")
	}
	if right.Role <= catalog.Writer && r.coin("keys") {
		right = catalog.KeyPermission(right.Role, r.pick("prefix", "", "a", "a/"))
	}

	switch {
	case kind == opcode.Grant:
		return catalog.Grant{Principal: who, Permission: right}
	case kind == opcode.AddToken:
		return catalog.AddToken{Principal: who, Hash: hash, TTL: one(r, []catalog.Millis{1, 6_000, 5_000_000})}
	case r.between(0, 3) == 0:
		return catalog.Revoke{Principal: who, TokenID: catalog.Token{Hash: hash}.ID()}
	case r.between(0, 3) == 0:
		return catalog.Revoke{Principal: who}
	}
	return catalog.Revoke{Principal: who, Permission: catalog.Some(right)}
}
