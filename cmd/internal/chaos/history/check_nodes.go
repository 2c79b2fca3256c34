package history

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"

	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/snapshots"
)

// checkTerms checks that terms never decrease along the log.
func (c *checker) checkTerms() {
	for i := 2; i < len(c.reference.Entries); i++ {
		if c.reference.Entries[i].Term < c.reference.Entries[i-1].Term {
			c.failf("revision %d has term %d, but the previous revision has term %d", i, c.reference.Entries[i].Term,
				c.reference.Entries[i-1].Term)
		}
	}
}

// checkHashes compares the state hashes that nodes reported with the replay.
func (c *checker) checkHashes() {
	last := map[string]uint64{}
	for _, s := range c.history.Samples {
		if uint64(s.Revision) >= uint64(len(c.reference.Entries)) {
			c.failf("%s was at revision %d, but the log ends at %d", s.Node, s.Revision, len(c.reference.Entries)-1)
			continue
		}
		if s.Hash != 0 && s.Revision > 0 {
			c.Hashes++
			if want := c.reference.Entries[s.Revision].Hash; want != s.Hash {
				c.failf("%s had hash %016x at revision %d, want %016x from the log", s.Node, s.Hash, s.Revision, want)
			}
		}
		if s.Term == 0 || s.Revision == 0 { // the sample was taken while Raft was being reopened
			continue
		}
		if s.Term < last[s.Node] {
			c.failf("%s went from term %d back to %d", s.Node, last[s.Node], s.Term)
		}
		last[s.Node] = s.Term
	}
}

// checkNodeLogs compares each node's log on disk with the archive's log.
func (c *checker) checkNodeLogs(target *cluster.Cluster) {
	for _, id := range target.Members() {
		logs, err := cluster.ReadLog(target.LogDir(id))
		if err != nil {
			c.failf("log of %s: %v", id, err)
			continue
		}

		for i, l := range logs {
			if i > 0 && l.Index != logs[i-1].Index+1 {
				c.failf("log of %s has a gap: entry %d follows entry %d", id, l.Index, logs[i-1].Index)
			}
			if l.Index > uint64(len(c.history.Log)) {
				break
			}

			c.LogEntries++
			a := c.history.Log[l.Index-1]
			if l.Term < a.Term { // uncommitted entries of a deposed leader, left over when the cluster stopped
				break
			}
			if a.Term != l.Term || a.Type != l.Type || !bytes.Equal(a.Data, l.Data) {
				c.failf("log of %s differs at entry %d: term %d, archive has term %d", id, l.Index, l.Term, a.Term)
			}
		}
	}
}

// checkSnapshots compares the snapshot files of nodes with the replay.
func (c *checker) checkSnapshots(target *cluster.Cluster) {
	for _, id := range target.Members() {
		files, err := filepath.Glob(filepath.Join(target.SnapshotDir(id), "*", "state.bin"))
		if err != nil {
			c.failf("snapshots of %s: %v", id, err)
		}

		for _, name := range files {
			if strings.HasSuffix(filepath.Dir(name), ".tmp") {
				continue
			}

			h, err := inspect(name)
			if err != nil {
				c.failf("snapshot %s: %v", name, err)
				continue
			}

			c.Snapshots++
			if rev := uint64(h.Revision); rev < uint64(len(c.reference.Entries)) && c.reference.Entries[rev].Hash != h.Hash {
				c.failf("snapshot %s has hash %016x at revision %d, want %016x from the log", name, h.Hash, rev,
					c.reference.Entries[rev].Hash)
			}
		}
	}
}

func inspect(name string) (snapshots.Header, error) {
	f, err := os.Open(name)
	if err != nil {
		return snapshots.Header{}, err
	}
	defer func() { _ = f.Close() }()
	return snapshots.Verify(f, state.CurrentLevel)
}
