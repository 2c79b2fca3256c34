package raftnet

import (
	"time"

	"github.com/hashicorp/raft"
)

const (
	// notifyAfter is how long the pipeline waits after a response before it notifies the follower
	// of a new commit index. No notification is sent if another append has carried the commit index
	// by then. The pipeline does not wait if the entries were sent after an idle period at least
	// this long, or if NotifyCommit is called.
	notifyAfter = time.Millisecond
	// While nothing new is committed, the delay doubles after each check, starting at
	// minNotifyRetry.
	minNotifyRetry = 50 * time.Microsecond
)

// NotifyCommit sends the commit index to a follower as soon as its pipeline is idle, unless the
// follower already has it. The leader calls it when a request on that follower is waiting for a
// committed entry to be applied. NotifyCommit does not block.
func (t *Transport) NotifyCommit(directory string) {
	select {
	case t.followers.request(raft.ServerID(directory)) <- struct{}{}:
	default:
	}
}

// notifier sends an empty append on an idle pipeline when the commit index has advanced.
// hashicorp/raft does this only once per CommitTimeout, which would delay the follower's watches and
// reads after a write. Only the pipeline's receiving goroutine uses the notifier.
type notifier struct {
	p       *pipeline
	request <-chan struct{} // signaled by NotifyCommit
	timer   *time.Timer
	wait    time.Duration             // the timer's last duration
	notice  raft.AppendEntriesRequest // an empty append that follows the latest acknowledged append
	written time.Time                 // when the follower last acknowledged entries
}

// nextAppend returns the next append in flight, or nil if the pipeline is closed. It sends
// notifications while it waits.
func (n *notifier) nextAppend() *appendCall {
	for {
		select { // a notification would delay the response to this append by up to a round trip
		case a := <-n.p.sent:
			return a
		default:
		}
		select {
		case a := <-n.p.sent:
			return a
		case <-n.request:
			n.notify()
		case <-n.timer.C:
			if n.notify() {
				n.wait = max(2*n.wait, minNotifyRetry)
				n.timer.Reset(n.wait)
			}
		case <-n.p.c.ctx.Done():
			return nil
		}
	}
}

// acknowledged schedules the notification that follows a successful append.
func (n *notifier) acknowledged(a *appendCall) {
	n.notice, n.wait = *a.args, notifyAfter
	if entries := a.args.Entries; len(entries) > 0 {
		last := entries[len(entries)-1]
		n.notice.PrevLogEntry, n.notice.PrevLogTerm, n.notice.Entries = last.Index, last.Term, nil
		if a.start.Sub(n.written) >= notifyAfter {
			n.wait = 0 // writes are too far apart for the next one to carry the commit index
		}
		n.written = time.Now()
	}
	n.timer.Reset(n.wait)
}

// notify sends an empty append if the commit index has advanced since the latest acknowledged
// append. It reports whether the caller should check again later.
func (n *notifier) notify() (again bool) {
	t, notice := n.p.t, &n.notice
	if commit := min(t.committed(notice.Term), notice.PrevLogEntry); commit > notice.LeaderCommitIndex {
		notice.LeaderCommitIndex = commit
		if t.roundTrip(t.ctx, n.p.id, connAppends, methodAppend, notice, new(raft.AppendEntriesResponse)) != nil {
			return false // the next append will also fail
		}
	}
	return notice.LeaderCommitIndex < notice.PrevLogEntry
}
