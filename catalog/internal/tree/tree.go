// Package tree provides the copy-on-write ordered map that a state shares with later states.
//
// The operations are functions, and the type of the B-tree is hidden in an interface, to keep builds fast. Go
// compiles all methods of a generic type again in every package that can reach it, even through unexported
// fields. For the maps of a state, that is 3,000 functions in each package that uses a stave.Server.
package tree

import (
	"cmp"
	"iter"

	"github.com/tidwall/btree"
)

// Map is an ordered map. The zero value is empty, and concurrent reads are safe.
//
// Every write takes the generation of its transaction. If another generation owns the B-tree, the write first
// copies it in constant time, so earlier copies of the Map do not change.
type Map[K cmp.Ordered, V any] struct {
	root any // nil or *btree.Map[K, V]
	gen  uint64
}

func own[K cmp.Ordered, V any](t *Map[K, V], gen uint64) *btree.Map[K, V] {
	m, ok := t.root.(*btree.Map[K, V])
	switch {
	case !ok:
		m = new(btree.Map[K, V])
	case t.gen != gen:
		m = m.Copy()
	}
	t.root = m
	t.gen = gen
	return m
}

// Get returns the value of k.
func Get[K cmp.Ordered, V any](t *Map[K, V], k K) (v V, ok bool) {
	if m, ok := t.root.(*btree.Map[K, V]); ok {
		return m.Get(k)
	}
	return v, false
}

// Has reports whether t contains k.
func Has[K cmp.Ordered, V any](t *Map[K, V], k K) bool {
	_, ok := Get(t, k)
	return ok
}

// Len returns the number of entries.
func Len[K cmp.Ordered, V any](t *Map[K, V]) int {
	if m, ok := t.root.(*btree.Map[K, V]); ok {
		return m.Len()
	}
	return 0
}

// Set adds or replaces the value of k.
func Set[K cmp.Ordered, V any](t *Map[K, V], gen uint64, k K, v V) { own(t, gen).Set(k, v) }

// Add is like Set, but is faster if k is the highest key, as it is when a snapshot is loaded.
func Add[K cmp.Ordered, V any](t *Map[K, V], gen uint64, k K, v V) {
	m := own(t, gen)
	if last, _, _ := m.Max(); k > last {
		m.Load(k, v)
	} else {
		m.Set(k, v)
	}
}

// Delete removes k, if it exists.
func Delete[K cmp.Ordered, V any](t *Map[K, V], gen uint64, k K) {
	owned := t.root != nil && t.gen == gen
	if owned || Has(t, k) { // a tree is not copied for a missing key
		own(t, gen).Delete(k)
	}
}

// Ascend is like Scan, but starts at the given key, or at the next higher key.
func Ascend[K cmp.Ordered, V any](t *Map[K, V], from K, f func(K, V) bool) {
	if m, ok := t.root.(*btree.Map[K, V]); ok {
		m.Ascend(from, f)
	}
}

// Before returns the value of the highest key that is lower than k.
func Before[K cmp.Ordered, V any](t *Map[K, V], k K) (v V, found bool) {
	if m, ok := t.root.(*btree.Map[K, V]); ok {
		m.Descend(k, func(key K, value V) bool {
			if key == k {
				return true
			}
			v = value
			found = true
			return false
		})
	}
	return v, found
}

// Scan calls f for each entry in key order until f returns false.
func Scan[K cmp.Ordered, V any](t *Map[K, V], f func(K, V) bool) {
	if m, ok := t.root.(*btree.Map[K, V]); ok {
		m.Scan(f)
	}
}

// All returns an iterator over the entries in key order.
func All[K cmp.Ordered, V any](t *Map[K, V]) iter.Seq2[K, V] {
	return func(yield func(K, V) bool) { Scan(t, yield) }
}

// Values returns an iterator over the values in key order.
func Values[K cmp.Ordered, V any](t *Map[K, V]) iter.Seq[V] {
	return func(yield func(V) bool) { Scan(t, func(_ K, v V) bool { return yield(v) }) }
}

// First returns the smallest key and its value.
func First[K cmp.Ordered, V any](t *Map[K, V]) (k K, v V, ok bool) {
	if m, ok := t.root.(*btree.Map[K, V]); ok {
		return m.Min()
	}
	return k, v, false
}
