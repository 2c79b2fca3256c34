package raftnode

import (
	"bytes"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
)

// After a quorum is permanently lost, the surviving node's state can be restored into a new cluster
// with a later incarnation. The surviving node does not serve linearizable reads.
func TestNode_SnapshotOfSurvivor(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		lost := newCluster(t, 3, nil)
		l := lost.leader()
		last := lost.propose(l, catalog.PutKV{Key: "k", Value: []byte("kept")})
		lost.converge()
		left := lost.followers()[0]
		for id := range lost.nodes {
			if id != left.cfg.ID {
				lost.stop(id)
			}
		}

		var file bytes.Buffer
		if _, err := left.Snapshot(lost.timeout(3*time.Second), Linearizable, &file); err == nil || file.Len() > 0 {
			t.Errorf("linearizable Snapshot without a quorum wrote %d bytes and returned %v, want only an error", file.Len(),
				err)
		}
		if _, err := left.Snapshot(lost.timeout(3*time.Second), AtLeast(last.Revision+1000), &file); err == nil ||
			file.Len() > 0 {
			t.Errorf("Snapshot at a future revision wrote %d bytes and returned %v, want only an error", file.Len(), err)
		}

		st, err := left.Snapshot(lost.timeout(3*time.Second), AtLeast(last.Revision), &file)
		mustDo(t, err)
		if st.Revision() < last.Revision {
			t.Errorf("snapshot has revision %d, but revision %d was acknowledged", st.Revision(), last.Revision)
		}

		found := newCluster(t, 1, nil)
		n := found.leader()
		outcome, err := n.Restore(found.timeout(30*time.Second), &file, AsCopy())
		mustDo(t, err)
		inc := outcome.Incarnation
		if inc.Compare(st.Incarnation()) <= 0 {
			t.Errorf("incarnation after the restore = %v, want later than %v", inc, st.Incarnation())
		}

		now, err := n.Read(found.timeout(5*time.Second), Linearizable)
		mustDo(t, err)
		if v, ok := now.KeyValue("k"); !ok || string(v.Value) != "kept" {
			t.Errorf("key after the restore = %v, want the value \"kept\"", v)
		}
	})
}
