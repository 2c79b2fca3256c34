package consensus

import (
	"context"
	"encoding/json"
	"slices"
	"time"
)

// When the leader's process exits, followers replace it without waiting for a timeout. Safety does
// not depend on this optimization, because a candidate still needs votes from a quorum, and the
// voters check its log as usual. A false positive only costs an election.

// refusedWithin is how long to wait, after a connection closes, for the peer's host to start
// refusing new connections. An exiting process closes its connections and its listener at slightly
// different times.
const refusedWithin = 100 * time.Millisecond

// lostConnection is called whenever a connection to another directory closes.
//
// A silent leader may be slow, partitioned or dead, so followers normally wait for a timeout before
// replacing it. A process exit, however, can be detected immediately: its connections close, and
// its host refuses new ones. A single goroutine checks for this, and checks again if more
// connections were lost in the meantime.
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

// campaign starts an election immediately, skipping the pre-vote (Raft dissertation, section 9.6).
// Two conditions must hold: a quorum of the voters confirms that the leader's process has exited,
// and none of those voters has a more up-to-date log than this replica.
func (r *Replica) campaign(i *instance) {
	p := i.position()
	voters := Voters(i.members())
	own, votes := find(voters, func(m Member) bool { return m.Directory == r.DirectoryID() })
	if !p.Follows || p.Leader == "" || !votes || !r.leaderExited(i, p.Leader) {
		return
	}

	before := p
	// read the position again, because the log may have grown
	p = i.position()
	if !p.Follows || p.Leader != before.Leader || p.Term != before.Term {
		return
	}

	ctx, cancel := context.WithTimeout(r.ctx, r.cfg.Timeout/2) // the followers would time out soon afterward anyway
	defer cancel()

	others := slices.DeleteFunc(slices.Clone(voters), func(m Member) bool { return m == own || m.Directory == p.Leader })
	agree := 1
	req, _ := json.Marshal(p) // numbers and strings always encode
	for a := range r.Broadcast(ctx, others, methodCampaign, req) {
		switch {
		case a.Err != nil:
		case string(a.Data) != "true":
			return
		default:
			agree++
		}
	}

	if agree > len(voters)/2 {
		r.log.Debug("leader process exited; starting an election", "leader", p.Leader, "term", p.Term)
		i.trans.Campaign(p.Leader, p.Term)
	}
}

// leaderExited reports whether the leader's process has exited and no other leader is known.
func (r *Replica) leaderExited(i *instance, leader string) bool {
	ctx, cancel := context.WithTimeout(r.ctx, refusedWithin)
	defer cancel()
	for !r.mux.Exited(ctx, leader) {
		if _, _, now := i.view(); now != leader && now != "" || Sleep(ctx, refusedWithin/5) != nil {
			return false
		}
	}
	return true
}

// serveCampaign responds to a follower that has detected that the leader's process exited. It
// responds true if the follower should campaign. It responds false if this replica still has a
// leader, is in a later term, or should campaign itself.
func (r *Replica) serveCampaign(_ context.Context, from Member, req []byte) ([]byte, error) {
	var p position
	i := r.current.Load()
	if err := json.Unmarshal(req, &p); err != nil || i == nil {
		return nil, err
	}
	if !r.leaderExited(i, p.Leader) {
		return []byte("false"), nil
	}

	own := i.position()
	if own.Term > p.Term || !own.Follows && !r.terms.has(^blocker(0)) {
		return []byte("false"), nil
	}

	// A replica that has just started cannot campaign until it knows the leader.
	if own.Follows && own.Leader == p.Leader && own.before(p, r.cfg.ID < from.ID) || own.Follows && own.longer(p) {
		r.lostConnection(p.Leader)
		return []byte("false"), nil
	}
	return []byte("true"), nil
}
