package raftnode

import (
	"context"
	"sync"
)

// AwaitLeader waits until this node is the leader or knows another one. It returns ErrNotLeader if ctx is done
// first, or the reason why the node has stopped. Any number of callers can wait at no further cost.
func (n *Node) AwaitLeader(ctx context.Context) error { return n.reader.elections.await(ctx) }

// electionWaiter lets callers wait for the end of an election. They share one polling goroutine.
type electionWaiter struct {
	*core
	role *role

	mu      sync.Mutex
	waiters int           // protected by mu
	ended   chan struct{} // nil unless the goroutine runs; protected by mu
}

// hasLeader reports whether a command can be proposed or forwarded.
func (w *electionWaiter) hasLeader() bool {
	leader := w.replica.Leader()
	isOtherNode := leader != "" && leader != w.cfg.ID
	return isOtherNode || w.role.isLeading()
}

// await implements Node.AwaitLeader.
func (w *electionWaiter) await(ctx context.Context) error {
	if w.hasLeader() {
		return nil
	}

	ended := w.join()
	defer w.leave()
	select {
	case <-ended:
		return nil
	case <-ctx.Done():
		return w.notLeader()
	case <-w.replica.Done():
		return w.replica.Err()
	}
}

func (w *electionWaiter) join() <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.waiters++
	if w.ended == nil {
		w.ended = make(chan struct{})
		w.replica.Go(w.poll)
	}
	return w.ended
}

func (w *electionWaiter) leave() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.waiters--
}

// poll runs until there is a leader or no waiter.
func (w *electionWaiter) poll() {
	for w.replica.Sleep(retryInterval / 4) {
		hasLeader := w.hasLeader()

		w.mu.Lock()
		isFinished := hasLeader || w.waiters == 0
		if isFinished {
			close(w.ended)
			w.ended = nil
		}
		w.mu.Unlock()

		if isFinished {
			return
		}
	}
}
