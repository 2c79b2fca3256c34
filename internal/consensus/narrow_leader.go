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
	// congestionPeriod is how long the link to the leader must be congested, as a multiple of Config.Timeout.
	congestionPeriod = 2
	// reliefPeriod is how long it takes to tell whether replacing a leader has helped.
	reliefPeriod = time.Minute
	// reliefPings is the number of consecutive prompt pings that show sooner that it has.
	reliefPings = 6
	// The links between the followers must be minSpeedup times as fast as the link to the leader.
	minSpeedup = 4
	// These constants limit the size of the message that measures a link. A link that would need a
	// larger one is busy, not narrow.
	minSampleBytes = 32 << 10
	maxSampleBytes = 1 << 20
	// paddingBytes delays a ping noticeably below about 250 kbit/s.
	paddingBytes = 4 << 10
	// maxSampleBackoff is the longest pause after the links have failed a measurement, as a multiple of Config.Timeout.
	// Measurements would otherwise congest a network that is narrow everywhere.
	maxSampleBackoff = 20
)

// congestion is a period in which no ping to the leader has returned promptly.
type congestion struct {
	leader  RemoteLeader
	since   time.Time
	traffic int64 // raftnet.Mux.Traffic at that time
}

func servePing(context.Context, Member, []byte) ([]byte, error) { return []byte("true"), nil }

// pingLeader maintains i.congestion.
func (i *instance) pingLeader() {
	r := i.replica
	var replaced string // the ID of the last congested leader that was replaced
	var replacedAt time.Time
	for r.Sleep(r.cfg.Timeout / 4) {
		leader, ok := r.RemoteLeader()
		if !ok {
			continue
		}

		// If another leader is congested too, the cause is probably the load, which would follow any leader.
		var tolerantUntil time.Time
		if leader.ID != replaced {
			tolerantUntil = replacedAt.Add(reliefPeriod)
		}
		hasHelped := i.pingDuringTerm(leader, tolerantUntil)
		if hasHelped {
			replacedAt = time.Time{}
		}

		if i.lastingCongestion() != nil && i.comparedTerm.Load() == leader.Term {
			replaced = leader.ID
			replacedAt = time.Now()
		}
		i.congestion.Store(nil)
	}
}

// pingDuringTerm returns once this replica no longer follows the leader, and reports whether the link was ever free
// of congestion. A ping is prompt if it has hardly waited in queues. The fastest one shows how much time is due to
// distance. A link that has never been free gets more time until tolerantUntil.
func (i *instance) pingDuringTerm(leader RemoteLeader, tolerantUntil time.Time) (wasFree bool) {
	r := i.replica
	fastest := maxDistanceRoundTrip
	promptPings := 0
	for {
		sent := time.Now()
		i.congestion.CompareAndSwap(nil, &congestion{leader: leader, since: sent, traffic: r.mux.Traffic(leader.Directory)})
		if err := i.ping(leader); err == nil {
			took := time.Since(sent)
			fastest = min(fastest, took)
			isPrompt := took-fastest < r.cfg.Timeout/4
			isTolerated := !wasFree && sent.Before(tolerantUntil) && took-fastest < congestionPeriod*r.cfg.Timeout
			if isPrompt || isTolerated {
				i.congestion.Store(nil)
			}

			promptPings++
			if !isPrompt {
				promptPings = 0
			}
			wasFree = wasFree || promptPings >= reliefPings
		}

		if !r.Sleep(r.cfg.Timeout / 2) {
			return wasFree
		}
		current, ok := r.RemoteLeader()
		if !ok || current.Term != leader.Term {
			return wasFree
		}
		leader = current
	}
}

// ping pings the leader once. An empty message passes even a narrow link promptly if that link is idle, so
// the ping is padded after another follower has reported congestion.
func (i *instance) ping(leader RemoteLeader) error {
	var padding []byte
	isSuspected := i.suspectsLink.Swap(false)
	if isSuspected {
		padding = make([]byte, paddingBytes)
	}

	i.pings.Start()
	_, err := leader.Call(i.replica.ctx, methodPing, padding)
	i.pings.Stop()
	i.pingFailed.Store(err != nil)
	return err
}

// lastingCongestion returns the current congestion if it has lasted for congestionPeriod, and otherwise nil.
func (i *instance) lastingCongestion() *congestion {
	c := i.congestion.Load()
	if c == nil || time.Since(c.since) < congestionPeriod*i.replica.cfg.Timeout {
		return nil
	}
	return c
}

// watchLeaderLink starts an election if the leader is behind a narrow link.
func (i *instance) watchLeaderLink() {
	r := i.replica
	backoff := r.cfg.Timeout
	var nextSample time.Time
	for r.Sleep(r.cfg.Timeout / 4) {
		i.repeatFailedElection()

		c := i.lastingCongestion()
		if c == nil || time.Now().Before(nextSample) {
			continue
		}
		if !i.hasSupport(c.leader) {
			continue
		}

		maxBackoff := maxSampleBackoff * r.cfg.Timeout
		if time.Since(nextSample) > maxBackoff {
			backoff = r.cfg.Timeout
		}
		if !i.hasFasterLinks(c) {
			nextSample = time.Now().Add(backoff)
			backoff = min(2*backoff, maxBackoff)
			continue
		}

		r.log.Warn("the leader's network is much slower than its followers'; starting an election", "leader", c.leader.ID)
		i.comparedTerm.Store(c.leader.Term)
		i.trans.Campaign(c.leader.Directory, c.leader.Term)
	}
}

// isReplacingCongestedLeader reports whether the last leader was congested, and has no successor yet. A long
// round trip is then not a sign of distance. The first election often fails, because entries that trickle in
// give a voter a longer log than the candidate's.
func (r *Replica) isReplacingCongestedLeader() bool {
	i := r.current.Load()
	if i == nil {
		return false
	}
	compared := i.comparedTerm.Load()
	if compared == 0 {
		return false
	}
	_, term, leader := i.view()
	return leader == "" && term <= compared+1
}

// repeatFailedElection campaigns if another follower has tried to replace a congested leader, and this replica's
// log was too long to vote for it. After the usual timeout, that leader could win again: it has the longest log.
func (i *instance) repeatFailedElection() {
	r := i.replica
	if !r.isReplacingCongestedLeader() {
		return
	}
	own := i.position()
	voters := Voters(i.members())
	if !own.Follows || own.Term != i.comparedTerm.Load()+1 || !hasMember(voters, r.DirectoryID()) {
		return
	}

	ctx, cancel := context.WithTimeout(r.ctx, r.cfg.Timeout/4)
	defer cancel()

	supporters := 1
	hasWorseCandidate := false
	for response := range r.Broadcast(ctx, voters, methodPosition, nil) {
		other, ok := decodePosition(response)
		if !ok || other.Term != own.Term || other.hasNewerLog(own) {
			continue
		}
		isBehind := own.hasNewerLog(other)
		winsTie := !isBehind && other.Follows && response.Member.ID < r.cfg.ID
		if winsTie {
			return
		}

		supporters++
		if isBehind && !other.Follows {
			hasWorseCandidate = true
		}
	}

	if hasWorseCandidate && supporters > len(voters)/2 {
		i.trans.Campaign("", own.Term) // it has no effect if the election has succeeded after all
	}
}

// hasSupport reports whether a quorum would vote for this replica because of congestion.
func (i *instance) hasSupport(leader RemoteLeader) bool {
	r := i.replica
	own := i.position()
	if !own.Follows || own.Term != leader.Term || !hasMember(Voters(i.members()), r.DirectoryID()) {
		return false
	}
	req, _ := json.Marshal(own) // numbers and strings always encode
	return i.askFollowers(leader, methodCongested, req, r.cfg.Timeout)
}

// askFollowers reports whether the followers that respond true in time form a quorum with this replica.
func (i *instance) askFollowers(leader RemoteLeader, method uint8, req []byte, timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(i.replica.ctx, timeout)
	defer cancel()

	voters := Voters(i.members())
	followers := slices.DeleteFunc(slices.Clone(voters), func(m Member) bool { return m.ID == leader.ID })
	agreeing := 1
	for response := range i.replica.Broadcast(ctx, followers, method, req) {
		if string(response.Data) == "true" {
			agreeing++
		}
		if agreeing > len(voters)/2 {
			return true
		}
	}
	return false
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

	i.suspectsLink.Store(true)
	own := i.position()
	switch {
	case own.Term != other.Term:
		return json.Marshal(false)
	case own.Leader == "":
		i.comparedTerm.Store(own.Term)
		return json.Marshal(true)
	case i.lastingCongestion() == nil:
		return json.Marshal(false)
	}

	i.comparedTerm.Store(own.Term)
	winsTie := own.Follows && !other.hasNewerLog(own) && r.cfg.ID < from.ID
	betterCandidate := own.hasNewerLog(other) || winsTie
	return json.Marshal(!betterCandidate)
}

// hasFasterLinks reports whether the links to a quorum are minSpeedup times as fast as the link to the
// leader has been during a congestion.
func (i *instance) hasFasterLinks(c *congestion) bool {
	r := i.replica
	window := r.cfg.Timeout / 4
	traffic := r.mux.Traffic(c.leader.Directory) - c.traffic
	bytesPerSecond := float64(traffic) / time.Since(c.since).Seconds()
	size := max(int(minSpeedup*bytesPerSecond*window.Seconds()), minSampleBytes)
	if size > maxSampleBytes {
		return false
	}

	// An empty message shows how much of the time is due to distance.
	start := time.Now()
	if !i.askFollowers(c.leader, methodPing, nil, r.cfg.Timeout) {
		return false
	}
	roundTrip := time.Since(start)

	// An idle link has little traffic however wide it is, so latency on all links would pass the measurement.
	leaderIsAsPrompt := !i.pingFailed.Load() && i.pings.Read().Latest < roundTrip+window/2
	if leaderIsAsPrompt {
		return false
	}
	return i.askFollowers(c.leader, methodPing, make([]byte, size), roundTrip+window)
}
