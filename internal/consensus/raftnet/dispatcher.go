package raftnet

import (
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

const (
	// busyAfter is how long Raft may spend on one message before the dispatcher starts responding
	// to heartbeats on Raft's behalf.
	busyAfter = 20 * time.Millisecond
	// pollInterval is how often the dispatcher checks waiting heartbeats and delayed requests.
	pollInterval = 5 * time.Millisecond
)

// dispatcher passes received messages to Raft's main goroutine one at a time. It therefore knows
// whether that goroutine is processing a message, and for how long. The dispatcher never blocks on
// Raft. A message stays queued for as long as its sender is waiting for the response.
type dispatcher struct {
	transport *Transport
	waiting   []*message
	current   *message // the message that Raft is processing, or nil
	since     time.Time
	done      chan raft.RPCResponse // receives Raft's response to the current message
	timer     *time.Timer
	armed     bool // whether the timer is running

	// delayed contains the pre-vote requests (Raft dissertation, section 9.6) that are
	// being held back. A request is held back if this node still follows a leader that the
	// candidate can no longer reach. hashicorp/raft would reject such a request immediately, and
	// the candidate would then wait for an election timeout. This node may detect the loss of the
	// leader a moment later. If its log is shorter than the candidate's, neither node could then be
	// elected until that timeout elapsed.
	delayed    []*message
	leaderless time.Time // when the node lost its leader, or zero while it has a leader
}

// message is an RPC that is waiting to be passed to Raft.
type message struct {
	rpc  raft.RPC // without a response channel
	from string   // directory ID
	// respond passes the response to the sender. It does not block. The dispatcher calls it exactly once.
	respond  func(response any, err error)
	conn     *conn     // nil if this node has created the message
	deadline time.Time // when the sender stops waiting, or zero
	offered  bool      // whether next and offer have already rewritten the message
	term     uint64    // the term in which a TimeoutNow request is valid, or 0 for any term
	until    time.Time // when a delayed request is released
}

// deliverOwn passes a message that this node has created to the dispatcher, and discards the response.
func (t *Transport) deliverOwn(m *message) {
	m.respond = func(any, error) {}
	select {
	case t.received <- m:
	case <-t.ctx.Done():
	}
}

// isAbandoned reports whether the sender has stopped waiting.
func (m *message) isAbandoned() bool {
	closed := m.conn != nil && m.conn.ctx.Err() != nil
	expired := !m.deadline.IsZero() && !time.Now().Before(m.deadline)
	return closed || expired
}

// heartbeat returns the request if the message is a heartbeat, and nil otherwise.
func (m *message) heartbeat() *raft.AppendEntriesRequest {
	if a, ok := m.rpc.Command.(*raft.AppendEntriesRequest); ok && isHeartbeat(a) {
		return a
	}
	return nil
}

// supersedes reports whether m makes an earlier message obsolete. A candidate counts only the
// responses to its latest round.
func (m *message) supersedes(old *message) bool {
	return m.from == old.from && m.requestsVote() && old.requestsVote()
}

func (m *message) requestsVote() bool {
	switch m.rpc.Command.(type) {
	case *raft.RequestVoteRequest, *raft.RequestPreVoteRequest:
		return true
	}
	return false
}

func (d *dispatcher) run() {
	defer d.timer.Stop()
	for {
		var toRaft chan<- raft.RPC
		var rpc raft.RPC
		next := d.next()
		if next != nil {
			toRaft = d.transport.toRaft
			rpc = d.offer(next)
		}

		d.arm()
		select {
		case <-d.transport.hasRaft:
		case m := <-d.transport.received:
			d.receive(m)
		case toRaft <- rpc:
			d.current = next
			d.since = time.Now()
			d.waiting = d.waiting[1:]
		case resp := <-d.done:
			d.finish(resp)
		case <-d.timer.C:
			d.armed = false
			d.respondToHeartbeats()
			d.releasePreVotes()
		case <-d.transport.ctx.Done():
			d.rejectAll()
			return
		}
	}
}

// rejectAll fails the messages that have no response yet. Their connections may outlive the transport.
func (d *dispatcher) rejectAll() {
	if d.current != nil {
		d.current.respond(nil, errClosed)
	}
	for _, m := range slices.Concat(d.waiting, d.delayed) {
		m.respond(nil, errClosed)
	}
}

// receive queues or delays a message, and drops messages whose senders no longer need a response.
// Otherwise, retried messages would accumulate while Raft is blocked on the disk.
func (d *dispatcher) receive(m *message) {
	for _, queue := range []*[]*message{&d.waiting, &d.delayed} {
		*queue = slices.DeleteFunc(*queue, func(old *message) bool {
			obsolete := m.supersedes(old) || old.isAbandoned()
			if obsolete {
				old.respond(nil, errSuperseded)
			}
			return obsolete
		})
	}

	leader := d.transport.status().leader
	_, isPreVote := m.rpc.Command.(*raft.RequestPreVoteRequest)
	followsAnother := leader != "" && leader != m.from
	if isPreVote && followsAnother && d.transport.cfg.PreVoteDelay > 0 {
		m.until = time.Now().Add(d.transport.cfg.PreVoteDelay)
		d.delayed = append(d.delayed, m)
	} else {
		d.waiting = append(d.waiting, m)
	}
	d.respondToHeartbeats()

	if d.current != nil && m.interrupts(d.current) {
		d.current.conn.close(errSuperseded)
	}
}

// interrupts reports whether m shows that the sender of an incoming snapshot is being replaced. Raft handles no
// other message until the snapshot has arrived, which can take minutes from a leader with a narrow link.
func (m *message) interrupts(current *message) bool {
	snapshot, ok := current.rpc.Command.(*raft.InstallSnapshotRequest)
	if !ok {
		return false
	}

	switch req := m.rpc.Command.(type) {
	case *raft.AppendEntriesRequest:
		return req.Term > snapshot.Term
	case *raft.RequestVoteRequest:
		return req.Term > snapshot.Term
	case *raft.TimeoutNowRequest:
		return m.term == snapshot.Term // from Transport.Campaign
	case *raft.RequestPreVoteRequest:
		c := current.conn
		return !c.progress.isWithin(raftStallAfter + stallRoundTrips*c.link.Load().rtt())
	}
	return false
}

// next returns the first waiting message if Raft can receive it now, and nil otherwise.
func (d *dispatcher) next() *message {
	for d.current == nil && len(d.waiting) > 0 && d.transport.raft.Load() != nil {
		m := d.waiting[0]
		s := d.transport.status()
		switch req := m.rpc.Command.(type) {
		case *raft.AppendEntriesRequest:
			if m.offered {
				return m
			}
			err := skipSnapshot(req, d.transport.cfg.Owner)
			if err == nil {
				return m
			}
			m.respond(nil, err)
		case *raft.TimeoutNowRequest:
			fromLeader := s.follower && s.leader == m.from
			validTerm := m.term == 0 || m.term == s.term
			if !d.transport.cannotLead() && fromLeader && validTerm {
				return m
			}
			// hashicorp/raft would skip the pre-vote and increment its term immediately.
			m.respond(nil, errNoCandidate)
		case *raft.InstallSnapshotRequest:
			if m.offered {
				return m
			}
			if req.Term >= s.term && !d.transport.cfg.Owner.Covers(req.LastLogIndex, req.LastLogTerm) {
				return m
			}
			// The snapshot is stale, so do not pass it to Raft. If the request's term is outdated,
			// hashicorp/raft would receive the whole snapshot before rejecting it. Otherwise, the
			// library would install the snapshot regardless of this node's role, and delete the log
			// entries that follow it.
			resp := &raft.InstallSnapshotResponse{RPCHeader: d.transport.header(), Term: s.term, Success: req.Term >= s.term}
			err := d.transport.cfg.Owner.CheckApplied(req.Term, req.LastLogIndex, req.LastLogTerm)
			m.respond(resp, err)
		default:
			return m
		}
		d.waiting = d.waiting[1:]
	}
	return nil
}

// offer returns the RPC to pass to Raft, with the response redirected to the dispatcher.
//
// hashicorp/raft denies its vote to a candidate that is not a voter in the recipient's
// configuration, even if that configuration is older than the candidate's. Suppose that a leader
// promotes a node and is lost before the other nodes have the new configuration. No leader can then
// be elected, because the promoted node has the longest log but gets no votes. The candidate's
// configuration must take precedence (Raft dissertation, section 4.1), so offer removes the
// candidate's ID from the request. This is safe because the library stores votes by address.
func (d *dispatcher) offer(m *message) raft.RPC {
	if !m.offered {
		m.offered = true
		switch req := m.rpc.Command.(type) {
		case *raft.RequestVoteRequest:
			req.ID = nil
		case *raft.RequestPreVoteRequest:
			req.ID = d.transport.anyVoter()
		}
	}

	rpc := m.rpc
	rpc.RespChan = d.done
	return rpc
}

// finish passes Raft's response to the sender. Raft can then receive the next message.
func (d *dispatcher) finish(resp raft.RPCResponse) {
	m := d.current
	d.current = nil
	m.respond(resp.Response, resp.Error)
}

// arm starts the timer if a heartbeat or a delayed request is waiting.
func (d *dispatcher) arm() {
	busy := d.current != nil && slices.ContainsFunc(d.waiting, func(m *message) bool { return m.heartbeat() != nil })
	needed := busy || len(d.delayed) > 0
	if needed && !d.armed {
		d.armed = true
		d.timer.Reset(pollInterval)
	}
}

// respondToHeartbeats responds to heartbeats that are waiting while Raft is busy, provided that
// they come from the current leader in the current term. The response only confirms that the sender
// is still this node's leader, and does not change Raft's state. Raft cannot start an election
// while it is busy, and it updates its last contact time when it has successfully processed the
// current message.
func (d *dispatcher) respondToHeartbeats() {
	if d.current == nil || time.Since(d.since) < busyAfter {
		return
	}

	s := d.transport.status()
	d.waiting = slices.DeleteFunc(d.waiting, func(m *message) bool {
		h := m.heartbeat()
		if h == nil || h.ProtocolVersion != raft.ProtocolVersionMax {
			return false
		}

		fromLeader := s.follower && m.from == s.leader && h.Term == s.term
		if fromLeader {
			m.respond(&raft.AppendEntriesResponse{RPCHeader: d.transport.header(), Term: s.term, Success: true}, nil)
		}
		return fromLeader
	})
}

// releasePreVotes queues the delayed requests whose delay has elapsed. It queues all delayed
// requests once this node has had no leader for PreVoteDelay/8. That short wait avoids a split
// vote, because this node has just become a candidate too. If this node's log is up to date, it
// wins the election during the wait. Otherwise, the other candidate must be allowed to win.
func (d *dispatcher) releasePreVotes() {
	now := time.Now()
	switch {
	case len(d.delayed) == 0 || d.transport.status().leader != "":
		d.leaderless = time.Time{}
	case d.leaderless.IsZero():
		d.leaderless = now
	}

	all := !d.leaderless.IsZero() && now.Sub(d.leaderless) >= d.transport.cfg.PreVoteDelay/8
	d.delayed = slices.DeleteFunc(d.delayed, func(m *message) bool {
		release := all || !now.Before(m.until)
		if release {
			d.waiting = append(d.waiting, m)
		}
		return release
	})
}
