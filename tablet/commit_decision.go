package tablet

import (
	"github.com/stavedb/stave/catalog"
)

// This file decides which records are committed. It is pure; leader.advance gathers the facts and acts on the decision.
// Only a leader decides, by four rules:
//
//  1. A record must be stored by the leader, and by every follower that is in the ISR or entering it.
//  2. Nothing commits while the ISR is below its minimum. The cluster relies on this when it elects a replica that has
//     left such an ISR (KIP-966).
//  3. An earlier epoch's record only commits together with a record of this epoch. Otherwise, a log without it could
//     have a higher last epoch, and win an election that compares logs (Raft dissertation, section 3.6.2).
//  4. The cluster must know that the replicas outside the ISR fall behind. Until then, it takes their logs as a check
//     on a replica that has crashed.

// commitFacts is what a leader knows about its bucket's records.
type commitFacts struct {
	committed  catalog.LogOffset
	epochStart catalog.LogOffset
	// stored is the end of the leader's durable records, and awaited has that of each follower under rule 1.
	stored  catalog.LogOffset
	awaited []catalog.LogOffset

	hasMinISR bool
	// mustDeclareDegraded is set if the ISR leaves out a replica, and catalog.BucketState.Degraded is not set.
	mustDeclareDegraded bool
}

type commitDecision struct {
	// committed is the new high watermark. It never moves back.
	committed catalog.LogOffset
	// awaitsDegraded is set if only rule 4 keeps it from advancing.
	awaitsDegraded bool
}

func decideCommit(facts commitFacts) commitDecision {
	replicated := facts.stored
	for _, end := range facts.awaited {
		replicated = min(replicated, end)
	}

	hasNewRecords := replicated > facts.committed // a joining follower can be behind the high watermark
	includesThisEpoch := replicated > facts.epochStart
	switch {
	case !hasNewRecords, !facts.hasMinISR, !includesThisEpoch:
		return commitDecision{committed: facts.committed}
	case facts.mustDeclareDegraded:
		return commitDecision{committed: facts.committed, awaitsDegraded: true}
	}
	return commitDecision{committed: replicated}
}
