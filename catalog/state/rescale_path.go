package state

import (
	"encoding/binary"
	"math"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tree"
)

// A lake table is named by a table's path, so rescale tokens belong to the path. The highest one is in the table that
// has the path, or else in a drop record.

// tokenKey sorts the drop records of a path by descending token.
func tokenKey(d *catalog.DroppedObject) string {
	key := append([]byte(d.Path), 0)
	key = binary.BigEndian.AppendUint64(key, math.MaxUint64-uint64(d.LastRescaleToken))
	return string(binary.BigEndian.AppendUint64(key, uint64(d.Table)))
}

// droppedToken returns the highest token of the dropped tables that had a path, or 0.
func (s *State) droppedToken(path string) (token catalog.Revision) {
	tree.Ascend(&s.droppedTokens, path, func(_ string, d *catalog.DroppedObject) bool {
		if d.Path == path {
			token = d.LastRescaleToken
		}
		return false
	})
	return token
}

// startPropagating is called when t takes responsibility for its lake table. If that may have been written under an
// earlier token, or has missed a rescale, its count is unknown, and a rescale becomes pending.
func (tx *Txn) startPropagating(t *catalog.Table) {
	lakeMayDiffer := t.LastRescaleToken != 0 || t.Epoch > 0
	if t.PropagatesRescale() && lakeMayDiffer {
		tx.renewPending(t, wantedCount(t))
	}
}

// inheritLake gives a created or imported table the tokens of its path.
func (tx *Txn) inheritLake(t *catalog.Table) {
	if token := tx.state.droppedToken(t.Path); token != 0 {
		tx.inheritToken(t, token)
	}
}

// inheritToken records that another table may have written to the lake table of t under a token.
func (tx *Txn) inheritToken(t *catalog.Table, token catalog.Revision) {
	t.LastRescaleToken = max(t.LastRescaleToken, token)
	tx.startPropagating(t)
}

// recordForeignWrite updates t after an earlier table with its path has written a count to the lake table.
func (tx *Txn) recordForeignWrite(t *catalog.Table, buckets int32) {
	isHarmless := t.PropagatesRescale() && buckets == wantedCount(t)
	if !isHarmless {
		tx.inheritToken(t, tx.rev)
	}
}

// keepRescaleTokens gives a restored state the tokens that a later state of its cluster has issued.
func (tx *Txn) keepRescaleTokens(later *State) {
	for t := range later.Tables("") {
		tx.keepRescaleToken(t.ID, t.Path, t.LastRescaleToken, later.cluster.Wall)
	}
	for d := range tree.Values(&later.droppedTokens) {
		tx.keepRescaleToken(d.Table, d.Path, d.LastRescaleToken, d.DropTime)
	}
}

func (tx *Txn) keepRescaleToken(id catalog.TableID, path string, token catalog.Revision, dropTime catalog.Millis) {
	if token <= tx.state.droppedToken(path) {
		return
	}

	t, exists := tree.Get(&tx.state.tables, path)
	if !exists {
		// The record has an unused ID, because a restore must not make tablet servers delete the table that it removes.
		cl := &tx.state.cluster
		unused := cl.NextTable
		cl.NextTable++
		tx.putDropped(nil, &catalog.DroppedObject{
			Table: unused, Path: path, DropTime: dropTime, Revision: tx.rev, LastRescaleToken: token,
		})
		return
	}
	if t.ID == id && t.PropagatesRescale() && canHaveLakeWrites(t) {
		return // restoreRescale has compared its two states
	}

	next := *t
	tx.inheritToken(&next, token)
	next.Revision = tx.rev
	tx.putTable(t, &next)
}

// droppedTokens checks the index of the drop records that have a rescale token.
func (c *checker) droppedTokens() {
	indexed := 0
	for d := range tree.Values(&c.state.droppedTables) {
		c.advance(1)
		if d.LastRescaleToken == 0 {
			continue
		}

		indexed++
		if !tree.Has(&c.state.droppedTokens, tokenKey(d)) {
			c.failf("I10: dropped table %d is missing from the index of rescale tokens", d.Table)
		}
	}

	if n := tree.Len(&c.state.droppedTokens); n != indexed {
		c.failf("I10: the index of rescale tokens has %d entries, but a scan found %d", n, indexed)
	}
}
