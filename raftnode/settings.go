package raftnode

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/stavedb/stave/internal/base/healthcode"
)

// Setting is a setting that must have the same value on all members that have it.
type Setting struct {
	// Key identifies the setting among the members. Name is what this node's operator calls it.
	Key, Name string
	// Value is equal for configurations that have the same effect.
	Value string
	// Hidden keeps the value out of messages. Only a salted hash of it leaves the node.
	Hidden bool
}

// SetSettings registers a function that returns this node's current settings, at most 100 of them. QueryActivity
// reports those that differ among the members. The function must not block.
func (m *Monitor) SetSettings(f func() []Setting) { m.activity.settings.Store(&f) }

// saltedSettings returns this node's settings, with hashes instead of the hidden values.
func (a *activity) saltedSettings(salt []byte) []Setting {
	current := a.settings.Load()
	if current == nil {
		return nil
	}

	settings := slices.Clone((*current)())
	for i, s := range settings {
		if s.Hidden {
			hash := hmac.New(sha256.New, salt)
			hash.Write([]byte(s.Value))
			settings[i].Value = hex.EncodeToString(hash.Sum(nil))
		}
	}
	return settings
}

// compareSettings returns the issues of each member. Nothing says which value is intended, so a member has an
// issue unless its value is more common than every other, and the message lists all values.
func compareSettings(members map[string][]Setting) map[string][]HealthIssue {
	ids := slices.Sorted(maps.Keys(members))
	groups := map[string]valueGroups{}
	for _, id := range ids {
		for _, s := range members[id] {
			groups[s.Key] = groups[s.Key].add(s.Value, id)
		}
	}

	issues := map[string][]HealthIssue{}
	for _, id := range ids {
		for _, s := range members[id] {
			if groups[s.Key].prevails(s.Value) {
				continue
			}
			message := fmt.Sprintf("the members differ in %s: %s; configure all of them alike",
				s.Name, groups[s.Key].describe(s.Hidden))
			issues[id] = append(issues[id], HealthIssue{Code: healthcode.Config, Message: message})
		}
	}
	return issues
}

// valueGroups divides the members by their value of one setting.
type valueGroups []valueGroup

type valueGroup struct {
	value   string
	members []string
}

func (groups valueGroups) index(value string) int {
	return slices.IndexFunc(groups, func(g valueGroup) bool { return g.value == value })
}

func (groups valueGroups) add(value, member string) valueGroups {
	i := groups.index(value)
	if i < 0 {
		return append(groups, valueGroup{value: value, members: []string{member}})
	}
	groups[i].members = append(groups[i].members, member)
	return groups
}

// prevails reports whether more members have the value than any other value.
func (groups valueGroups) prevails(value string) bool {
	own := groups[groups.index(value)]
	return !slices.ContainsFunc(groups, func(g valueGroup) bool {
		return g.value != value && len(g.members) >= len(own.members)
	})
}

func (groups valueGroups) describe(hidden bool) string {
	var parts []string
	for i, g := range groups {
		value := g.value
		switch {
		case hidden && i == 0:
			value = "one value"
		case hidden:
			value = "another"
		}
		parts = append(parts, value+" on "+strings.Join(g.members, " and "))
	}
	return strings.Join(parts, ", ")
}
