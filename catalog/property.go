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

// setProperty returns a sorted copy of list with p added or replaced.
func setProperty(list []Property, p Property) []Property { return putProperty(slices.Clone(list), p) }

// putProperty is like setProperty, but modifies the list.
func putProperty(list []Property, p Property) []Property {
	i, found := findProperty(list, p.Key)
	if found {
		list[i] = p
		return list
	}
	return slices.Insert(list, i, p)
}

// alterProperties sets the properties in the set argument, removes the keys in the reset argument,
// and then checks the limits. It checks the number of changes first, because the running time is
// quadratic in that number.
func alterProperties(list, set []Property, reset []string) ([]Property, *Error) {
	if n := len(reset); n > maxProperties {
		return nil, rejectLimit(ErrTooLarge, maxProperties, uint64(n),
			"%d properties to reset exceed the limit of %d", n, maxProperties)
	}
	set, err := sortedProperties("properties to set", set)
	if err != nil {
		return nil, err
	}
	list = slices.Clone(list)
	for _, p := range set {
		list = putProperty(list, p)
	}
	for _, k := range reset {
		if i, found := findProperty(list, k); found {
			list = slices.Delete(list, i, i+1)
		}
	}
	if len(list) > maxProperties {
		return nil, rejectLimit(ErrTooLarge, maxProperties, uint64(len(list)), "%d properties exceed the limit of %d",
			len(list), maxProperties)
	}
	return append([]Property(nil), list...), nil // without spare capacity, and nil if it is empty
}

// sortedProperties validates a property list and returns a copy sorted by key.
func sortedProperties(field string, in []Property) ([]Property, *Error) {
	if len(in) > maxProperties {
		return nil, rejectLimit(ErrTooLarge, maxProperties, uint64(len(in)), "%d %s exceed the limit of %d", len(in),
			field, maxProperties)
	}
	var out []Property
	for _, p := range in {
		if err := checkProperty(field, p); err != nil {
			return nil, err
		}
		i, found := findProperty(out, p.Key)
		if found {
			return nil, reject(ErrInvalidConfig, "%s: duplicate key %q", field, p.Key)
		}
		out = slices.Insert(out, i, p)
	}
	return out, nil
}

func checkProperty(field string, p Property) *Error {
	if p.Key == "" {
		return reject(ErrInvalidConfig, "%s: a key is empty", field)
	}
	if err := checkString(field+": key", p.Key, maxNameBytes); err != nil {
		return err
	}
	return checkString(field+": value of "+p.Key, p.Value, maxPropertyBytes)
}
