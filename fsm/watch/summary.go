package watch

import (
	"strings"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/knob"
	"github.com/stavedb/stave/snapshots"
)

// summaryNodes limits the size of a summary. A node takes about 150 bytes.
var summaryNodes = knob.New("watch.summaryNodes", 32_768, 32)

// summaryNameBytes is how much of a topic's name a summary distinguishes.
const summaryNameBytes = 128

// summary remembers the topics of trimmed events, so that a subscription can resume from before them if
// it matches none. It may overestimate: when it is full, it keeps only the beginnings of the names.
type summary struct {
	// since is the newest revision whose event may have had any topic.
	since catalog.Revision
	roots [spaces]trie[trimmed]
	nodes int
}

// trimmed has the newest revisions of the trimmed events at one node of a summary, or 0.
type trimmed struct {
	// below covers all topics that start with the node's name.
	below catalog.Revision
	// forgotten covers those of them whose nodes were removed. They may have had any such name.
	forgotten catalog.Revision
}

func shorten(name string) string { return name[:min(len(name), summaryNameBytes)] }

// loadSummary returns the summary of the events up to floor. If stored is nil, they may have had any topic.
func loadSummary(stored *snapshots.Summary, floor catalog.Revision) *summary {
	if stored == nil {
		return &summary{since: floor}
	}

	s := &summary{since: min(stored.Since, floor)}
	for _, p := range stored.Topics {
		if space(p.Space) >= spaces { // no filter selects it
			continue
		}
		n, added := s.roots[p.Space].insert(string(p.Name))
		n.value = trimmed{below: min(p.Newest, floor), forgotten: min(p.Forgotten, floor)}
		s.nodes += added
	}
	return s
}

// export returns a copy of the summary for loadSummary. It lists every node that covers an event.
func (s *summary) export() *snapshots.Summary {
	out := &snapshots.Summary{Since: s.since}
	for i := range s.roots {
		s.roots[i].walk(func(n *trie[trimmed]) {
			if n.value.below == 0 {
				return
			}
			out.Topics = append(out.Topics, snapshots.TopicPrefix{
				Space: uint8(i), Name: []byte(n.name), Newest: n.value.below, Forgotten: n.value.forgotten,
			})
		})
	}
	return out
}

// addRecord records the newest trimmed event.
func (s *summary) addRecord(r *record) {
	for _, t := range r.topics {
		s.add(t, r.rev)
	}
}

// add records a topic of the newest trimmed event.
func (s *summary) add(t topic, rev catalog.Revision) {
	name := shorten(t.name)
	if len(name) < len(t.name) {
		name = strings.Clone(name) // do not retain the rest
	}

	root := &s.roots[t.space]
	_, added := root.insert(name)
	for n := range root.path(name) {
		n.value.below = rev
	}

	s.nodes += added
	if s.nodes > summaryNodes.Get() {
		s.shrink(summaryNodes.Get() / 2)
	}
}

// shrink keeps at most limit nodes, and prefers those that are closest to the roots.
func (s *summary) shrink(limit int) {
	queue := make([]*trie[trimmed], 0, len(s.roots)+limit)
	for i := range s.roots {
		queue = append(queue, &s.roots[i])
	}

	s.nodes = 0
	for i := 0; i < len(queue); i++ {
		n := queue[i]
		if s.nodes+len(n.children) > limit {
			n.value.forgotten = n.value.below
			n.edges = nil
			n.children = nil
		}
		s.nodes += len(n.children)
		queue = append(queue, n.children...)
	}
}

// newest returns a revision after which no trimmed event matches one of the prefixes.
func (s *summary) newest(prefixes topicSet) catalog.Revision {
	rev := s.since
	for _, prefix := range prefixes {
		name := shorten(prefix.name)
		var last *trie[trimmed]
		for n := range s.roots[prefix.space].path(name) {
			rev = max(rev, n.value.forgotten)
			last = n
		}

		if child := last.toward(name); child != nil {
			last = child
		}
		if strings.HasPrefix(last.name, name) {
			rev = max(rev, last.value.below)
		}
	}
	return rev
}
