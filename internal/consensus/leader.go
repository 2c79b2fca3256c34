package consensus

import (
	"context"
	"errors"
	"sync"

	"github.com/stavedb/stave/internal/base/platform"
)

// errLeaderChanged is the cancellation cause for calls to a former leader.
var errLeaderChanged = errors.New("lost contact with the leader")

// RemoteLeader is another node that this replica follows in a specific term.
type RemoteLeader struct {
	Member
	Term uint64

	replica *Replica
	lost    context.Context // canceled when the replica stops following this leader
}

// Call is like Replica.Call, but returns as soon as this replica stops following the leader. This
// matters if packets are dropped silently, because a new leader is then elected long before the
// connection times out.
func (l RemoteLeader) Call(ctx context.Context, method uint8, req []byte) ([]byte, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stop := context.AfterFunc(l.lost, func() { cancel(context.Cause(l.lost)) })
	defer stop()
	return l.replica.Call(ctx, l.Member, method, req)
}

// CallAcrossTransfer is like Call, for a request that may itself replace the leader. Once there is a
// successor, the former leader has two more heartbeat timeouts and the usual slack to respond.
func (l RemoteLeader) CallAcrossTransfer(ctx context.Context, method uint8, req []byte) ([]byte, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	r := l.replica
	r.Go(func() {
		for !l.hasSuccessor() {
			if platform.Sleep(ctx, r.cfg.Timeout/4) != nil {
				return
			}
		}
		if platform.Sleep(ctx, 2*r.cfg.Timeout+r.Slack()) == nil {
			cancel(errLeaderChanged)
		}
	})
	return r.Call(ctx, l.Member, method, req)
}

func (l RemoteLeader) hasSuccessor() bool {
	current := l.replica.Leader()
	return current != "" && current != l.ID
}

// RemoteLeader returns the leader, if it is known and is another node.
func (r *Replica) RemoteLeader() (RemoteLeader, bool) {
	i := r.current.Load()
	if i == nil {
		return RemoteLeader{}, false
	}
	l := i.followed.refresh(i)
	var known bool
	l.Member, known = i.member(l.Directory)
	return l, known && l.ID != r.cfg.ID
}

// leaderTracker tracks the last known Raft leader.
type leaderTracker struct {
	mu     sync.Mutex
	leader RemoteLeader // only the Directory field of Member is set
	cancel context.CancelCauseFunc
}

// refresh returns the current Raft leader, and cancels any calls to the previous one.
func (f *leaderTracker) refresh(i *instance) RemoteLeader {
	f.mu.Lock()
	defer f.mu.Unlock()
	_, term, directory := i.view()
	if f.cancel != nil {
		if f.leader.Directory == directory && f.leader.Term == term {
			return f.leader
		}
		f.cancel(errLeaderChanged)
	}
	f.leader = RemoteLeader{Member: Member{Directory: directory}, Term: term, replica: i.replica}
	f.leader.lost, f.cancel = context.WithCancelCause(i.replica.ctx)
	return f.leader
}
