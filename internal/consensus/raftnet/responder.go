package raftnet

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/hashicorp/raft"
)

// An incoming Raft message has no goroutine of its own:
//
//	reader -> dispatcher -> Raft -> dispatcher -> responder
//
// A connection has one responder. It sends the responses in the order in which the dispatcher has passed them
// on, each after the sync that it depends on.

// raftResponse is a response that has not been sent yet.
type raftResponse struct {
	raft.RPCResponse
	transport    *Transport
	request      frame
	acknowledges uint64 // see acknowledgedBy
}

// receive passes a request from a connection's reader to the dispatcher. It returns an error if the caller
// must reject the request instead.
func (t *Transport) receive(c *conn, f frame) error {
	if t.cfg.Trusts != nil && !t.cfg.Trusts(c.peer) {
		return fmt.Errorf("node %s is not a member of this cluster", c.peer.Node)
	}
	if f.method == methodSnapshotPart {
		c.startHandler(f, c.snapshot.take)
		return nil
	}

	command, err := decodeRequest(f.method, f.payload)
	if err != nil {
		return fmt.Errorf("invalid Raft message: %w", err)
	}

	m := &message{
		rpc: raft.RPC{Command: command}, from: c.peer.Directory, conn: c, respond: t.responderOf(c, f, command),
	}
	if f.budget > 0 {
		m.deadline = time.Now().Add(f.budget)
	}
	if h := m.heartbeat(); h != nil {
		t.lastHeartbeat.Store(&receivedHeartbeat{from: m.from, at: time.Now(), req: *h})
	}
	if is, ok := command.(*raft.InstallSnapshotRequest); ok {
		c.snapshot = &snapshotBody{conn: c, parts: make(chan []byte)}
		m.rpc.Reader = io.LimitReader(c.snapshot, is.Size)
	}

	select {
	case t.received <- m:
		return nil
	case <-t.ctx.Done():
		return errClosed
	}
}

// responderOf returns the message.respond function for a request. Only the connection's reader may call it.
func (t *Transport) responderOf(c *conn, request frame, command any) func(any, error) {
	isCommitNotice := request.id == 0 && request.method == methodAppend
	if isCommitNotice { // nothing waits for the response
		return func(any, error) { c.held.Add(-costOf(request)) }
	}

	if c.responses == nil {
		c.responses = make(chan *raftResponse, maxHeld/requestCost) // room for every request that is accepted
		c.mux.wg.Go(c.sendResponses)
	}

	acknowledges := acknowledgedBy(command) // the dispatcher may rewrite the command
	return func(response any, err error) {
		c.responses <- &raftResponse{
			RPCResponse: raft.RPCResponse{Response: response, Error: err},
			transport:   t, request: request, acknowledges: acknowledges,
		}
	}
}

// sendResponses is the responder goroutine.
func (c *conn) sendResponses() {
	for {
		select {
		case r := <-c.responses:
			payload, err := r.release(c.ctx)
			c.queueResponse(r.request, payload, err)
			c.flush()
		case <-c.ctx.Done():
			return
		}
	}
}

// release waits until the response may be sent, and returns its encoding.
func (r *raftResponse) release(ctx context.Context) ([]byte, error) {
	if r.Error != nil {
		return nil, r.Error
	}
	if err := r.transport.awaitSynced(ctx, r.acknowledges); err != nil {
		return nil, err
	}
	if preVote, ok := r.Response.(*raft.RequestPreVoteResponse); ok && preVote.Granted {
		r.transport.beforeGrantingPreVote(preVote.Term)
	}
	return encode(r.Response)
}

// acknowledgedBy returns the last log index that a successful response to a request acknowledges.
func acknowledgedBy(request any) uint64 {
	switch r := request.(type) {
	case *raft.AppendEntriesRequest:
		return lastIndex(r)
	case *raft.InstallSnapshotRequest: // the log may stand in for the snapshot; see Owner.Covers
		return r.LastLogIndex
	}
	return 0
}

// awaitSynced delays a response until the log is on disk up to the given index. Raft responds as soon
// as the log store has accepted the entries. The store writes entries, terms and votes in order, so
// the delayed response is the same as one that was sent after the sync and delayed by the network.
func (t *Transport) awaitSynced(ctx context.Context, index uint64) error {
	synced := t.cfg.Owner.Unsynced(index)
	if synced == nil {
		return nil
	}
	select {
	case <-synced:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-t.ctx.Done():
		return errClosed
	}
}
