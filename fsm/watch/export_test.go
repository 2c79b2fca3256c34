package watch

import (
	"testing"

	"github.com/stavedb/stave/internal/base/knob"
)

// ShrinkIndex makes segments and summaries so small that a few events fill them, until the test ends.
func ShrinkIndex(t *testing.T) {
	records := segmentRecords
	nodes := summaryNodes
	t.Cleanup(func() {
		segmentRecords = records
		summaryNodes = nodes
	})
	segmentRecords = knob.New("watch.segmentRecords", 4, 4)
	summaryNodes = knob.New("watch.summaryNodes", 8, 8)
}

// IndexNodes returns the number of nodes in the index of the subscriptions, and in the summary.
func (h *History) IndexNodes() (index, summary int) {
	for s := range spaces {
		index += descendants(&h.index.roots[s])
		summary += descendants(&h.summary.roots[s])
	}
	return index, summary
}

func descendants[V any](n *trie[V]) (count int) {
	for _, child := range n.children {
		count += 1 + descendants(child)
	}
	return count
}
