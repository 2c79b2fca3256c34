package raftnet

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// Follower is the replication state of one node in one term. hashicorp/raft does not expose this
// information.
type Follower struct {
	// Match is the last index that the follower has acknowledged.
	Match uint64
	// Snapshot is the last index of the most recent snapshot sent to the follower, or 0 if there is
	// none. The transfer may still be in progress.
	Snapshot uint64
	// Progress is when Match last increased or a transfer last advanced, or zero if neither has
	// happened. Repeated transfers that do not increase Match do not count; see maxRetries.
	Progress time.Time

	term    uint64
	retries int // number of appends and snapshots transferred since Match last increased
}

// maxRetries is the number of consecutive transfers that count as progress without increasing
// Match. A few such transfers are normal, because the first append after an outage is usually
// rejected.
const maxRetries = 3

type followers struct {
	mu   sync.Mutex
	byID map[raft.ServerID]*Follower
}

// update calls the callback to modify a follower's state, unless the given term is outdated. It
// returns the resulting state.
func (fs *followers) update(id raft.ServerID, term uint64, change func(*Follower)) Follower {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	f := fs.byID[id]
	if f == nil || f.term < term {
		f = &Follower{term: term}
		fs.byID[id] = f
	}
	if f.term == term {
		change(f)
	}
	return *f
}

// recordReplication records the outcome of sending an append or snapshot that ends at the given
// index.
func (t *Transport) recordReplication(id raft.ServerID, term, index uint64, started time.Time, acknowledged bool) {
	t.followers.update(id, term, func(f *Follower) {
		if acknowledged && index > f.Match {
			f.Match = index
			f.Progress = time.Now()
			f.retries = 0
			return
		}

		transferred := t.cfg.Mux.link(string(id)).transfer.get().After(started)
		newOrSnapshot := index > f.Match || index == f.Snapshot
		if transferred && newOrSnapshot {
			f.retries++
		}
	})
}

func lastIndex(a *raft.AppendEntriesRequest) uint64 { return a.PrevLogEntry + uint64(len(a.Entries)) }

// Follower returns a directory's replication state for the given term. This node must be the leader
// of that term.
func (t *Transport) Follower(directory string, term uint64) Follower {
	sending := t.cfg.Mux.connsOf(func(c *conn) bool { return c.kind >= connAppends && c.peer.Directory == directory })
	return t.followers.update(raft.ServerID(directory), term, func(f *Follower) {
		for _, c := range sending {
			if at := c.transfer.get(); f.retries < maxRetries && at.After(f.Progress) {
				f.Progress = at
			}
		}
	})
}
