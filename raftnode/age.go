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

// HasAge reports whether st, a state of this node, is at least as recent as one that was up to date at
// some time since the node started. A node restarts from its snapshot, so an earlier state may lack
// changes that the node had already applied, such as a revocation.
func (n *Node) HasAge(st *state.State) bool {
	first := n.reader.firstUpToDate.Load()
	return first != nil && st.Revision() >= *first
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

// markUpToDate records that st contains every write that was acknowledged before at.
func (r *reader) markUpToDate(st *state.State, at time.Time) {
	for {
		first := r.firstUpToDate.Load()
		if first != nil && *first <= st.Revision() {
			break
		}
		r.firstUpToDate.CompareAndSwap(first, new(st.Revision()))
	}
	for {
		last := r.upToDate.Load()
		if last != nil && !at.After(*last) { // the reads of one round have the same time
			return
		}
		if r.upToDate.CompareAndSwap(last, new(at)) {
			return
		}
	}
}

// keepAgeLow performs a linearizable read whenever there has been none for a heartbeat timeout. The only
// member of a cluster does so too, because its age counts from that read as soon as another node joins.
func (r *reader) keepAgeLow() {
	interval := r.cfg.HeartbeatTimeout
	untilDue := func() time.Duration {
		last := r.upToDate.Load()
		if last == nil {
			return 0
		}
		return interval - time.Since(*last)
	}

	for wait := time.Duration(0); r.replica.Sleep(wait); {
		if untilDue() <= 0 && r.replica.Leader() != "" {
			_, _ = r.readLinearizable(r.replica.Context()) // the age grows until a read succeeds
		}
		wait = max(interval/10, untilDue())
	}
}
