package zkmigrate

import (
	"fmt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/zookeeper/cutover"
	"github.com/stavedb/stave/internal/zookeeper/zkdata"
)

// maxRecordedPath keeps the record within its size limit, even if every byte of the path is escaped.
const maxRecordedPath = 512

var errLostData = rejectf(catalog.ErrZnodeConflict, "ZooKeeper has lost transactions")

func historyOf(t *zkdata.Tree) (h cutover.History) {
	for path, n := range t.Nodes() {
		if znode.IsZooKeeperPath(path) {
			continue
		}
		if change := lastChangeOf(n); change > h.LastChange && len(path) <= maxRecordedPath {
			h.LastChange = change
			h.LastPath = path
		}
		if isPersistent(path, n) {
			h.LastCreateTime = max(h.LastCreateTime, n.CreateTime)
		}
	}
	return h
}

func lastChangeOf(n *zkdata.Node) int64 { return int64(max(n.Mzxid, n.Pzxid)) }

// isPersistent reports whether a client has created a znode, and only a client can delete it.
func isPersistent(path string, n *zkdata.Node) bool {
	return path != "/" && !znode.IsZooKeeperPath(path) && n.Owner == 0
}

// checkHistory returns errLostData for the tree of an ensemble that was emptied or rolled back during a cut-over.
// Adopting that tree would delete what may be the only copy.
func checkHistory(t *zkdata.Tree, h cutover.History) error {
	// If the znode has been deleted since, its closest ancestor has recorded a later change.
	for path, ok := h.LastPath, h.LastPath != ""; ok; path, ok = znode.Parent(path) {
		n := t.Node(path)
		if n == nil {
			continue
		}
		if have := lastChangeOf(n); have < h.LastChange {
			return fmt.Errorf("%w: %s was last changed at zxid %#x, want at least %#x", errLostData, path, have, h.LastChange)
		}
		break
	}

	if h.LastCreateTime == 0 {
		return nil
	}
	for path, n := range t.Nodes() {
		if isPersistent(path, n) && n.CreateTime <= h.LastCreateTime {
			return nil
		}
	}
	return fmt.Errorf("%w: it has none of the persistent znodes from before the cut-over", errLostData)
}

// explainLostData adds the operator's next action to an error of checkHistory.
func (m *migration) explainLostData(err error) error {
	next := "restart its servers with their original data directories"
	if m.hasStoppedCopy() {
		next += "; if those are gone, stop the servers, and let Stave's copy serve with --cut-over --assume-stopped"
	}
	return &impasse{fmt.Errorf("%w; %s", err, next)}
}
