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
	return n.reader.refreshAge(ctx, limit)
}

// refreshAge implements Node.Age.
func (r *reader) refreshAge(ctx context.Context, limit time.Duration) (time.Duration, bool) {
	age, ok := r.age()
	healthy := ok && age <= 2*r.cfg.HeartbeatTimeout
	overLimit := limit > 0 && age > limit
	if !healthy || !overLimit {
		return age, ok
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	_, _ = r.readLinearizable(ctx) // a failure leaves the age as it is
	return r.age()
}

// Behind reports whether the node's Age is unknown, or higher than that of a healthy node.
func (n *Node) Behind() bool {
	age, ok := n.reader.age()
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

func (r *reader) age() (time.Duration, bool) {
	if r.role.isLeading() && len(r.replica.Members()) == 1 { // no other node can acknowledge a write
		return 0, true
	}
	at := r.upToDate.Load()
	if at == nil {
		return 0, false
	}
	return time.Since(*at), true
}

// markUpToDate records that the node has applied every write that was acknowledged before at.
func (r *reader) markUpToDate(at time.Time) {
	for {
		last := r.upToDate.Load()
		if last != nil && last.After(at) {
			return
		}
		if r.upToDate.CompareAndSwap(last, &at) {
			return
		}
	}
}

// keepAgeLow performs a linearizable read whenever there has been none for a heartbeat timeout.
func (r *reader) keepAgeLow() {
	interval := r.cfg.HeartbeatTimeout
	for wait := time.Duration(0); r.replica.Sleep(wait); {
		age, known := r.age()
		due := !known || age >= interval
		if due && r.replica.Leader() != "" {
			_, _ = r.readLinearizable(r.replica.Context()) // the age grows until a read succeeds
		}
		wait = interval / 10
		if age, ok := r.age(); ok {
			wait = max(wait, interval-age)
		}
	}
}
