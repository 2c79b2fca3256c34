package tablet

import (
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

// This file decides what the leader of a bucket requests from the cluster. It is pure; leader_isr.go gathers the facts
// and acts on the decision. There are four rules:
//
//  1. A follower that holds up commits leaves the ISR, or stops joining it.
//  2. A joining follower is added once it has every committed record. It stops joining if its server has departed.
//  3. A leader that cannot commit, and is probably the cause, requests a successor (Kafka's KIP-501). So does one
//     with a full disk, once its appends are decided, if the followers could commit rows without it.
//  4. A leader that is to yield resigns once its appends are decided.
//
// Under rules 3 and 4, the leader stops serving before it sends the request, so that no successor can overlap with it.
// A request may take effect at any time until the bucket epoch advances. While one is open that restricts the leader,
// some request is therefore always sent, even with an unchanged ISR.

// leaderFacts is what a leader knows in one round of maintenance.
type leaderFacts struct {
	state     catalog.BucketState
	condition leaderCondition
	followers []followerFacts

	// hasUndecidedAppends is set if the log has records that are not committed, or is being written.
	hasUndecidedAppends bool
	// mustDeclareDegraded is set if records wait for catalog.BucketState.Degraded.
	mustDeclareDegraded bool
	// isFull is set if the leader's disk has reached its reserve.
	isFull bool
	// isResigning is set if a request under rule 3 or 4 is open.
	isResigning bool
	// mayRequestSuccessor is set if there may be a successor, and none has been requested within Config.MaxLag.
	mayRequestSuccessor bool
}

// leaderCondition is the state of a leader's own log.
type leaderCondition uint8

const (
	logWorks leaderCondition = iota
	logIsOpening
	logIsHung // or otherwise offline
)

// followerFacts is what a leader knows about one follower.
type followerFacts struct {
	lease      catalog.Lease
	membership membership
	// isProposed is set if a request to add it is open.
	isProposed bool

	// isUnresponsive is set if it is stalled, or has kept this bucket waiting for Config.MaxLag.
	isUnresponsive bool
	isOffline      bool
	isComplete     bool
	// hasSpace is set if it has responded in this epoch, and its disk was not full.
	hasSpace     bool
	registration registrationState
}

type membership uint8

const (
	outside membership = iota
	joining
	member
)

// registrationState says whether the cluster would accept the incarnation that stored a follower's records (KIP-903).
type registrationState uint8

const (
	registrationUnknown registrationState = iota // this round has not read the records
	registrationCurrent
	registrationEnded
)

// isrDecision is the outcome of one round for one bucket.
type isrDecision struct {
	// isNeeded is set if the following three fields must be sent to the cluster.
	isNeeded bool
	isr      []catalog.ServerID
	stall    syscmd.Stall
	resign   bool

	// added lists the new members of isr, and dismissed the followers that commits no longer wait for.
	added     []catalog.Lease
	dismissed []catalog.ServerID
}

func decideISR(facts *leaderFacts) isrDecision {
	d := isrDecision{isr: slices.Clone(facts.state.ISR)}
	unresponsive := 0
	membersWithSpace := 0
	hasOpenProposal := false
	for _, f := range facts.followers {
		d.decideFollower(f)
		hasOpenProposal = hasOpenProposal || f.isProposed
		if f.isUnresponsive {
			unresponsive++
		}
		if f.hasSpace && f.membership == member && slices.Contains(d.isr, f.lease.ID) {
			membersWithSpace++
		}
	}

	// Rule 3. If most followers seem to be at fault, the leader probably is.
	cannotCommit := len(d.isr) < int(facts.state.MinISR)
	isOnlyObstacle := facts.isFull && membersWithSpace >= max(int(facts.state.MinISR), 1)
	switch {
	case !facts.mayRequestSuccessor:
	case facts.condition == logIsHung:
		d.stall = syscmd.StallStorage
	case isOnlyObstacle && !facts.hasUndecidedAppends:
		d.stall = syscmd.StallStorage
	case cannotCommit && 2*unresponsive > len(facts.followers):
		d.stall = syscmd.StallFollowers
	}

	// Rule 4. After a move, this server could not learn the outcome of its appends as a follower.
	canDecideAppends := facts.condition == logWorks && !cannotCommit
	isFinishingAppends := facts.hasUndecidedAppends && canDecideAppends
	d.resign = facts.state.Yield && !isFinishingAppends && d.stall == syscmd.NoStall

	changesISR := !slices.Equal(d.isr, facts.state.ISR)
	stopsLeading := d.resign || d.stall != syscmd.NoStall
	needsBucketEpoch := hasOpenProposal || facts.isResigning || facts.mustDeclareDegraded
	d.isNeeded = changesISR || stopsLeading || needsBucketEpoch
	return d
}

// decideFollower applies rules 1 and 2.
func (d *isrDecision) decideFollower(f followerFacts) {
	id := f.lease.ID
	holdsUpCommits := f.isUnresponsive || f.isOffline

	switch {
	case f.membership != outside && holdsUpCommits:
		d.isr = slices.DeleteFunc(d.isr, func(other catalog.ServerID) bool { return other == id })
		d.dismissed = append(d.dismissed, id)
	case f.membership == joining && f.registration == registrationEnded:
		d.dismissed = append(d.dismissed, id)
	case f.membership == joining && f.registration == registrationCurrent && f.isComplete:
		d.isr = append(d.isr, id)
		d.added = append(d.added, f.lease)
	}
}
