package tablet

import (
	"time"

	"github.com/stavedb/stave/catalog"
)

// followerState is what a follower's last position has shown.
type followerState uint8

const (
	followerUnknown   followerState = iota // there has been none since the epoch started or it left the ISR
	followerMatching                       // its log is a prefix of the leader's
	followerDiverging                      // it must truncate or reset its log
	followerOffline
)

// progress is what the leader knows about a follower. A follower enters the ISR in three steps:
//
//  1. It has nearly caught up, and maybeStartJoining sets joining.
//  2. It has every committed record, and proposeISR sets proposed.
//  3. The feed delivers the new ISR, and resolveProposals clears both.
//
// The two flags are independent: the leader can give up on a joining follower, but it cannot
// withdraw a proposal.
type progress struct {
	state followerState
	last  Position
	// offset is the end of the leader's records that the follower is known to have, or unknownOffset. It is only valid
	// for the incarnation and assignment in last.
	offset catalog.LogOffset
	// sentCommitted is the high watermark that the follower knows, unless an instruction was lost.
	sentCommitted catalog.LogOffset
	// contactTime is the start of the follower's current silence. probeTime is also set when a probe is sent.
	contactTime, probeTime time.Time
	// expectedSince is when a probe became due that it has not responded to, or zero.
	expectedSince time.Time

	// isDiskInDoubt is set if a row was rejected since the follower last reported a full disk.
	isDiskInDoubt bool

	// firstNeeded is the first record that the follower needs to catch up.
	firstNeeded catalog.LogOffset
	// catchUpTime is when it started to catch up, or zero if it is in the ISR.
	catchUpTime time.Time

	// target is the offset that the follower must reach next: the end of the log at behindSince.
	target catalog.LogOffset
	// behindSince is when target was set. It is zero if the follower has all records.
	behindSince time.Time

	// joining is set for a follower outside the ISR that has nearly caught up. Commits wait for it,
	// because it could otherwise chase the high watermark forever.
	joining bool
	// proposed is set from the first request to add the follower until the bucket epoch advances.
	// Commits wait for it, because it may enter the ISR at any moment.
	proposed bool
}

// startCatchUp holds back trimming for the follower, and starts the time limit for that unless it is running.
func (p *progress) startCatchUp(firstNeeded catalog.LogOffset) {
	if p.catchUpTime.IsZero() {
		p.catchUpTime = time.Now()
		p.firstNeeded = firstNeeded
	}
	if p.state == followerMatching {
		p.firstNeeded = firstNeeded
	}
}

// isBehind reports whether the follower's lag is being measured.
func (p *progress) isBehind() bool { return !p.behindSince.IsZero() }

// lagsMoreThan reports whether the follower has been short of its target for longer than d.
func (p *progress) lagsMoreThan(d time.Duration) bool {
	return p.isBehind() && time.Since(p.behindSince) > d
}

// reachedTargetWithin reports whether the follower has reached a target that was set less than d ago.
func (p *progress) reachedTargetWithin(d time.Duration) bool {
	return p.isBehind() && p.offset >= p.target && time.Since(p.behindSince) < d
}

// forgetPosition makes the leader probe a follower before it sends any more records.
func (p *progress) forgetPosition() {
	if p.state != followerOffline {
		p.state = followerUnknown
	}
	p.contactTime = time.Now()
	p.probeTime = time.Time{}
}
