package raftnode

import (
	"context"
	"time"

	"github.com/stavedb/stave/catalog/state"
)

// Age returns an upper bound for the staleness of every state that is read from this node after the
// call: such a state contains all writes that were acknowledged at least that long before. It returns
// false if the node has not been up to date since it started.
//
// The bound is the time since the start of the last successful linearizable read. Heartbeats would
// prove nothing, because they also reach a follower that is far behind. A healthy node's age stays
// below Config.HeartbeatTimeout plus a round trip. If limit is positive and a healthy node's age
// exceeds it, Age tries another linearizable read, for at most limit.
func (n *Node) Age(ctx context.Context, limit time.Duration) (time.Duration, bool) {
	age, ok := n.age()
	if limit <= 0 || !ok || age <= limit || age > 2*n.cfg.HeartbeatTimeout {
		return age, ok
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	_, _ = n.linearizable(ctx) // a failure leaves the age as it is
	return n.age()
}

// Behind reports whether the node's Age is unknown, or higher than that of a healthy node.
func (n *Node) Behind() bool {
	age, ok := n.age()
	return !ok || age > 2*n.cfg.HeartbeatTimeout
}

// TryRead is a linearizable read for callers that can use another node. It returns nil if the read fails
// or takes longer than Config.HeartbeatTimeout, and does so at once if the node has fallen behind.
func (n *Node) TryRead(ctx context.Context) *state.State {
	if n.Behind() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, n.cfg.HeartbeatTimeout)
	defer cancel()
	st, _ := n.Read(ctx, Linearizable) // the state is nil
	return st
}

func (n *Node) age() (time.Duration, bool) {
	if n.Leads() && len(n.replica.Members()) == 1 { // no other node can acknowledge a write
		return 0, true
	}
	at := n.upToDate.Load()
	if at == nil {
		return 0, false
	}
	return time.Since(*at), true
}

// markUpToDate records that the node has applied every write that was acknowledged before at.
func (n *Node) markUpToDate(at time.Time) {
	for {
		if last := n.upToDate.Load(); last != nil && last.After(at) || n.upToDate.CompareAndSwap(last, &at) {
			return
		}
	}
}

// keepAgeLow performs a linearizable read whenever there has been none for a heartbeat timeout.
func (n *Node) keepAgeLow() {
	interval := n.cfg.HeartbeatTimeout
	for wait := time.Duration(0); n.replica.Sleep(wait); {
		if age, ok := n.age(); (!ok || age >= interval) && n.Leader() != "" {
			_, _ = n.linearizable(n.replica.Context()) // the age grows until a read succeeds
		}
		wait = interval / 10
		if age, ok := n.age(); ok {
			wait = max(wait, interval-age)
		}
	}
}
