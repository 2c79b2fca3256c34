package consensus

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/stavedb/stave/internal/base/latency"
)

// These limits are multiples of Config.Timeout.
const (
	// periodTimeouts is the period over which a replica is judged. A fault must fill more than half of it.
	periodTimeouts = 4
	// retentionTimeouts is how long samples are kept.
	retentionTimeouts = 20
)

// PeerTable is a snapshot of what a replica knows about the members of the latest configuration. Every judgment
// of a member is a pure function of it, and safety depends on none of them.
type PeerTable struct {
	Now    time.Time
	Self   Peer
	Others []Peer

	timeout time.Duration // Config.Timeout
	slack   time.Duration // Replica.Slack
}

// Peer is one member in a PeerTable.
type Peer struct {
	Member
	// Samples are the member's recent responses, oldest first. There are none if the last request failed.
	Samples []*Sample

	err          error     // why the last request failed, or nil
	awaitedSince time.Time // when the first request after the last response was sent, or zero
	isPolled     bool      // whether a request is in flight
	hasExited    bool      // whether its process was found to have exited since the last response
	// transferredAt is when a large message to or from the member last made progress.
	transferredAt time.Time
}

// Latest returns the member's most recent sample, or nil.
func (p Peer) Latest() *Sample {
	if len(p.Samples) == 0 {
		return nil
	}
	return p.Samples[len(p.Samples)-1]
}

// sampleAt returns the last sample that had arrived at the given time, or else the oldest one. There must be one.
func (p Peer) sampleAt(at time.Time) *Sample {
	for _, s := range slices.Backward(p.Samples) {
		if !s.Arrived.After(at) {
			return s
		}
	}
	return p.Samples[0]
}

// underCurrentLeader returns the peer without the samples from before its latest term and leader.
func (p Peer) underCurrentLeader() Peer {
	latest := p.Latest()
	isCurrent := func(s *Sample) bool { return s.Term == latest.Term && s.Leader == latest.Leader }
	p.Samples = p.Samples[slices.IndexFunc(p.Samples, isCurrent):]
	return p
}

// sinceOtherLeader returns the peer without the samples up to the last one in which it had another leader than it
// has now. The latest sample remains.
func (p Peer) sinceOtherLeader() Peer {
	leader := p.Latest().Leader
	for i, s := range slices.Backward(p.Samples) {
		if s.Leader != leader && s.Leader != "" {
			p.Samples = p.Samples[i+1:]
			break
		}
	}
	return p
}

// usage returns the member's work in a stage during at least the given period, and the time that it covers. The
// time before the oldest sample counts as idle.
func (p Peer) usage(s stage, period time.Duration) (latency.Usage, time.Duration) {
	last := p.Latest()
	first := p.sampleAt(last.Arrived.Add(-period))
	return last.Work[s].Sub(first.Work[s].Usage), max(last.Arrived.Sub(first.Arrived), period)
}

// fastestRoundTrip returns the part of a round trip that is due to distance. There must be a sample.
func (p Peer) fastestRoundTrip() time.Duration {
	fastest := p.Samples[0].roundTrip()
	for _, s := range p.Samples {
		fastest = min(fastest, s.roundTrip())
	}
	return fastest
}

func (t PeerTable) period() time.Duration    { return periodTimeouts * t.timeout }
func (t PeerTable) retention() time.Duration { return retentionFor(t.timeout) }

// retentionFor returns how long samples are kept. That includes the period of IsSlowFollower, however short the
// timeout is.
func retentionFor(timeout time.Duration) time.Duration {
	return max(retentionTimeouts*timeout, 2*periodTimeouts*MinServingTimeout)
}

// recentSamples returns the samples of a member that have arrived in the given period.
func (t PeerTable) recentSamples(p Peer, period time.Duration) []*Sample {
	first := slices.IndexFunc(p.Samples, func(s *Sample) bool { return t.Now.Sub(s.Arrived) <= period })
	if first < 0 {
		return nil
	}
	return p.Samples[first:]
}

// tolerance is by how much the response of a prompt member may be late.
func (t PeerTable) tolerance() time.Duration { return t.timeout / 4 }

// pollInterval returns the time between two requests for a member's status.
func pollInterval(timeout time.Duration) time.Duration { return timeout / 2 }

// stalls returns the durations of the gaps between a member's responses that polling and distance do not explain,
// as far as they lie in the given period. Either side may have caused them. Round trips would miss the time in which
// this process did not run, because it sends no requests then. There must be a sample.
func (t PeerTable) stalls(p Peer, period time.Duration) (stalls []time.Duration) {
	explained := pollInterval(t.timeout) + p.fastestRoundTrip() + t.tolerance()
	start := t.Now.Add(-period)

	end := t.Now
	for _, s := range slices.Backward(p.Samples) {
		if !end.After(start) {
			break
		}
		if gap := end.Sub(s.Arrived); gap > explained {
			stalls = append(stalls, min(gap, end.Sub(start)))
		}
		end = s.Arrived
	}
	return stalls
}

// Voters returns the number of voters.
func (t PeerTable) Voters() int {
	voters := len(t.OtherVoters())
	if t.Self.Voter {
		voters++
	}
	return voters
}

// OtherVoters returns the voters except this replica.
func (t PeerTable) OtherVoters() []Peer {
	return slices.DeleteFunc(slices.Clone(t.Others), func(p Peer) bool { return !p.Voter })
}

func (t PeerTable) quorum() int { return t.Voters()/2 + 1 }

// HasQuorumWithout reports whether a quorum of voters remains without the nodes that have the given IDs.
func (t PeerTable) HasQuorumWithout(ids []string) bool {
	remaining := 0
	for _, p := range append(t.OtherVoters(), t.Self) {
		if p.Voter && !slices.Contains(ids, p.ID) {
			remaining++
		}
	}
	return remaining >= t.quorum()
}

// awaited returns how long this replica has been waiting for a response from a member.
func (t PeerTable) awaited(p Peer) time.Duration {
	if p.awaitedSince.IsZero() {
		return 0
	}
	return t.Now.Sub(p.awaitedSince)
}

// IsResponsive reports whether a member responds in time for a read. A new member does until it is overdue.
func (t PeerTable) IsResponsive(p Peer) bool {
	return p.err == nil && t.awaited(p) < probeTimeout+t.slack
}

// unresponsive returns the sorted IDs of the members that are not responsive.
func (t PeerTable) unresponsive() (ids []string) {
	for _, p := range t.Others {
		if !t.IsResponsive(p) {
			ids = append(ids, p.ID)
		}
	}
	slices.Sort(ids)
	return ids
}

// distanceToQuorumWithout returns the round trip in which this voter reaches a quorum that does not include the given
// directory, or 0 if it is unknown. The members that the quorum does not need cannot inflate it.
func (t PeerTable) distanceToQuorumWithout(directory string) time.Duration {
	roundTrips := []time.Duration{0} // to this replica
	for _, p := range t.OtherVoters() {
		if p.Directory != directory && p.Latest() != nil {
			roundTrips = append(roundTrips, p.fastestRoundTrip())
		}
	}
	if len(roundTrips) < t.quorum() {
		return 0
	}

	slices.Sort(roundTrips)
	return roundTrips[t.quorum()-1]
}

// isSlowToRespond reports whether two responses in a row have taken a member longer than probeTimeout, or whether the
// next one has taken twice as long while the link is busy. An outage delays only one response, on an idle link.
func (t PeerTable) isSlowToRespond(p Peer) bool {
	isLinkBusy := t.Now.Sub(p.transferredAt) < probeTimeout
	if isLinkBusy && t.awaited(p) > 2*probeTimeout {
		return true
	}
	if len(p.Samples) < 2 {
		return false
	}

	lastTwo := Peer{Samples: p.Samples[len(p.Samples)-2:]}
	return lastTwo.fastestRoundTrip() > probeTimeout
}

// peerRecords holds the data of an instance's PeerTable. It is safe for concurrent use.
type peerRecords struct {
	mu          sync.Mutex
	own         []*Sample
	byDirectory map[string]Peer
}

// appendSample returns a new slice that ends with s. It drops the samples that have expired, except for the last.
func appendSample(samples []*Sample, s *Sample, retention time.Duration) []*Sample {
	for len(samples) > 1 && s.Arrived.Sub(samples[0].Arrived) > retention {
		samples = samples[1:]
	}
	return append(slices.Clip(samples), s)
}

func (p *peerRecords) recordOwn(samples []*Sample) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.own = samples
}

// startPolls returns those of the members that have no request in flight, and forgets former members. The caller
// must call finishPoll for each result.
func (p *peerRecords) startPolls(members []Member) (due []Member) {
	p.mu.Lock()
	defer p.mu.Unlock()

	maps.DeleteFunc(p.byDirectory, func(directory string, peer Peer) bool {
		return !peer.isPolled && !hasMember(members, directory)
	})
	for _, m := range members {
		peer := p.byDirectory[m.Directory]
		if peer.isPolled {
			continue
		}

		peer.isPolled = true
		if peer.awaitedSince.IsZero() {
			peer.awaitedSince = time.Now()
		}
		p.byDirectory[m.Directory] = peer
		due = append(due, m)
	}
	return due
}

// finishPoll records a member's response, or the error.
func (p *peerRecords) finishPoll(m Member, s *Sample, err error, retention time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()

	peer := p.byDirectory[m.Directory]
	if err == nil {
		p.byDirectory[m.Directory] = Peer{Samples: appendSample(peer.Samples, s, retention)}
		return
	}

	peer.isPolled = false
	peer.err = err
	peer.Samples = nil
	p.byDirectory[m.Directory] = peer
}

func (p *peerRecords) recordExit(directory string) {
	p.mu.Lock()
	defer p.mu.Unlock()

	peer := p.byDirectory[directory]
	peer.hasExited = true
	p.byDirectory[directory] = peer
}

// table returns the current table. Its Self has no samples at first.
func (i *instance) table() PeerTable {
	r := i.replica
	t := PeerTable{Now: time.Now(), timeout: r.cfg.Timeout, slack: r.Slack()}
	members := i.members()

	i.peers.mu.Lock()
	defer i.peers.mu.Unlock()

	t.Self.Samples = i.peers.own
	for _, m := range members {
		if m.Directory == r.DirectoryID() {
			t.Self.Member = m
			continue
		}
		peer := i.peers.byDirectory[m.Directory]
		peer.Member = m
		peer.transferredAt = r.mux.LastTransfer(m.Directory)
		t.Others = append(t.Others, peer)
	}
	return t
}

// Peers returns what this replica knows about the members. A responsive member's latest sample is at most half a
// heartbeat timeout and a round trip old. The table is empty while Raft is not running. Peers does not block.
func (r *Replica) Peers() PeerTable {
	i := r.current.Load()
	if i == nil {
		return PeerTable{}
	}
	return i.table()
}
