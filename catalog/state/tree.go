package state

import (
	"cmp"

	"github.com/tidwall/btree"
)

// tree is a copy-on-write ordered map that a state shares with later states. The gen field is the
// generation of the transaction that owns the tree. Any other transaction copies the tree, in
// constant time, before writing to it. Concurrent reads are safe.
type tree[K cmp.Ordered, V any] struct {
	m   *btree.Map[K, V]
	gen uint64
}

func (t *tree[K, V]) own(gen uint64) *btree.Map[K, V] {
	switch {
	case t.m == nil:
		t.m = new(btree.Map[K, V])
	case t.gen != gen:
		t.m = t.m.Copy()
	}
	t.gen = gen
	return t.m
}

func (t *tree[K, V]) get(k K) (V, bool) {
	if t.m == nil {
		var zero V
		return zero, false
	}
	return t.m.Get(k)
}

func (t *tree[K, V]) has(k K) bool {
	_, ok := t.get(k)
	return ok
}

func (t *tree[K, V]) len() int {
	if t.m == nil {
		return 0
	}
	return t.m.Len()
}

func (t *tree[K, V]) set(gen uint64, k K, v V) { t.own(gen).Set(k, v) }

// add is like set, but is faster if k is the highest key, as it is when a snapshot is loaded.
func (t *tree[K, V]) add(gen uint64, k K, v V) {
	m := t.own(gen)
	if last, _, _ := m.Max(); k > last {
		m.Load(k, v)
	} else {
		m.Set(k, v)
	}
}

func (t *tree[K, V]) delete(gen uint64, k K) {
	if t.m != nil && t.gen == gen || t.has(k) { // a tree is not copied for a missing key
		t.own(gen).Delete(k)
	}
}

// ascend calls f for each entry in key order until f returns false. It starts at the given key, or
// at the next higher key.
func (t *tree[K, V]) ascend(from K, f func(K, V) bool) {
	if t.m != nil {
		t.m.Ascend(from, f)
	}
}

// The all method is an iterator over the entries in key order.
func (t *tree[K, V]) all(f func(K, V) bool) {
	if t.m != nil {
		t.m.Scan(f)
	}
}

// The values method is an iterator over the values in key order.
func (t *tree[K, V]) values(yield func(V) bool) {
	t.all(func(_ K, v V) bool { return yield(v) })
}

// The first method returns the smallest key and its value.
func (t *tree[K, V]) first() (K, V, bool) {
	if t.m == nil {
		var k K
		var v V
		return k, v, false
	}
	return t.m.Min()
}
