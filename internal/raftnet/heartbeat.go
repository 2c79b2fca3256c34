package raftnet

import (
	"context"
	"errors"
	"time"

	"github.com/hashicorp/raft"
)

// heartbeatWait is how long a leader waits for the response to a heartbeat before it lets raft
// send the next one.
const heartbeatWait = 100 * time.Millisecond

// heartbeat sends a heartbeat of the leader.
//
// Raft sends one heartbeat at a time, and steps down if the responses are more than a lease
// apart. The lease cannot change at run time, so a long round trip, or a heartbeat that queues
// behind entries, would depose every leader. heartbeat therefore returns early, without an error
// if there was any recent contact with the follower. Raft uses that only to extend its lease,
// on which no read relies.
func (t *Transport) heartbeat(id raft.ServerID, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	mux := t.cfg.Mux
	slack := mux.Slack(string(id))
	recent := time.Now().Add(-slack)
	expiry, cancel := context.WithTimeout(t.ctx, raftStallAfter) // a blocked follower discards the heartbeat then
	defer cancel()
	wait, cancel := context.WithTimeoutCause(expiry, heartbeatWait, errNoAnswer)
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
	if age := time.Since(h.at); age < heartbeatWait || age > t.cfg.Mux.link(from).stallLimit() {
		return
	}
	select {
	case t.received <- &message{rpc: raft.RPC{Command: new(h.req), RespChan: make(chan raft.RPCResponse, 1)}, from: from}:
	case <-t.ctx.Done():
	}
}
