package consensus

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/stavedb/stave/internal/base/platform"
)

// When the leader's process exits, followers replace it without waiting for a timeout. Safety does
// not depend on this optimization, because a candidate still needs votes from a quorum, and the
// voters check its log as usual. A false positive only costs an election.

// refusedWithin is how long to wait, after a connection closes, for the peer's host to start
// refusing new connections. An exiting process closes its connections and its listener at slightly
// different times.
const refusedWithin = 100 * time.Millisecond

// handleLostConnection is called whenever a connection to another directory closes.
//
// A silent leader may be slow, partitioned or dead, so followers normally wait for a timeout before
// replacing it. A process exit, however, can be detected immediately: its connections close, and
// its host refuses new ones. A single goroutine checks for this, and checks again if more
// connections were lost in the meantime.
func (r *Replica) handleLostConnection(directory string) {
	i := r.current.Load()
	if i == nil {
		return
	}
	if _, _, leader := i.view(); leader != directory {
		return
	}

	unhandled := r.lost.Add(1)
	if unhandled > 1 { // the goroutine is already running
		return
	}

	started := r.Go(func() {
		for {
			seen := r.lost.Load()
			r.campaign(i)
			if r.lost.CompareAndSwap(seen, 0) {
				return
			}
		}
	})
	if !started {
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
	if !p.Follows || p.Leader == "" || !votes {
		return
	}
	if !r.leaderExited(i, p.Leader) {
		return
	}

	// Read the position again, because the log may have grown.
	before := p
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
		if a.Err != nil {
			continue
		}
		if string(a.Data) != "true" {
			return
		}
		agree++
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
		if _, _, now := i.view(); now != leader && now != "" {
			return false
		}
		if platform.Sleep(ctx, refusedWithin/5) != nil {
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
	if err := json.Unmarshal(req, &p); err != nil {
		return nil, err
	}
	if i == nil {
		return nil, nil // an empty response counts as false
	}
	if !r.leaderExited(i, p.Leader) {
		return []byte("false"), nil
	}

	own := i.position()
	campaignsOrLeads := !own.Follows && !r.terms.has(anyBlocker)
	if own.Term > p.Term || campaignsOrLeads {
		return []byte("false"), nil
	}

	// Between equal logs, the lower node ID wins. However, a replica that has just started cannot campaign
	// until it knows the leader.
	winsTie := own.Leader == p.Leader && !p.hasNewerLog(own) && r.cfg.ID < from.ID
	betterCandidate := own.hasNewerLog(p) || winsTie
	if own.Follows && betterCandidate {
		r.handleLostConnection(p.Leader)
		return []byte("false"), nil
	}
	return []byte("true"), nil
}
