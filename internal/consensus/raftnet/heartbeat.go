package raftnet

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/hashicorp/raft"
)

// heartbeatWait is how long a leader waits for the response to a heartbeat before it lets raft
// send the next one. It equals raft's longest heartbeat interval, so whenever a round trip takes
// longer, Mux.Slack reaches back to the previous response.
func (t *Transport) heartbeatWait() time.Duration {
	return cmp.Or(t.cfg.Lease, 500*time.Millisecond) / 5
}

// heartbeat sends a leader heartbeat.
//
// Raft sends one heartbeat at a time, and steps down if the responses are more than a lease
// apart. The lease cannot change at run time, so a long round trip, or a heartbeat that queues
// behind entries, would depose every leader. heartbeat therefore returns early, without an error
// if there was any recent contact with the follower. Raft uses that only to extend its lease,
// on which no read relies.
func (t *Transport) heartbeat(id raft.ServerID, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	mux := t.cfg.Mux
	recent := time.Now().Add(-mux.Slack(string(id)))
	expiry, cancel := context.WithTimeout(t.ctx, raftStallAfter+t.heartbeatWait()) // a blocked follower discards the heartbeat then
	defer cancel()
	wait, cancel := context.WithTimeoutCause(expiry, t.heartbeatWait(), errNoAnswer)
	defer cancel()
	c, err := t.connect(wait, id, laneRaft)
	if err == nil {
		var k call
		if k, err = c.post(expiry, methodAppend, args); err == nil {
			err = k.read(wait, resp)
		}
	}
	if errors.Is(err, errNoAnswer) && mux.LastContact(string(id)).After(recent) {
		*resp, err = raft.AppendEntriesResponse{}, nil
	}
	if !errors.Is(err, errNoAnswer) { // a late response must not delay appends
		t.reach.set(id, args.Term, err != nil)
	}
	return err
}

// receivedHeartbeat is the last heartbeat that arrived.
type receivedHeartbeat struct {
	from string
	at   time.Time
	req  raft.AppendEntriesRequest
}

// repeatHeartbeat delivers the leader's last heartbeat to raft again, because a transfer shows
// that the leader is reachable, while newer heartbeats queue behind that transfer. Raft tolerates
// duplicate messages. The age limit keeps a deposed leader's transfer from delaying an election
// for long.
func (t *Transport) repeatHeartbeat(from string) {
	h := t.lastHeartbeat.Load()
	if h == nil || h.from != from || t.status().leader != from {
		return
	}
	if age := time.Since(h.at); age < t.heartbeatWait() || age > t.cfg.Mux.link(from).stallLimit() {
		return
	}
	select {
	case t.received <- &message{rpc: raft.RPC{Command: new(h.req), RespChan: make(chan raft.RPCResponse, 1)}, from: from}:
	case <-t.ctx.Done():
	}
}
