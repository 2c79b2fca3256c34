package raftnode

import (
	"errors"
	"testing"
	"time"

	"github.com/stavedb/stave/internal/base/admission"
)

// A removal takes two log entries. If only the second entry fails, the membership has already
// changed, so the error must be ErrOutcomeUnknown.
func TestNode_RemoveMember_PartialIsUnknown(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		id := c.followers()[0].cfg.ID
		full, _ := l.proposer.inFlight.Reserve(admission.Principal{}, 0, admission.High, nil)
		full.Force(l.cfg.MaxInFlightBytes)
		err := l.RemoveMember(c.timeout(5*time.Second), id)
		full.Release()
		if _, member := l.replica.Member(id); member || !errors.Is(err, ErrOutcomeUnknown) || errors.Is(err, ErrBusy) {
			t.Errorf("still a member = %t, err = %v; want a removed member and only OUTCOME_UNKNOWN", member, err)
		}
	})
}
