package watch

import (
	"bytes"
	"iter"
	"slices"
	"strings"
)

// trie is a node of a radix tree. The zero value is an empty root.
type trie[V any] struct {
	// name is the complete name of the node. The names of its descendants start with it.
	name  string
	value V
	// edges[i] is the byte that follows name in the name of children[i].
	edges    []byte
	children []*trie[V]
}

// toward returns the only child that can share more of name than n does, or nil. The name of n must be
// a prefix of name.
func (n *trie[V]) toward(name string) *trie[V] {
	if len(name) == len(n.name) {
		return nil
	}
	i := bytes.IndexByte(n.edges, name[len(n.name)])
	if i < 0 {
		return nil
	}
	return n.children[i]
}

// path yields the root n, and then every node whose name is a prefix of name, shortest first.
func (n *trie[V]) path(name string) iter.Seq[*trie[V]] {
	return func(yield func(*trie[V]) bool) {
		for at := n; yield(at); {
			child := at.toward(name)
			if child == nil || !strings.HasPrefix(name[len(at.name):], child.name[len(at.name):]) {
				return
			}
			at = child
		}
	}
}

// last returns the last node of path.
func (n *trie[V]) last(name string) (last *trie[V]) {
	for at := range n.path(name) {
		last = at
	}
	return last
}

// walk calls visit for n and its descendants, parents first.
func (n *trie[V]) walk(visit func(*trie[V])) {
	visit(n)
	for _, child := range n.children {
		child.walk(visit)
	}
}

// insert returns the node with the given name, and how many nodes it has added to the tree.
func (n *trie[V]) insert(name string) (node *trie[V], added int) {
	node = n.last(name)
	if child := node.toward(name); child != nil {
		fork := &trie[V]{name: commonPrefix(name, child.name)}
		fork.link(child)
		node.link(fork)
		node = fork
		added++
	}
	if len(node.name) < len(name) {
		leaf := &trie[V]{name: name}
		node.link(leaf)
		node = leaf
		added++
	}
	return node, added
}

// link makes a descendant a child of n, in place of any child on the same edge.
func (n *trie[V]) link(child *trie[V]) {
	edge := child.name[len(n.name)]
	if i := bytes.IndexByte(n.edges, edge); i >= 0 {
		n.children[i] = child
		return
	}
	n.edges = append(n.edges, edge)
	n.children = append(n.children, child)
}

// prune removes the nodes on the path to name that neither have a value nor join two branches.
func (n *trie[V]) prune(name string, isEmpty func(V) bool) {
	child := n.toward(name)
	if child == nil {
		return
	}
	child.prune(name, isEmpty)
	if !isEmpty(child.value) {
		return
	}

	switch len(child.children) {
	case 0:
		i := slices.Index(n.children, child)
		n.edges = slices.Delete(n.edges, i, i+1)
		n.children = slices.Delete(n.children, i, i+1)
	case 1:
		n.link(child.children[0])
	}
}

func commonPrefix(a, b string) string {
	n := 0
	for n < min(len(a), len(b)) && a[n] == b[n] {
		n++
	}
	return a[:n]
}
