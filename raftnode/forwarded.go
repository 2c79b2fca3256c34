package raftnode

import (
	"context"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/catalog"
)

// A command without a client sequence cannot simply be forwarded again when its leader is lost: it
// might be executed twice. But the follower applies the same log, so it can determine the outcome
// itself. The leader tags the command in the log, and fences it with its term. Once the follower has
// applied the start of a later term, it has either seen the command's result, or the command will
// never take effect.

// forwardTag identifies a forwarded command in the extensions of its log entry, which the state
// machine ignores. Frozen: peer protocol v1, encoding/binary.
type forwardTag struct {
	Request   uint64 // random, never 0
	InRequest uint32 // position of the command in the request
	InEntry   uint32 // position of the command in the entry
}

// forwardedRequest is a request to the leader whose commands are tracked in the log.
type forwardedRequest struct {
	id, term uint64
	results  []catalog.Result // zero for a command that was not applied
	missing  int              // results that are zero
	// done is closed when the fields no longer change. known is false if a snapshot replaced entries
	// that may have contained the commands.
	done  chan struct{}
	known bool
}

// forwardTracker collects the results of this node's forwarded commands from the log.
type forwardTracker struct {
	mu       sync.Mutex
	requests map[uint64]*forwardedRequest
}

// track registers a request to the leader of a term. The caller must call forget.
func (t *forwardTracker) track(term uint64, commands int) *forwardedRequest {
	r := &forwardedRequest{id: rand.Uint64() | 1, term: term, results: make([]catalog.Result, commands), missing: commands, done: make(chan struct{})}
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

// applied records the results of entries. term is the last term whose start has been applied.
func (t *forwardTracker) applied(logs []*raft.Log, responses []any, term uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.requests) == 0 {
		return
	}
	for i, l := range logs {
		results, _ := responses[i].([]catalog.Result)
		for rest := l.Extensions; len(rest) > 0; {
			var tag forwardTag
			size, err := binary.Decode(rest, binary.BigEndian, &tag)
			if err != nil {
				break
			}
			rest = rest[size:]
			if r := t.requests[tag.Request]; r != nil && int(tag.InRequest) < len(r.results) && int(tag.InEntry) < len(results) {
				r.results[tag.InRequest] = results[tag.InEntry]
				r.missing--
			}
		}
	}
	for id, r := range t.requests {
		if r.known = r.missing == 0 || r.term < term; r.known {
			close(r.done)
			delete(t.requests, id)
		}
	}
}

// skipped reports that a snapshot was installed.
func (t *forwardTracker) skipped() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, r := range t.requests {
		close(r.done)
	}
	clear(t.requests)
}

// failoverTimeouts is how many election timeouts a forwarded command waits for the next leader.
const failoverTimeouts = 4

// resolve replaces the outcomes of commands whose leader was lost: by the result in the log, or by that
// of a submission to the next leader. It leaves them unchanged if no leader is elected in time.
func (n *Node) resolve(ctx context.Context, r *forwardedRequest, list []Submission, out []Outcome) {
	wait, cancel := context.WithTimeout(ctx, failoverTimeouts*n.replica.ElectionTimeout())
	defer cancel()
	select {
	case <-r.done:
	case <-wait.Done():
		return
	case <-n.Done():
		return
	}
	if !r.known {
		return
	}
	var again []Submission
	var positions []int
	for i, res := range r.results {
		switch {
		case !EndsBatch(out[i].Err):
		case res.Revision != 0 && res.Code != catalog.ErrFenced: // see executeForwarded
			out[i] = Outcome{res, res.Err()}
		default:
			again, positions = append(again, list[i]), append(positions, i)
		}
	}
	for len(again) > 0 {
		outcomes := n.submitAll(ctx, again)
		for i, o := range outcomes {
			out[positions[i]] = o
		}
		// The new leader starts to serve a moment after the start of its term is committed.
		executed := slices.ContainsFunc(outcomes, func(o Outcome) bool { return !errors.Is(o.Err, ErrNotLeader) })
		if executed || n.pause(wait) != nil {
			return
		}
	}
}
