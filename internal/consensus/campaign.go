package consensus

import (
	"context"
	"encoding/json"
	"slices"
	"time"
)

// Followers replace a leader whose process has exited without waiting for a timeout. Safety does
// not depend on this: a candidate needs the votes of a majority, which check its log as always.
// A false detection only costs an election.

// refusedWithin is how long an ending process may still accept connections after its
// existing ones have ended.
const refusedWithin = 100 * time.Millisecond

// lostConnection is called for every connection with another directory that has ended. A
// silent leader may be slow, isolated or dead, so its followers wait for a timeout before
// they replace it. But if its process has ended, that is known at once: its connections end,
// and its host refuses new ones. One goroutine checks this, and checks again if more
// connections were lost meanwhile.
func (r *Replica) lostConnection(directory string) {
	i := r.current.Load()
	if i == nil {
		return
	}
	if _, _, leader := i.view(); leader != directory || r.lost.Add(1) > 1 {
		return
	}
	if !r.Go(func() {
		for more := true; more; {
			seen := r.lost.Load()
			r.campaign(i)
			more = !r.lost.CompareAndSwap(seen, 0)
		}
	}) {
		r.lost.Store(0)
	}
}

// campaign makes this replica stand for election, without a wait and without raft's
// pre-vote, if the leader's process has ended, a majority of the voters confirms that, and
// none of them has a longer log.
func (r *Replica) campaign(i *instance) {
	p := i.position()
	voters := Voters(i.members())
	own, votes := find(voters, func(m Member) bool { return m.Directory == r.DirectoryID() })
	if !p.Follows || p.Leader == "" || !votes || !r.leaderEnded(i, p.Leader) {
		return
	}
	before := p
	if p = i.position(); !p.Follows || p.Leader != before.Leader || p.Term != before.Term { // the log may have grown
		return
	}
	ctx, cancel := context.WithTimeout(r.ctx, r.cfg.Timeout/2) // soon after that the followers notice the loss anyway
	defer cancel()
	others := slices.DeleteFunc(slices.Clone(voters), func(m Member) bool { return m == own || m.Directory == p.Leader })
	agree := 1
	req, _ := json.Marshal(p) //nolint:errcheck // numbers and texts always encode
	for a := range r.Ask(ctx, others, methodCampaign, req) {
		switch {
		case a.Err != nil:
		case string(a.Data) != "true":
			return
		default:
			agree++
		}
	}
	if agree > len(voters)/2 {
		r.log.Debug("the leader's process has ended, standing for election", "leader", p.Leader, "term", p.Term)
		i.trans.Campaign(p.Leader, p.Term)
	}
}

// leaderEnded reports whether a leader's process has ended and no other leader is known.
func (r *Replica) leaderEnded(i *instance, leader string) bool {
	ctx, cancel := context.WithTimeout(r.ctx, refusedWithin)
	defer cancel()
	for !r.mux.Ended(ctx, leader) {
		if _, _, now := i.view(); now != leader && now != "" || Sleep(ctx, refusedWithin/5) != nil {
			return false
		}
	}
	return true
}

// serveCampaign answers a follower that found that the leader's process has ended: true if
// it should stand for election, false if this replica still has a leader, is past that term,
// or should stand itself.
func (r *Replica) serveCampaign(_ context.Context, from Member, req []byte) ([]byte, error) {
	var p position
	i := r.current.Load()
	if err := json.Unmarshal(req, &p); err != nil || i == nil {
		return nil, err
	}
	if !r.leaderEnded(i, p.Leader) {
		return []byte("false"), nil
	}
	own := i.position()
	if own.Term > p.Term || !own.Follows && !r.terms.has(^fault(0)) {
		return []byte("false"), nil
	}
	// A replica that has just started cannot stand for election before it knows the leader.
	if own.Follows && own.Leader == p.Leader && own.before(p, r.cfg.ID < from.ID) || own.Follows && own.longer(p) {
		r.lostConnection(p.Leader)
		return []byte("false"), nil
	}
	return []byte("true"), nil
}

// longer reports whether the log of p is longer than that of q: in raft a voter rejects a
// candidate with a shorter log.
func (p position) longer(q position) bool {
	return p.LastTerm > q.LastTerm || p.LastTerm == q.LastTerm && p.Last > q.Last
}

// before reports whether the replica at p should stand for election rather than the one at
// q; tie decides if their logs are equal.
func (p position) before(q position, tie bool) bool {
	return p.longer(q) || !q.longer(p) && tie
}
