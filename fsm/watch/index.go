package watch

import (
	"iter"
	"sync/atomic"

	"github.com/stavedb/stave/catalog"
)

// index finds the subscriptions that an event matches. History.mu protects it.
type index struct {
	groups map[string]*group // by topicSet.key
	// roots has each group at the nodes of its prefixes.
	roots [spaces]trie[map[*group]struct{}]
	// changed lists the groups whose drafts differ from what their subscriptions see.
	changed []*group
}

// group is the set of subscriptions that have the same topic prefixes. The publisher's work for a group
// does not depend on its size.
type group struct {
	prefixes topicSet
	// matches is stored before the view that it describes, and must be loaded after it.
	matches atomic.Pointer[matches]

	// signal wakes one waiting subscriber, which then calls relay. The channel has a
	// capacity of one, so a signal is not lost if no subscriber is waiting.
	signal    chan struct{}
	broadcast atomic.Pointer[broadcast]

	// History.mu protects these fields.
	members int
	draft   *matches // the next value of matches, or nil
}

// matches says where the events that match a group are. It is immutable once it is stored.
type matches struct {
	// No matching event is newer than latest, and none is between previous and first. The last batch
	// with a match had first and latest.
	previous, first, latest catalog.Revision
	// Every matching event after floor is retained.
	floor catalog.Revision
	// bytes is the total size of the matching events since the group was created.
	bytes int64
}

// broadcast wraps a channel that is closed to wake all waiting subscribers.
type broadcast struct{ ch chan struct{} }

// join adds a member to the group with the given prefixes. v must be the current view.
func (x *index) join(prefixes topicSet, v *view) *group {
	key := prefixes.key()
	if g, ok := x.groups[key]; ok {
		g.members++
		return g
	}

	g := &group{prefixes: prefixes, signal: make(chan struct{}, 1), members: 1}
	g.broadcast.Store(&broadcast{make(chan struct{})})
	// Any earlier event may match.
	g.matches.Store(&matches{previous: v.current, first: v.current, latest: v.current, floor: v.floor})
	x.groups[key] = g
	for _, prefix := range prefixes {
		n, _ := x.roots[prefix.space].insert(prefix.name)
		if n.value == nil {
			n.value = map[*group]struct{}{}
		}
		n.value[g] = struct{}{}
	}
	return g
}

func newIndex() *index { return &index{groups: map[string]*group{}} }

// leave removes a member from its group, and the group from the index if it was the last one.
func (x *index) leave(g *group) {
	g.members--
	if g.members > 0 {
		return
	}

	delete(x.groups, g.prefixes.key())
	for _, prefix := range g.prefixes {
		root := &x.roots[prefix.space]
		delete(root.last(prefix.name).value, g)
		root.prune(prefix.name, func(groups map[*group]struct{}) bool { return len(groups) == 0 })
	}
}

// matching yields the groups that a record matches, some of them more than once.
func (x *index) matching(r *record) iter.Seq[*group] {
	return func(yield func(*group) bool) {
		for _, t := range r.topics {
			for n := range x.roots[t.space].path(t.name) {
				for g := range n.value {
					if !yield(g) {
						return
					}
				}
			}
		}
	}
}

// noteAppended tells the matching groups of the newest record.
func (x *index) noteAppended(r *record) {
	for g := range x.matching(r) {
		m := x.edit(g)
		if m.latest == r.rev {
			continue
		}
		if firstInBatch := m.latest == g.matches.Load().latest; firstInBatch {
			m.previous = m.latest
			m.first = r.rev
		}
		m.latest = r.rev
		m.bytes += r.size
	}
}

// noteTrimmed tells the matching groups that the oldest record is gone.
func (x *index) noteTrimmed(r *record) {
	for g := range x.matching(r) {
		x.edit(g).floor = r.rev
	}
}

// noteGap tells all groups that the records were replaced with a summary, which covers newer events too.
func (x *index) noteGap(s *summary) {
	for _, g := range x.groups {
		newest := s.newest(g.prefixes)
		m := x.edit(g)
		m.previous = newest
		m.first = newest
		m.latest = newest
		m.floor = newest
	}
}

// edit returns the draft of a group's matches.
func (x *index) edit(g *group) *matches {
	if g.draft == nil {
		g.draft = new(*g.matches.Load())
		x.changed = append(x.changed, g)
	}
	return g.draft
}

// commit stores the drafts, and returns the groups that have new events. The result is valid until the
// index is modified.
func (x *index) commit() []*group {
	matched := x.changed[:0]
	for _, g := range x.changed {
		old := g.matches.Swap(g.draft)
		if g.draft.latest > old.latest {
			matched = append(matched, g)
		}
		g.draft = nil
	}
	x.changed = x.changed[:0]
	return matched
}

// wakeAll makes every waiting subscriber recheck the history.
func (x *index) wakeAll() {
	for _, g := range x.groups {
		g.wake()
	}
}

// wake makes the group's waiting subscribers recheck the history. It does not block. If a signal is
// already pending, the subscriber that receives it also observes the caller's changes.
func (g *group) wake() {
	select {
	case g.signal <- struct{}{}:
	default:
	}
}

// relay passes a signal on to the group's other waiting subscribers.
func (g *group) relay() {
	previous := g.broadcast.Swap(&broadcast{make(chan struct{})})
	close(previous.ch)
}

// skip returns the highest revision to which a subscription at the given position can advance in v
// without looking at an event.
func (m *matches) skip(v *view, position catalog.Revision) catalog.Revision {
	if position >= m.floor {
		position = max(position, v.floor)
	}

	switch {
	case position >= m.latest:
		return max(position, v.current)
	case position >= m.previous && position < m.first:
		return max(position, min(m.first-1, v.current))
	}
	return position
}
