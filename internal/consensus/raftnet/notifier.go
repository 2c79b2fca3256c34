package raftnet

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// notifyAfter is how long a commit notification waits for the next append, which would make it
// unnecessary. It does not wait if the last append followed an idle period at least this long.
const notifyAfter = time.Millisecond

// Committed notifies the followers of the commit index. The leader calls it when committed entries are
// on its disk. It does not block.
func (t *Transport) Committed() {
	t.pipelines.Range(func(_, p any) bool {
		p.(*pipeline).notifier.handleCommit() // the only type in the map
		return true
	})
}

// NotifyCommit sends the commit index to a follower now, unless the follower already has it. The leader
// calls it when a request on that follower is waiting for a committed entry to be applied. It does not
// block.
func (t *Transport) NotifyCommit(directory string) {
	if p, ok := t.pipelines.Load(raft.ServerID(directory)); ok {
		p.(*pipeline).notifier.notify() // the only type in the map
	}
}

// notifier sends an empty append on a pipeline when the commit index has advanced. hashicorp/raft does
// this only once per CommitTimeout, which would delay the follower's watches and reads after a write.
type notifier struct {
	transport *Transport
	conn      *conn
	timer     *time.Timer // calls notify

	// The mutex is held while an append is queued, so that a notice never overtakes the entry that it
	// refers to.
	mu         sync.Mutex
	notice     raft.AppendEntriesRequest // an empty append that follows the latest append
	lastCommit time.Time
	frequent   bool // whether the latest entries were sent less than notifyAfter after a commit
}

// recordAppend records an append, which has the latest commit index and thus replaces a delayed notice.
// n.mu must be held.
func (n *notifier) recordAppend(a *raft.AppendEntriesRequest) {
	n.timer.Stop()
	n.notice = *a
	if k := len(a.Entries); k > 0 {
		n.notice.PrevLogEntry = a.Entries[k-1].Index
		n.notice.PrevLogTerm = a.Entries[k-1].Term
		n.notice.Entries = nil
		n.frequent = time.Since(n.lastCommit) < notifyAfter
	}
}

func (n *notifier) handleCommit() {
	n.mu.Lock()
	wait := n.frequent
	n.lastCommit = time.Now()
	n.mu.Unlock()
	if wait {
		n.timer.Reset(notifyAfter)
	} else {
		n.notify()
	}
}

// notify sends an empty append if the commit index has advanced since the latest append. Nothing waits
// for the response: if the follower rejects the notice, it also rejects the next append.
func (n *notifier) notify() {
	n.mu.Lock()
	defer n.mu.Unlock()
	commit := min(n.transport.commitIndex(n.notice.Term), n.notice.PrevLogEntry)
	if commit <= n.notice.LeaderCommitIndex {
		return
	}
	n.notice.LeaderCommitIndex = commit
	n.conn.queue(frame{typ: frameRequest, method: methodAppend, payload: encodeAppend(&n.notice)}, nil)
	n.conn.flushLater()
}
