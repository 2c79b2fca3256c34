package raftnode

import (
	"context"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/fsm"
)

// A command without a client sequence number cannot simply be forwarded again after a leader
// failure, because it might be executed twice. However, the follower applies the same log, so it
// can determine the outcome itself. The leader tags the command in the log and fences it, so that
// it can take effect only in the current term. If the follower applies the start of a later term
// without having seen the tag, the command will never take effect.

// forwardTag identifies a forwarded command. It is stored in the log entry's Extensions field,
// which the state machine ignores. Its encoding/binary layout is part of peer protocol v1 and must
// not change.
type forwardTag struct {
	Request   uint64 // random, never 0
	InRequest uint32 // position of the command in the request
	InEntry   uint32 // position of the command in the entry
}

// forwardedRequest is a request to the leader whose commands are tracked in the log.
type forwardedRequest struct {
	id, term uint64
	results  []catalog.Result // zero for a command that was not applied
	missing  int              // number of results that are still zero
	// done is closed once the other fields are final.
	done chan struct{}
	// known is false if the node installed a snapshot, and may therefore have skipped the entries that
	// contain the commands.
	known bool
}

// forwardTracker collects the results of this node's forwarded commands from the log.
type forwardTracker struct {
	mu       sync.Mutex
	requests map[uint64]*forwardedRequest
}

// track starts tracking a request to the leader of the given term. The caller must call the forget
// method afterward.
func (t *forwardTracker) track(term uint64, commands int) *forwardedRequest {
	r := &forwardedRequest{
		id: rand.Uint64() | 1, term: term, results: make([]catalog.Result, commands), missing: commands,
		done: make(chan struct{}),
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.requests == nil {
		t.requests = map[uint64]*forwardedRequest{}
	}
	t.requests[r.id] = r
	return r
}

func (t *forwardTracker) forget(r *forwardedRequest) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.requests, r.id)
}

// recordApplied records the results of applied entries. The term argument is the term of the
// last applied NewTerm command.
func (t *forwardTracker) recordApplied(logs []*raft.Log, responses []any, term uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if len(t.requests) == 0 {
		return
	}

	for i, l := range logs {
		var results []catalog.Result
		if r, ok := responses[i].(*fsm.Response); ok {
			results = r.Results
		}

		for rest := l.Extensions; len(rest) > 0; {
			var tag forwardTag
			size, err := binary.Decode(rest, binary.BigEndian, &tag)
			if err != nil {
				break
			}
			rest = rest[size:]
			r := t.requests[tag.Request]
			if r == nil { // another node's request, or one whose caller gave up
				continue
			}
			if int(tag.InRequest) < len(r.results) && int(tag.InEntry) < len(results) {
				r.results[tag.InRequest] = results[tag.InEntry]
				r.missing--
			}
		}
	}

	for id, r := range t.requests {
		r.known = r.missing == 0 || r.term < term
		if r.known {
			close(r.done)
			delete(t.requests, id)
		}
	}
}

// abandonAll notifies the tracker that a snapshot was installed, which leaves the outcome
// of all pending requests unknown.
func (t *forwardTracker) abandonAll() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, r := range t.requests {
		close(r.done)
	}
	clear(t.requests)
}

// failoverTimeouts is the number of election timeouts that a forwarded command waits for the next
// leader.
const failoverTimeouts = 4

// forwardUnsequenced forwards commands that have no client sequence number to the leader. During a
// failover, it resubmits the commands that are known not to have been executed.
func (d *dispatcher) forwardUnsequenced(ctx context.Context, list []Submission, encoded [][]byte) []Outcome {
	out := make([]Outcome, len(list))
	deadline := sync.OnceValue(func() time.Time { // measured from the first failure
		return time.Now().Add(failoverTimeouts * d.replica.ElectionTimeout())
	})
	for next := 0; ; {
		outcomes := d.attemptUnsequenced(ctx, list[next:], encoded[next:], deadline)
		copy(out[next:], outcomes)

		// Only a suffix can be retried without reordering the commands.
		next = len(out)
		for next > 0 && wasNotExecuted(out[next-1].Err) {
			next--
		}
		if next == len(out) || slices.ContainsFunc(out, isUnknown) {
			return out
		}

		if !time.Now().Before(deadline()) {
			return out
		}
		if d.pause(ctx) != nil {
			return out
		}
	}
}

func isUnknown(o Outcome) bool { return errors.Is(o.Err, ErrOutcomeUnknown) }

func wasNotExecuted(err error) bool {
	if errors.Is(err, ErrOutcomeUnknown) {
		return false
	}
	return errors.Is(err, ErrNotLeader) || errors.Is(err, ErrUnavailable)
}

// attemptUnsequenced submits commands once. If any outcome is unknown, it waits until the log
// reveals the outcome or the deadline passes.
func (d *dispatcher) attemptUnsequenced(
	ctx context.Context, list []Submission, encoded [][]byte, deadline func() time.Time,
) []Outcome {
	if l := d.role.currentLeadership(); l != nil {
		return d.proposer.submitLocal(ctx, l, list)
	}

	leader, ok := d.replica.RemoteLeader()
	if !ok {
		return failAll(len(list), d.notLeader())
	}

	r := d.forwarded.track(leader.Term, len(list))
	defer d.forwarded.forget(r)

	out := d.sendForward(ctx, leader, forwardMessage{
		Request: r.id, Term: leader.Term, Commands: encoded, TimeoutsMs: appendTimeouts(nil, list, time.Time{}),
	})
	if !slices.ContainsFunc(out, isUnknown) {
		return out
	}

	select {
	case <-r.done:
		for i, res := range r.results {
			if !r.known || !isUnknown(out[i]) {
				continue
			}

			executed := res.Revision != 0 && res.Rejection.Code != catalog.ErrFenced // see proposer.encode
			if executed {
				out[i] = newOutcome(res)
			} else {
				out[i].Err = d.notLeader()
			}
		}
	case <-time.After(time.Until(deadline())):
	case <-ctx.Done():
	case <-d.replica.Done():
	}
	return out
}
