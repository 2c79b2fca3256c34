package consensus

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/stavedb/stave/internal/base/platform"
)

// TransferLeadership transfers leadership to the voter with the given ID. If id is empty, it
// chooses a voter that has every entry. When TransferLeadership returns nil, that voter is
// the leader and this replica is not.
//
// It follows section 3.10 of the Raft dissertation. Proposals are rejected with ErrNotLeader for up
// to half an election timeout while the target catches up, and for up to another half while the
// target is being elected.
//
// The hashicorp/raft leadership transfer is not used, because the library rejects all later entries
// if that transfer is interrupted at the wrong moment. See
// https://github.com/hashicorp/raft/issues/696.
func (r *Replica) TransferLeadership(ctx context.Context, id string) error {
	return r.transfer(ctx, id, func() bool { return true })
}

var errTransferUnneeded = errors.New("the transfer is no longer needed")

// transfer implements TransferLeadership. Once the target has every entry, transfer calls the
// callback, and aborts if the callback returns false.
func (r *Replica) transfer(ctx context.Context, id string, needed func() bool) error {
	i := r.current.Load()
	if i == nil || i.leaderTerm() == 0 {
		return ErrNotLeader
	}

	voters, err := r.candidates(ctx, i, id)
	if err != nil {
		return err
	}
	changed := i.setTransferring(true)
	if !changed {
		return unavailable("a leadership transfer is already in progress")
	}

	resume := sync.OnceFunc(func() { i.setTransferring(false) })
	defer resume()

	term := i.leaderTerm()
	target, err := r.transferTarget(ctx, i, voters, id)
	if err != nil {
		return err
	}
	if !needed() {
		return errTransferUnneeded
	}

	if err := i.trans.StartElection(target.Directory); err != nil {
		return unavailable("transfer leadership to %s: %s", target.ID, err)
	}

	ctx, cancel := context.WithTimeout(ctx, 2*r.ElectionTimeout())
	defer cancel()

	for start := time.Now(); ; {
		if time.Since(start) >= r.transferStep() { // accept proposals again, although the stalled election may still succeed
			resume()
		}

		_, _, leader := i.view()
		decided := i.leaderTerm() != term && leader != ""
		if decided {
			if leader == target.Directory {
				return nil
			}
			return unavailable("transfer leadership to %s: %s was elected instead", target.ID, r.Leader())
		}

		if err := platform.Sleep(ctx, r.cfg.Timeout/100); err != nil {
			return fmt.Errorf("transfer leadership to %s: %w: %w", target.ID, ErrOutcomeUnknown, err)
		}
	}
}

// transferStep returns the timeout for each step of a leadership transfer: half of the configured
// timeout, plus the time that slow disks and links add to an election.
func (r *Replica) transferStep() time.Duration { return r.ElectionTimeout() - r.cfg.Timeout/2 }

// candidates returns the possible transfer targets: the voter with the given ID, or the other voters if
// id is empty. An explicit target must be reachable, because no entries are accepted while the
// transfer waits for it.
func (r *Replica) candidates(ctx context.Context, i *instance, id string) ([]Member, error) {
	if id == "" {
		return Voters(i.otherMembers()), nil
	}

	m, known := r.Member(id)
	switch {
	case !known:
		return nil, notMember(id)
	case !m.Voter:
		return nil, invalid("node %s is not a voter", id)
	}

	ctx, cancel := context.WithTimeout(ctx, r.transferStep())
	defer cancel()

	for range r.QueryStatus(ctx, []Member{m}) {
		return []Member{m}, nil
	}
	return nil, unavailable("node %s is not responding", id)
}

// transferTarget waits up to transferStep for one of the voters to have all of this leader's
// entries, and returns that voter.
func (r *Replica) transferTarget(ctx context.Context, i *instance, voters []Member, id string) (Member, error) {
	ctx, cancel := context.WithTimeout(ctx, r.transferStep())
	defer cancel()

	applied := i.applied()

	// The log may grow until all pending proposals complete. The wait is limited, because a leader
	// that cannot commit must also be replaceable.
	for start := time.Now(); i.pending.Load() > 0 && time.Since(start) < r.transferStep()/2; {
		if err := platform.Sleep(ctx, time.Millisecond); err != nil {
			return Member{}, err
		}
	}

	for start := time.Now(); ; {
		ready, ineligible := i.findCaughtUp(ctx, voters, applied)
		if id != "" && ineligible > 0 {
			return Member{}, unavailable("node %s cannot become leader at this time", id)
		}

		// A slow voter is the last resort.
		best := bestSuccessor(ready)
		acceptsSlow := id != "" || time.Since(start) >= r.cfg.Timeout/10
		if best != nil && (!best.Slow || acceptsSlow) {
			return best.Member, nil
		}

		if err := platform.Sleep(ctx, time.Millisecond); err != nil {
			if id != "" {
				return Member{}, unavailable("node %s is not responding or has not caught up", id)
			}
			return Member{}, unavailable("no other voter is reachable and caught up")
		}
	}
}

// findCaughtUp queries the voters once, until one of them is ready to lead and is not slow. It returns those that have
// this leader's whole log on disk, and the number of those that may not lead. A voter that has not applied minApplied
// counts as slow, because it could not serve until it has.
func (i *instance) findCaughtUp(
	ctx context.Context, voters []Member, minApplied uint64,
) (ready []*Sample, ineligible int) {
	r := i.replica
	ctx, cancel := context.WithTimeout(ctx, r.cfg.Timeout/10+r.Slack()) // a hung voter must not delay the others
	defer cancel()

	for s := range r.QueryStatus(ctx, voters) {
		if !s.Eligible {
			ineligible++
			continue
		}

		hasWholeLog := s.Work[stageSync].Last >= i.raft.LastIndex() && s.LastTerm > 0
		if s.Leader != r.DirectoryID() || !hasWholeLog {
			continue
		}

		candidate := *s
		candidate.Slow = s.Slow || s.Work[stageApply].Last < minApplied
		ready = append(ready, &candidate)
		if !candidate.Slow {
			break
		}
	}
	return ready, ineligible
}
