package raftnet

import (
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

const (
	// busyAfter is how long raft may work on one message before heartbeats are
	// answered on its behalf.
	busyAfter = 20 * time.Millisecond
	// pollInterval is how often the dispatcher checks waiting heartbeats and delayed requests.
	pollInterval = 5 * time.Millisecond
)

// dispatcher passes received messages to raft's main goroutine one at a time, and so knows
// whether that goroutine is working on a message, and since when. It never blocks on raft:
// a message waits in a queue as long as its sender waits for the answer.
type dispatcher struct {
	t       *Transport
	waiting []*message
	current *message // the message that raft works on; nil: none
	since   time.Time
	done    chan raft.RPCResponse // raft's answer to current
	timer   *time.Timer
	armed   bool // the timer runs

	// delayed has requests for pre-votes that wait because this node still follows a leader
	// that the candidate has lost. Raft would refuse them at once, and the candidate would
	// then wait for an election timeout. If this node lost the leader a moment later and
	// had the shorter log, there would be no leader meanwhile.
	delayed    []*message
	leaderless time.Time // since when the node follows no leader; zero: it follows one
}

// message is an RPC on its way to raft.
type message struct {
	rpc     raft.RPC        // its response channel leads to the sender
	from    string          // directory id
	gone    <-chan struct{} // closed when the sender has given up; nil: never
	offered bool            // offer has prepared it for raft
	term    uint64          // of a call to start an election: the term of its leader; 0: any
	until   time.Time       // when a delayed request is released
}

// heartbeat returns the message if it is one.
func (m *message) heartbeat() *raft.AppendEntriesRequest {
	if a, ok := m.rpc.Command.(*raft.AppendEntriesRequest); ok && isHeartbeat(a) {
		return a
	}
	return nil
}

// supersedes reports whether m makes an earlier message obsolete: a candidate counts only the
// responses of its latest round.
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
			toRaft, rpc = d.t.toRaft, d.offer(next)
		}
		d.arm()
		select {
		case <-d.t.hasRaft:
		case m := <-d.t.received:
			d.receive(m)
		case toRaft <- rpc:
			d.current, d.since, d.waiting = next, time.Now(), d.waiting[1:]
		case resp := <-d.done:
			d.finish(resp)
		case <-d.timer.C:
			d.armed = false
			d.answerHeartbeats()
			d.releasePreVotes()
		case <-d.t.ctx.Done():
			return
		}
	}
}

// receive adds a message to the queue or to the delayed requests, and drops messages whose
// sender no longer needs them. Otherwise messages that are sent repeatedly would accumulate
// while the disk blocks raft.
func (d *dispatcher) receive(m *message) {
	for _, queue := range []*[]*message{&d.waiting, &d.delayed} {
		*queue = slices.DeleteFunc(*queue, func(old *message) bool {
			if m.supersedes(old) {
				old.rpc.Respond(nil, errSuperseded)
				return true
			}
			select {
			case <-old.gone:
				return true
			default:
				return false
			}
		})
	}
	leader := d.t.status().leader
	if _, ok := m.rpc.Command.(*raft.RequestPreVoteRequest); ok && d.t.cfg.PreVoteDelay > 0 && leader != "" && leader != m.from {
		m.until = time.Now().Add(d.t.cfg.PreVoteDelay)
		d.delayed = append(d.delayed, m)
	} else {
		d.waiting = append(d.waiting, m)
	}
	d.answerHeartbeats()
}

// next returns the first waiting message if raft can receive it now.
func (d *dispatcher) next() *message {
	for d.current == nil && len(d.waiting) > 0 && d.t.raft.Load() != nil {
		m, s := d.waiting[0], d.t.status()
		switch req := m.rpc.Command.(type) {
		case *raft.TimeoutNowRequest:
			if !d.t.cannotLead() && s.follower && s.leader == m.from && (m.term == 0 || m.term == s.term) {
				return m
			}
			// Raft would skip the pre-vote and raise its term at once.
			m.rpc.Respond(nil, errNoCandidate)
		case *raft.InstallSnapshotRequest:
			if m.offered || req.Term >= s.term && !d.t.cfg.Owner.Covers(req.LastLogIndex, req.LastLogTerm) {
				return m
			}
			// The snapshot is late. If its term is outdated, raft would receive all of it before
			// rejecting it. Otherwise raft would install it in any role, and delete the log after it.
			m.rpc.Respond(&raft.InstallSnapshotResponse{RPCHeader: d.t.header(), Term: s.term, Success: req.Term >= s.term}, nil)
		default:
			return m
		}
		d.waiting = d.waiting[1:]
	}
	return nil
}

// offer returns a message as raft gets it: raft answers to the dispatcher.
//
// Raft refuses its vote to a candidate that is not a voter in its own configuration, which
// may be older than the candidate's. If the leader that promoted a node is lost before the
// other nodes have the new configuration, no leader can be elected: the promoted node has
// the longest log but gets no votes. The candidate's configuration must count, and raft
// stores votes by address, so offer removes the candidate's id.
func (d *dispatcher) offer(m *message) raft.RPC {
	if !m.offered {
		m.offered = true
		switch req := m.rpc.Command.(type) {
		case *raft.AppendEntriesRequest:
			skipSnapshot(req, d.t.cfg.Owner.SnapshotEnd())
		case *raft.RequestVoteRequest:
			req.ID = nil
		case *raft.RequestPreVoteRequest:
			req.ID = d.t.anyVoter()
		}
	}
	rpc := m.rpc
	rpc.RespChan = d.done
	return rpc
}

// finish passes raft's answer to the sender. Raft can then receive the next message.
func (d *dispatcher) finish(resp raft.RPCResponse) {
	m := d.current
	d.current = nil
	m.rpc.Respond(resp.Response, resp.Error)
}

// arm starts the timer if a heartbeat or a delayed request waits.
func (d *dispatcher) arm() {
	busy := d.current != nil && slices.ContainsFunc(d.waiting, func(m *message) bool { return m.heartbeat() != nil })
	if !d.armed && (busy || len(d.delayed) > 0) {
		d.armed = true
		d.timer.Reset(pollInterval)
	}
}

// answerHeartbeats answers the heartbeats that wait while raft is busy, if they come from
// the leader that raft follows, in its term. The answer only confirms this, and raft's
// state is not changed: raft cannot start an election while it is busy, and it renews its
// own last contact when its work succeeds.
func (d *dispatcher) answerHeartbeats() {
	if d.current == nil || time.Since(d.since) < busyAfter {
		return
	}
	s := d.t.status()
	d.waiting = slices.DeleteFunc(d.waiting, func(m *message) bool {
		h := m.heartbeat()
		answer := h != nil && s.follower && m.from == s.leader && h.Term == s.term && h.ProtocolVersion == raft.ProtocolVersionMax
		if answer {
			m.rpc.Respond(&raft.AppendEntriesResponse{RPCHeader: d.t.header(), Term: s.term, Success: true}, nil)
		}
		return answer
	})
}

// releasePreVotes queues the delayed requests whose time is over, and all of them when the
// node has followed no leader for an eighth of PreVoteDelay. It does not do so at once,
// because this node has just become a candidate too, and two candidates could split the
// votes. Within that time this node wins the election if its log is long enough; otherwise
// the delayed candidate must win.
func (d *dispatcher) releasePreVotes() {
	now := time.Now()
	switch {
	case len(d.delayed) == 0 || d.t.status().leader != "":
		d.leaderless = time.Time{}
	case d.leaderless.IsZero():
		d.leaderless = now
	}
	all := !d.leaderless.IsZero() && now.Sub(d.leaderless) >= d.t.cfg.PreVoteDelay/8
	d.delayed = slices.DeleteFunc(d.delayed, func(m *message) bool {
		release := all || !now.Before(m.until)
		if release {
			d.waiting = append(d.waiting, m)
		}
		return release
	})
}
