package consensus

import (
	"context"
	"encoding/json"
	"slices"
	"time"
)

// A leader behind a narrow link cannot tell whether its own link is at fault or all links are, and its
// messages would wait in the link's queue anyway. Its followers therefore replace it, if a quorum of them
// has long waits for the leader, and has measured much faster links to each other. As in campaign.go,
// safety does not depend on this.

const (
	// maxLeaderWait is the round-trip time to the leader, as a multiple of Config.Timeout, at which its
	// link counts as congested.
	maxLeaderWait = 2
	// The links between the followers must be minSpeedup times as fast as the link to the leader.
	minSpeedup = 4
	// These constants limit the size of the message that measures a link. A link that would need a
	// larger one is busy, not narrow.
	minSampleBytes = 32 << 10
	maxSampleBytes = 1 << 20
	// sampleBackoff is the pause after a link has failed a measurement, as a multiple of Config.Timeout.
	// Measurements would otherwise congest a network that is narrow everywhere.
	sampleBackoff = 20
)

// leaderPing is a ping to the leader that has no response yet.
type leaderPing struct {
	leader  RemoteLeader
	sent    time.Time
	traffic int64 // raftnet.Mux.Traffic at that time
}

func servePing(context.Context, Member, []byte) ([]byte, error) { return nil, nil }

// pingLeader maintains i.ping.
func (i *instance) pingLeader() {
	r := i.replica
	for r.Sleep(r.cfg.Timeout / 2) {
		leader, ok := r.RemoteLeader()
		if !ok {
			continue
		}
		i.ping.Store(&leaderPing{leader: leader, sent: time.Now(), traffic: r.mux.Traffic(leader.Directory)})
		_, _ = leader.Call(r.ctx, methodPing, nil) // hashicorp/raft handles an unreachable leader
		i.ping.Store(nil)
	}
}

// overduePing returns the pending ping if the link to the leader is congested, and otherwise nil.
func (i *instance) overduePing() *leaderPing {
	ping := i.ping.Load()
	if ping == nil || time.Since(ping.sent) < maxLeaderWait*i.replica.cfg.Timeout {
		return nil
	}
	return ping
}

// watchLeaderLink starts an election if the leader is behind a narrow link.
func (i *instance) watchLeaderLink() {
	r := i.replica
	for r.Sleep(r.cfg.Timeout / 4) {
		ping := i.overduePing()
		if ping == nil {
			continue
		}
		supporters, isQuorum := i.findSupporters(ping.leader)
		if !isQuorum {
			continue
		}
		if !i.hasFasterLinks(supporters, ping) {
			r.Sleep(sampleBackoff * r.cfg.Timeout)
			continue
		}

		r.log.Warn("the leader's network is much slower than its followers'; starting an election", "leader", ping.leader.ID)
		i.trans.Campaign(ping.leader.Directory, ping.leader.Term)
	}
}

// findSupporters returns other followers that would vote for this replica because of congestion, and
// whether they form a quorum with it.
func (i *instance) findSupporters(leader RemoteLeader) (supporters []Member, isQuorum bool) {
	r := i.replica
	own := i.position()
	voters := Voters(i.members())
	if !own.Follows || !hasMember(voters, r.DirectoryID()) {
		return nil, false
	}

	ctx, cancel := context.WithTimeout(r.ctx, r.cfg.Timeout)
	defer cancel()

	followers := slices.DeleteFunc(slices.Clone(voters), func(m Member) bool { return m.ID == leader.ID })
	req, _ := json.Marshal(own) // numbers and strings always encode
	for response := range r.Broadcast(ctx, followers, methodCongested, req) {
		if string(response.Data) == "true" {
			supporters = append(supporters, response.Member)
		}
		if 1+len(supporters) > len(voters)/2 {
			return supporters, true
		}
	}
	return nil, false
}

// serveCongested responds true if this replica's link to the same leader is congested too, and the
// sender is the better candidate. It also does if it has lost the leader altogether: it cannot win a pre-vote
// while the leader's queued messages still trickle in at the sender.
func (r *Replica) serveCongested(_ context.Context, from Member, req []byte) ([]byte, error) {
	var other position
	if err := json.Unmarshal(req, &other); err != nil {
		return nil, err
	}
	i := r.current.Load()
	if i == nil {
		return nil, ErrUnavailable
	}

	own := i.position()
	switch {
	case own.Term != other.Term:
		return json.Marshal(false)
	case own.Leader == "":
		return json.Marshal(true)
	case i.overduePing() == nil:
		return json.Marshal(false)
	}

	winsTie := own.Follows && !other.hasNewerLog(own) && r.cfg.ID < from.ID
	betterCandidate := own.hasNewerLog(other) || winsTie
	return json.Marshal(!betterCandidate)
}

// hasFasterLinks reports whether the links to the members are minSpeedup times as fast as the link to
// the leader has been since the ping.
func (i *instance) hasFasterLinks(members []Member, ping *leaderPing) bool {
	r := i.replica
	window := r.cfg.Timeout / 4
	traffic := r.mux.Traffic(ping.leader.Directory) - ping.traffic
	bytesPerSecond := float64(traffic) / time.Since(ping.sent).Seconds()
	size := max(int(minSpeedup*bytesPerSecond*window.Seconds()), minSampleBytes)
	if size > maxSampleBytes {
		return false
	}

	// An empty message shows how much of the time is due to distance.
	roundTrip, ok := r.timePings(members, 0, r.cfg.Timeout)
	if !ok {
		return false
	}
	_, ok = r.timePings(members, size, roundTrip+window)
	return ok
}

// timePings sends a message of the given size to the members. It returns false unless all respond in time.
func (r *Replica) timePings(members []Member, size int, timeout time.Duration) (time.Duration, bool) {
	ctx, cancel := context.WithTimeout(r.ctx, timeout)
	defer cancel()

	start := time.Now()
	for response := range r.Broadcast(ctx, members, methodPing, make([]byte, size)) {
		if response.Err != nil {
			return 0, false
		}
	}
	return time.Since(start), true
}
