package zkmigrate

import (
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
)

// phase is the point at which a command enters a migration. It depends on how far earlier commands have come.
type phase int

const (
	// phaseMirroring means that no fence is recorded, and that ZooKeeper may have transactions that Stave lacks.
	// Every migration starts here.
	phaseMirroring phase = iota
	// phaseFenced means that an earlier command may have fenced ZooKeeper, which then has no leader of its own.
	phaseFenced
	// phaseStopped means that an earlier command has recently seen ZooKeeper stop committing, and has written all of
	// its transactions. Stave does not serve yet.
	phaseStopped
	// phaseFinished means that Stave has started to serve the clients of this ensemble.
	phaseFinished
	// phaseUndecided means that a cut-over was interrupted, and that the operator has asked neither to finish it nor
	// to undo it. Merely mirroring could leave ZooKeeper out of service.
	phaseUndecided
)

// stopValidity is how long a later command trusts that a stopped ZooKeeper has not run in the meantime.
const stopValidity = 5 * time.Minute

// recordedState is what earlier commands have left in Stave.
type recordedState struct {
	importPhase pb.ImportPhase
	// stoppedFor is the time since the import was stopped.
	stoppedFor time.Duration
	// sameSource is true if the record has the ZooKeeper addresses that this command was given.
	sameSource bool
	// fenced is true if an unfinished migration may have fenced ZooKeeper.
	fenced bool
}

// phaseOf returns the phase in which a command starts. The cutOver argument is true if it may stop ZooKeeper.
func phaseOf(s recordedState, cutOver bool) phase {
	finished := s.importPhase == pb.ImportPhase_IMPORT_PHASE_FINISHED
	stopped := s.importPhase == pb.ImportPhase_IMPORT_PHASE_STOPPED
	recentlyStopped := stopped && s.stoppedFor < stopValidity
	interrupted := stopped || s.fenced

	switch {
	case finished && s.sameSource:
		return phaseFinished
	case interrupted && !cutOver:
		return phaseUndecided
	case recentlyStopped && s.sameSource:
		return phaseStopped
	case s.fenced:
		return phaseFenced
	}
	return phaseMirroring
}
