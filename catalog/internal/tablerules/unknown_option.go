package tablerules

import (
	"maps"
	"slices"
	"strings"

	"github.com/stavedb/stave/catalog"
)

// propIntended is a custom property that lists unknown keys that are not mistakes, separated by commas. It is part of
// the table, so that later changes and imports accept these keys too.
const propIntended = "stave.uninterpreted"

// reservedTopics are the beginnings of the folded keys on which only Stave acts. Storing another option among them would
// suggest a behavior that nothing implements.
var reservedTopics = []string{"autopartition", "bucket", "partitionkey", "primarykey", "replication", "snapshot"}

// knownKey is a key of propertyRules.
type knownKey struct{ name, folded string }

// knownKeys is sorted, so that every node suggests the same key.
var knownKeys = sortKnownKeys()

func sortKnownKeys() (keys []knownKey) {
	for _, name := range slices.Sorted(maps.Keys(propertyRules)) {
		keys = append(keys, knownKey{name: name, folded: foldKey(name)})
	}
	return keys
}

// foldKey returns a key without its prefix and separators, in lowercase.
func foldKey(key string) string {
	return strings.Map(func(r rune) rune {
		if strings.ContainsRune(".-_ ", r) {
			return -1
		}
		return r
	}, strings.ToLower(strings.TrimPrefix(key, tablePropertyPrefix)))
}

// IsUnknownOption reports whether a key has the prefix of table properties, but no rule.
func IsUnknownOption(key string) bool {
	_, isKnown := propertyRules[key]
	return isTableProperty(key) && !isKnown
}

func intendedKeys(t *catalog.Table) map[string]bool {
	list, _ := catalog.PropertyValue(t.CustomProperties, propIntended)
	keys := map[string]bool{}
	for key := range strings.SplitSeq(list, ",") {
		keys[strings.TrimSpace(key)] = true
	}
	return keys
}

// checkUnknownOption decides on a key that is not in propertyRules. Stave stores it for other systems, with two
// exceptions. An option that is meant to change routing is always rejected. One that looks like a mistake is rejected
// unless the table lists it as intended.
func checkUnknownOption(p catalog.Property, isIntended bool) *catalog.Error {
	if err := checkRoutingOption(p); err != nil {
		return err
	}

	key := p.Key
	folded := foldKey(key)
	if !isTableProperty(key) || folded == "" {
		return reject(catalog.ErrInvalidConfig, "'%s' is not a table property", key)
	}
	if isIntended {
		return nil
	}

	hint := describeMistake(key, folded)
	if hint == "" {
		return nil
	}
	return reject(catalog.ErrInvalidConfig,
		"'%s' is not a known table property; %s; to store it without effect in Stave, list it in the custom property '%s'",
		key, hint, propIntended)
}

// describeMistake returns what may have been meant by an unknown key, or "" if it does not look like a mistake.
func describeMistake(key, folded string) string {
	if nearest := findNearestKey(key, folded); nearest != "" {
		return "the nearest one is '" + nearest + "'"
	}

	i := slices.IndexFunc(reservedTopics, func(topic string) bool { return strings.HasPrefix(folded, topic) })
	if i < 0 {
		return ""
	}

	var related []string
	for _, known := range knownKeys {
		if strings.HasPrefix(known.folded, reservedTopics[i]) {
			related = append(related, known.name)
		}
	}

	const notProperties = "the bucket count and the keys of a table are not properties"
	if len(related) == 0 {
		return notProperties
	}
	hint := "the related ones are " + strings.Join(related, ", ")
	if reservedTopics[i] == "bucket" {
		return notProperties + "; " + hint
	}
	return hint
}

// findNearestKey returns the known key of which key is a misspelling, or which only adds ".enabled", or "".
func findNearestKey(key, folded string) string {
	if _, isSwitch := propertyRules[key+".enabled"]; isSwitch {
		return key + ".enabled"
	}

	// A short key is close to unrelated ones, as "row.ttl" is to "log.ttl".
	const shortKeyBytes = 8
	maxEdits := 2
	if len(folded) < shortKeyBytes {
		maxEdits = 1
	}

	for edits := range maxEdits + 1 {
		for _, known := range knownKeys {
			if isWithinEdits(folded, known.folded, edits) {
				return known.name
			}
		}
	}
	return ""
}

// isWithinEdits reports whether at most n insertions, deletions, substitutions and swaps of adjacent bytes turn a
// into b. It takes linear time for a fixed n, because one command can have thousands of keys.
func isWithinEdits(a, b string, n int) bool {
	if max(len(a)-len(b), len(b)-len(a)) > n {
		return false
	}

	for a != "" && b != "" && a[0] == b[0] {
		a = a[1:]
		b = b[1:]
	}
	if a == "" || b == "" {
		return true // the rest is the difference in length
	}
	if n == 0 {
		return false
	}

	isSwapped := len(a) > 1 && len(b) > 1 && a[0] == b[1] && a[1] == b[0]
	if isSwapped && isWithinEdits(a[2:], b[2:], n-1) {
		return true
	}
	return isWithinEdits(a[1:], b[1:], n-1) || isWithinEdits(a[1:], b, n-1) || isWithinEdits(a, b[1:], n-1)
}
