package client

import (
	"context"
	"fmt"
	"sync"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

// maxOutcomes is the number of writes for which Client.Outcome retains the outcome.
const maxOutcomes = syscmd.ClientWindow

// OutcomeState describes what is known about a write that failed with catalog.ErrOutcomeUnknown.
type OutcomeState uint8

// Outcome states.
const (
	// OutcomeNone means that the write never had an unknown outcome, or that its outcome is no
	// longer retained.
	OutcomeNone OutcomeState = iota
	// OutcomePending means that the client is still resolving the outcome.
	OutcomePending
	// OutcomeKnown means that the write was executed and its result is available.
	OutcomeKnown
	// OutcomeNever means that the write was not executed and never will be.
	OutcomeNever
	// OutcomeLost means that the outcome can no longer be determined, because the client's
	// registration expired or the client was closed. If the registration expired, the write can no
	// longer take effect.
	OutcomeLost
)

// String returns none, pending, known, never or lost.
func (s OutcomeState) String() string {
	names := [...]string{"none", "pending", "known", "never", "lost"}
	if int(s) < len(names) {
		return names[s]
	}
	return fmt.Sprintf("state %d", uint8(s))
}

// Outcome returns the outcome of a write that failed with catalog.ErrOutcomeUnknown. The id and seq
// parameters are the Client and Sequence fields of the write's CallError. The client retains the
// last 4,096 outcomes.
//
// Outcome blocks until the outcome is known or ctx is done. Determining the outcome requires a
// leader. Until the outcome is known, the write may still take effect, even after later writes. An
// executed write may have been rejected, so check Result.Err.
func (c *Client) Outcome(ctx context.Context, id catalog.ClientID, seq uint64) (catalog.Result, OutcomeState) {
	o := c.results.get(writeID{id, seq})
	if o == nil {
		return catalog.Result{}, OutcomeNone
	}
	select {
	case <-o.decided:
	case <-ctx.Done():
		if o.isPending() {
			return catalog.Result{}, OutcomePending
		}
	}
	return o.result, o.state
}

// outcome tracks one write that failed with catalog.ErrOutcomeUnknown. The state and result fields
// are valid once the decided channel is closed.
type outcome struct {
	decided chan struct{}
	state   OutcomeState
	result  catalog.Result
}

func (o *outcome) resolve(s OutcomeState, r catalog.Result) {
	o.state = s
	o.result = r
	close(o.decided)
}

func (o *outcome) isPending() bool {
	select {
	case <-o.decided:
		return false
	default:
		return true
	}
}

// outcomes tracks the writes that failed with an unknown outcome.
type outcomes struct {
	mu    sync.Mutex
	byID  map[writeID]*outcome
	order []writeID
}

type writeID struct {
	client catalog.ClientID
	seq    uint64
}

// open starts tracking the outcome of a write that is being canceled in the background.
func (s *outcomes) open(t ticket) *outcome {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.byID == nil {
		s.byID = map[writeID]*outcome{}
	}

	id := writeID{t.client(), t.seq}
	if _, ok := s.byID[id]; !ok {
		s.order = append(s.order, id)
	}

	o := &outcome{decided: make(chan struct{})}
	s.byID[id] = o
	for len(s.order) > maxOutcomes {
		delete(s.byID, s.order[0])
		s.order = s.order[1:]
	}
	return o
}

func (s *outcomes) get(id writeID) *outcome {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.byID[id]
}

// undecided returns the writes whose outcome is still pending.
func (s *outcomes) undecided() (list []*outcome) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, o := range s.byID {
		if o.isPending() {
			list = append(list, o)
		}
	}
	return list
}
