package raftnet

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/hashicorp/raft"
)

// heartbeatWait returns how long a leader waits for a heartbeat response before it lets Raft send
// the next heartbeat. The value equals the longest heartbeat interval of hashicorp/raft. Whenever a
// round trip takes longer than that, Mux.Slack is large enough for the previous response to count
// as recent contact.
func (t *Transport) heartbeatWait() time.Duration {
	return cmp.Or(t.cfg.Lease, 500*time.Millisecond) / 5
}

// heartbeat sends a leader heartbeat.
//
// hashicorp/raft sends one heartbeat at a time, and the leader steps down if the time between
// responses exceeds its lease. The lease cannot be changed at run time, so a long round trip, or a
// heartbeat that is queued behind entries, would depose every leader. This method therefore stops
// waiting after heartbeatWait, and reports success if there has been any recent contact with the
// follower. That is safe because the library uses the result only to extend its leader lease, and
// reads do not rely on the lease.
func (t *Transport) heartbeat(
	id raft.ServerID, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	mux := t.cfg.Mux
	recent := time.Now().Add(-mux.Slack(string(id)))
	// A blocked follower discards the heartbeat at this deadline.
	expiry, cancel := context.WithTimeout(t.ctx, raftStallAfter+t.heartbeatWait())
	defer cancel()

	wait, cancel := context.WithTimeoutCause(expiry, t.heartbeatWait(), errNoResponse)
	defer cancel()

	err := t.sendHeartbeat(wait, expiry, id, args, resp)
	if errors.Is(err, errNoResponse) && mux.LastContact(string(id)).After(recent) {
		*resp = raft.AppendEntriesResponse{}
		err = nil
	}
	if !errors.Is(err, errNoResponse) { // a late response must not delay appends
		t.reachability.set(id, args.Term, err != nil)
	}
	return err
}

// sendHeartbeat is like roundTrip, but the follower receives the deadline of expiry instead of that of wait.
func (t *Transport) sendHeartbeat(
	wait, expiry context.Context, id raft.ServerID, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	c, err := t.connect(wait, id, connRaft)
	if err != nil {
		return err
	}
	pending, err := c.post(expiry, methodAppend, args)
	if err != nil {
		return err
	}
	return pending.read(wait, resp)
}

// receivedHeartbeat records the most recently received heartbeat.
type receivedHeartbeat struct {
	from string
	at   time.Time
	req  raft.AppendEntriesRequest
}

// repeatHeartbeat redelivers the leader's last heartbeat to Raft during a transfer from the leader.
// The transfer shows that the leader is reachable, even though newer heartbeats are queued behind
// it. Raft tolerates duplicate messages. An old heartbeat is not repeated, so that a transfer from
// a deposed leader cannot delay an election for long.
func (t *Transport) repeatHeartbeat(from string) {
	h := t.lastHeartbeat.Load()
	if h == nil || h.from != from || t.status().leader != from {
		return
	}
	if age := time.Since(h.at); age < t.heartbeatWait() || age > t.cfg.Mux.link(from).stallLimit() {
		return
	}
	t.deliverOwn(&message{rpc: raft.RPC{Command: new(h.req)}, from: from})
}
