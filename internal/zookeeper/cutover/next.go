package cutover

// Goal is what the operator has asked for.
type Goal uint8

// The goals.
const (
	GoalMirror Goal = iota
	GoalCutOver
	GoalDecommission
	GoalAbort
	// GoalReopen is an abort that also lets the empty cluster serve.
	GoalReopen
)

// Presence is the result of a probe.
type Presence uint8

const (
	// Unknown means that there was no response, for example because of a firewall or a missing route.
	Unknown Presence = iota
	// Up means that the hosts have accepted a connection.
	Up
	// Down means that the hosts have responded that nothing listens.
	Down
)

// Witness says what this command knows about ZooKeeper's commits since PhaseStopped started.
type Witness uint8

const (
	// WitnessAbsent means that an earlier command has recorded the phase, so nobody was watching in between.
	WitnessAbsent Witness = iota
	// WitnessIntact means that ZooKeeper has been fenced or watched throughout, and has committed nothing.
	WitnessIntact
	// WitnessInterrupted means that ZooKeeper was out of sight, and has had no leader to ask since.
	WitnessInterrupted
	// WitnessContradicted means that ZooKeeper has committed a transaction, or accepts clients again.
	WitnessContradicted
)

// Situation is everything on which the next step depends.
type Situation struct {
	Goal  Goal
	Phase Phase
	// IsManual is set if the operator, and not a fence, stops ZooKeeper.
	IsManual bool
	// IsFromFiles is set if Stave's copy comes from files or copied subtrees, and not from a mirror.
	IsFromFiles bool

	// Leader is Up if ZooKeeper has a leader, or serves clients. Majority is Up if a majority of its voters is running,
	// and Down if no majority can be. Servers is Up if any voter is running.
	Leader, Majority, Servers Presence
	Witness                   Witness
	// IsOverdue is set once the command has repeated StepWait for as long as a transient failure should last.
	IsOverdue bool

	// HasMirrored is set once this command has checked and copied the tree.
	HasMirrored bool
	// HasReportedSessions is set after this command's StepReportSessions.
	HasReportedSessions bool
	// HasRestoredSource is set after this command's StepRestoreSource.
	HasRestoredSource bool
	// HasStoppedCopy is set if the command has found Stave's copy as it was in PhaseStopped.
	HasStoppedCopy bool
	// StaveHasWrites is set once a client has changed a znode in Stave. StaveIsEmpty is set if it has no znodes or
	// sessions. They only apply while it serves.
	StaveHasWrites, StaveIsEmpty bool

	// AssumeStopped is the operator's statement that ZooKeeper is stopped, and has committed nothing that Stave lacks.
	AssumeStopped bool
	// AssumeRestored is the operator's statement that ZooKeeper needs no help to serve again.
	AssumeRestored bool
}

// Step is an action of the command. Steps whose names start with Fail end it with an error that names the operator's
// next action.
type Step string

// The steps, each with the phase that it records.
const (
	StepMirror         Step = "mirror"          // PhaseMirroring
	StepBeginCutOver   Step = "begin cut-over"  // PhaseFencing or PhaseBlocking
	StepFence          Step = "fence"           // PhaseStopped
	StepBlock          Step = "block"           // PhaseStopped, once the clients are blocked
	StepAwaitShutdown  Step = "await shutdown"  // none
	StepWait           Step = "wait"            // none
	StepDistrust       Step = "distrust"        // PhaseFencing or PhaseBlocking
	StepTrust          Step = "trust"           // PhaseStopped
	StepServe          Step = "serve"           // PhaseServing
	StepReportSessions Step = "report sessions" // none
	StepDecommission   Step = "decommission"    // PhaseDecommissioned
	StepRevoke         Step = "revoke"          // PhaseStopped
	StepRestoreSource  Step = "restore source"  // PhaseMirroring
	StepEmpty          Step = "empty"           // PhaseAborted
	StepReopen         Step = "reopen"          // PhaseNone
	StepForget         Step = "forget"          // none; the command continues as in PhaseNone
	StepDone           Step = "done"

	FailUndecided    Step = "undecided"
	FailSourceLost   Step = "source lost"
	FailUnconfirmed  Step = "unconfirmed"
	FailStillServing Step = "still serving"
	FailTwoWriters   Step = "two writers"
	FailNotFinished  Step = "not finished"
	FailStillRunning Step = "still running"
	FailHasWrites    Step = "has writes"
	FailCannotReturn Step = "cannot return"
	FailOnlyCopy     Step = "only copy"
)

// NeedsProbes reports whether Next reads the Presence fields.
func (s Situation) NeedsProbes() bool {
	return s.Phase.IsInterrupted() || s.Phase.IsFinished() || s.mayDeleteOnlyCopy()
}

func (s Situation) isAbort() bool { return s.Goal == GoalAbort || s.Goal == GoalReopen }

// mayDeleteOnlyCopy reports whether a mirror is about to be deleted, and only a probe can show that its source exists.
func (s Situation) mayDeleteOnlyCopy() bool {
	sourceExists := s.IsFromFiles || s.HasRestoredSource || s.AssumeRestored
	return s.isAbort() && s.Phase == PhaseMirroring && !sourceExists
}

// Next returns the next step. A probe that is Unknown never leads closer to serving or deleting, unless the operator has
// made a statement instead.
func Next(s Situation) Step {
	switch {
	case s.isAbort():
		return s.nextInAbort()
	case s.Phase.IsFinished():
		return s.nextWhileServing()
	case s.Goal == GoalDecommission:
		return FailNotFinished
	case s.Goal == GoalMirror && s.Phase.IsInterrupted():
		return FailUndecided // merely mirroring could leave ZooKeeper out of service
	}

	switch s.Phase {
	case PhaseFencing:
		return s.nextWhileStopping(StepFence)
	case PhaseBlocking:
		return s.nextWhileStopping(StepBlock)
	case PhaseStopped:
		return s.nextWhileStopped()
	default:
		return s.nextWhileMirroring()
	}
}

// canLead reports whether ZooKeeper has a leader, or can elect one with the votes of the fence.
func (s Situation) canLead() bool {
	canElect := !s.IsManual && s.Majority == Up
	return s.Leader == Up || canElect
}

// waitOr gives a transient failure the time to pass.
func (s Situation) waitOr(failure Step) Step {
	if s.IsOverdue {
		return failure
	}
	return StepWait
}

func (s Situation) nextWhileMirroring() Step {
	switch {
	case !s.HasMirrored:
		return StepMirror
	case s.Goal == GoalCutOver:
		return StepBeginCutOver
	}
	return StepDone
}

// nextWhileStopping returns the given step once ZooKeeper can provide its last transactions.
func (s Situation) nextWhileStopping(stop Step) Step {
	switch {
	case s.canLead():
		return stop
	case s.AssumeStopped && s.HasStoppedCopy && s.Majority != Up: // the copy may be all that is left
		return StepTrust
	case s.Majority == Down:
		return FailSourceLost
	}
	return s.waitOr(FailSourceLost)
}

func (s Situation) nextWhileStopped() Step {
	switch {
	case s.Witness == WitnessContradicted:
		return StepDistrust
	case s.Witness == WitnessIntact && s.IsManual:
		return s.nextWhileShuttingDown()
	case s.Witness == WitnessIntact && s.Leader == Down:
		return StepServe
	case s.Witness == WitnessIntact && s.Leader == Up: // it serves reads until it notices that it has no quorum
		return s.waitOr(FailStillServing)
	case s.Witness == WitnessIntact:
		return s.waitOr(FailUnconfirmed)

	// ZooKeeper may have committed more, which only its leader or the operator can rule out.
	case s.Witness == WitnessInterrupted && s.canLead():
		return s.waitOr(StepDistrust)
	case s.canLead():
		return StepDistrust
	case s.Witness == WitnessAbsent && s.AssumeStopped && s.Majority != Up:
		return StepServe
	case s.Witness == WitnessInterrupted && s.Majority != Down:
		return s.waitOr(FailUnconfirmed)
	}
	return FailUnconfirmed
}

// nextWhileShuttingDown waits for every server, because nothing but the operator keeps them from forming a quorum.
func (s Situation) nextWhileShuttingDown() Step {
	switch {
	case s.Leader == Up || s.Servers == Up:
		return StepAwaitShutdown
	case s.Servers == Down:
		return StepServe
	}
	return s.waitOr(FailUnconfirmed)
}

func (s Situation) nextWhileServing() Step {
	isStated := s.Goal == GoalDecommission && s.AssumeStopped && s.Servers != Up
	isStopped := s.Servers == Down || isStated
	switch {
	case s.Leader == Up && s.StaveIsEmpty && s.Goal != GoalDecommission && !s.HasMirrored:
		return StepForget // Stave has nothing to lose, so this is a new migration
	case s.Leader == Up:
		return FailTwoWriters
	case s.Phase == PhaseServing && s.Goal == GoalCutOver && !s.HasReportedSessions:
		return StepReportSessions
	case s.Phase == PhaseServing && isStopped:
		return StepDecommission
	case s.Goal == GoalDecommission && !isStopped:
		return FailStillRunning
	}
	return StepDone
}

// nextInAbort closes Stave before ZooKeeper can serve, and deletes Stave's copy only after ZooKeeper has been seen.
func (s Situation) nextInAbort() Step {
	switch {
	case s.Phase.IsFinished() && s.StaveHasWrites:
		return FailHasWrites
	case s.Phase.IsFinished():
		return StepRevoke
	case s.Phase.IsInterrupted() && !s.canLead() && !s.AssumeRestored:
		return FailCannotReturn
	case s.Phase == PhaseStopped:
		return StepDistrust
	case s.Phase.IsInterrupted():
		return StepRestoreSource
	case s.mayDeleteOnlyCopy() && s.Leader != Up:
		return FailOnlyCopy
	case s.Phase == PhaseMirroring:
		return StepEmpty
	case s.Phase == PhaseAborted && s.Goal == GoalReopen:
		return StepReopen
	}
	return StepDone
}
