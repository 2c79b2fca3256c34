package catalog

import (
	"slices"
	"strings"
)

// Property is a key with a value. Property lists in rows are sorted by key and have no duplicate
// keys.
type Property struct{ Key, Value string }

func findProperty(list []Property, key string) (int, bool) {
	return slices.BinarySearchFunc(list, key, func(p Property, k string) int { return strings.Compare(p.Key, k) })
}

// PropertyValue returns the value of a key in a sorted list.
func PropertyValue(list []Property, key string) (string, bool) {
	if i, ok := findProperty(list, key); ok {
		return list[i].Value, true
	}
	return "", false
}
