package cutover

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// world models both systems, the network and one command. The model has one write that Stave may lack, because a second
// one adds no behavior.
type world struct {
	phase    Phase
	isManual bool

	// ZooKeeper
	isRunning, isFenced, isBlocked bool
	// hasUnblockedClient is a connection that the operator's firewall has missed.
	hasUnblockedClient bool
	// hasReturned is set once it has lost its fence, or was started, while Stave was serving. No command can prevent that.
	hasReturned bool

	// Stave
	lacksWrites, hasWrites bool

	isReachable bool

	// The command. It is running unless it has just failed, finished or crashed.
	hasCommand                          bool
	goal                                Goal
	assumesStopped                      bool
	witness                             Witness
	hasMirrored, hasReported, isOverdue bool
	hasRestored                         bool
}

func (w world) hasLeader() bool { return w.isRunning && !w.isFenced }
func (w world) sourceIsWritable() bool {
	return w.hasLeader() && (!w.isBlocked || w.hasUnblockedClient)
}

func (w world) situation() Situation {
	s := Situation{
		Goal: w.goal, Phase: w.phase, IsManual: w.isManual, Witness: w.witness, IsOverdue: w.isOverdue,
		HasMirrored: w.hasMirrored, HasReportedSessions: w.hasReported, StaveHasWrites: w.hasWrites,
		AssumeStopped: w.assumesStopped, HasStoppedCopy: !w.lacksWrites, HasRestoredSource: w.hasRestored,
	}
	if !w.isReachable || !s.NeedsProbes() {
		return s
	}

	presence := map[bool]Presence{true: Up, false: Down}
	s.Leader = presence[w.hasLeader()]
	s.Majority = presence[w.isRunning]
	s.Servers = presence[w.isRunning]
	return s
}

func (w world) withoutCommand() world {
	return world{
		phase: w.phase, isManual: w.isManual, isRunning: w.isRunning, isFenced: w.isFenced, isBlocked: w.isBlocked,
		hasUnblockedClient: w.hasUnblockedClient, hasReturned: w.hasReturned, lacksWrites: w.lacksWrites,
		hasWrites: w.hasWrites, isReachable: w.isReachable,
	}
}

func (w world) withCommand(goal Goal) world {
	w = w.withoutCommand()
	w.hasCommand = true
	w.goal = goal
	return w
}

// effects returns the state after each atomic part of a step. The command can die after any of them. If there are none,
// the step has failed without an effect.
func (w world) effects(step Step) (states []world) {
	do := func(change func()) {
		change()
		states = append(states, w)
	}
	stopping := PhaseFencing
	if w.isManual {
		stopping = PhaseBlocking
	}
	reachesLeader := w.isReachable && w.hasLeader()
	reachesVoters := w.isReachable && w.isRunning
	stop := func() {
		w.lacksWrites = false
		w.phase = PhaseStopped
		w.witness = WitnessIntact
	}
	if step != StepWait {
		w.isOverdue = false
	}

	switch {
	case step == StepMirror && reachesLeader:
		do(func() { w.phase = PhaseMirroring })
		do(func() {
			w.lacksWrites = false
			w.hasMirrored = true
		})
	case step == StepBeginCutOver, step == StepDistrust:
		do(func() {
			w.phase = stopping
			w.witness = WitnessAbsent
		})
	case step == StepFence && reachesVoters:
		do(func() {
			w.isFenced = true
			w.lacksWrites = true
		}) // it commits until the marker
		do(stop)
	case step == StepBlock && reachesLeader && w.isBlocked:
		do(stop)
	case step == StepBlock && reachesLeader:
		do(func() { w.isBlocked = true })
	case step == StepAwaitShutdown:
		do(func() { w.isRunning = false })
	case step == StepWait:
		do(func() { w.isOverdue = true })
	case step == StepTrust:
		do(func() { w.phase = PhaseStopped })
	case step == StepServe:
		do(func() {
			w.phase = PhaseServing
			w.witness = WitnessAbsent
		})
	case step == StepReportSessions:
		do(func() { w.hasReported = true })
	case step == StepDecommission:
		do(func() { w.phase = PhaseDecommissioned })
	case step == StepRevoke:
		do(func() {
			w.phase = PhaseStopped
			w.hasReturned = false
		})
	case step == StepRestoreSource && reachesVoters:
		do(func() {
			w.isFenced = false
			w.isBlocked = false
		})
		do(func() {
			w.phase = PhaseMirroring
			w.hasRestored = true
		})
	case step == StepEmpty:
		do(func() { w.lacksWrites = true })
		do(func() { w.phase = PhaseAborted })
	case step == StepReopen:
		do(func() { w.phase = PhaseNone })
	}
	return states
}

// transition is an edge of the state graph.
type transition struct {
	name string
	to   world
}

// faults returns what can happen without the command.
func (w world) faults() (out []transition) {
	add := func(name string, isPossible bool, change func(*world)) {
		if isPossible {
			next := w
			change(&next)
			next.updateWitness()
			out = append(out, transition{name: name, to: next})
		}
	}

	add("the link changes", true, func(w *world) { w.isReachable = !w.isReachable })
	add("a client writes to ZooKeeper", w.sourceIsWritable(), func(w *world) { w.lacksWrites = true })
	add("a client writes to Stave", w.phase.IsFinished(), func(w *world) { w.hasWrites = true })
	add("ZooKeeper stops", w.isRunning, func(w *world) {
		w.isRunning = false
		w.hasUnblockedClient = false
	})
	add("ZooKeeper starts", !w.isRunning, func(w *world) {
		w.isRunning = true
		if w.phase.IsFinished() && !w.isFenced {
			w.hasReturned = true
		}
	})

	// A command that has just fenced ZooKeeper relies on the fence for the second until Stave serves.
	add("ZooKeeper loses its fence", w.isFenced && w.witness != WitnessIntact, func(w *world) {
		w.isFenced = false
		w.hasReturned = w.phase.IsFinished()
	})

	if w.hasCommand {
		return append(out, transition{name: "the command dies", to: w.withoutCommand()})
	}
	for goal := range GoalReopen + 1 {
		out = append(out, transition{name: fmt.Sprint("run goal ", goal), to: w.withCommand(goal)})
		truthful := w.withCommand(goal)
		truthful.assumesStopped = true
		if !w.isRunning && !w.lacksWrites {
			out = append(out, transition{name: fmt.Sprint("assume that it has stopped, with goal ", goal), to: truthful})
		}
	}
	return out
}

// updateWitness does what package zkmigrate does with each round of probes.
func (w *world) updateWitness() {
	isWatching := w.witness == WitnessIntact || w.witness == WitnessInterrupted
	switch {
	case !isWatching || !w.isManual:
	case !w.isReachable:
		w.witness = WitnessInterrupted
	case w.hasLeader() && w.lacksWrites:
		w.witness = WitnessContradicted
	case w.hasLeader():
		w.witness = WitnessIntact
	}
}

// checkSafety returns the invariant that a state violates, or "".
func (w world) checkSafety() string {
	switch {
	case !w.phase.IsFinished() && w.hasWrites:
		return "Stave has discarded a write"
	case !w.phase.IsFinished() || w.hasReturned:
		return ""
	case w.hasLeader():
		return "both systems are writable"
	case w.lacksWrites:
		return "Stave serves without an acknowledged write"
	}
	return ""
}

// checkStep returns the rule that the choice of a step violates, or "".
func (w world) checkStep(step Step) string {
	isAbort := w.goal == GoalAbort || w.goal == GoalReopen
	isSourceOutOfService := w.phase.IsFinished() || w.isFenced || w.isBlocked
	needsEvidence := step == StepServe || step == StepDecommission || step == StepRestoreSource
	seesLeader := w.isReachable && w.hasLeader()
	switch {
	case step == StepEmpty && !seesLeader && !w.hasRestored:
		return "the command deletes Stave's copy without having seen ZooKeeper"
	case needsEvidence && !w.isReachable && !w.assumesStopped:
		return "an unknown probe has advanced the migration"
	case step != StepDone:
		return ""
	case w.phase.IsFinished() && w.isReachable && w.hasLeader():
		return "the command succeeds although ZooKeeper has returned"
	case w.goal == GoalCutOver && !w.phase.IsFinished():
		return "the cut-over succeeds although Stave does not serve"
	case w.goal == GoalCutOver && w.phase == PhaseServing && !w.hasReported:
		return "the cut-over succeeds without a report of the sessions"
	case isAbort && isSourceOutOfService:
		return "the abort succeeds although ZooKeeper cannot serve"
	}
	return ""
}

// follow runs commands without faults, and does what their errors say. It returns the final state.
func (w world) follow(t *testing.T, goal Goal) world {
	w.isReachable = true
	w = w.withCommand(goal)
	var steps []Step
	for range 30 {
		step := Next(w.situation())
		steps = append(steps, step)
		states := w.effects(step)
		switch {
		case step == StepDone, step == FailHasWrites:
			return w
		case len(states) > 0:
			w = states[len(states)-1]
			continue
		case step == FailTwoWriters:
			w.isRunning = false
		case slices.Contains([]Step{FailSourceLost, FailUnconfirmed, FailCannotReturn, FailOnlyCopy, StepMirror}, step):
			w.isRunning = true
		}
		w = w.withCommand(goal)
	}
	t.Fatalf("goal %d is not reached from %+v: %v", goal, w, steps)
	return w
}

// Every reachable state is safe, and following the errors leads from it to each goal that is still possible.
func TestNext_Exhaustively(t *testing.T) {
	paths := map[world]string{}
	var queue []world
	visit := func(w world, path string) {
		if _, isKnown := paths[w]; !isKnown {
			paths[w] = path
			queue = append(queue, w)
		}
	}
	visit(world{isRunning: true, isReachable: true, lacksWrites: true}, "automatic")
	visit(world{isRunning: true, isReachable: true, lacksWrites: true, isManual: true}, "manual")
	visit(world{isRunning: true, isReachable: true, lacksWrites: true, isManual: true, hasUnblockedClient: true}, "leaky")

	chosen := map[Step]bool{}
	for ; len(queue) > 0; queue = queue[1:] {
		w := queue[0]
		if violation := w.checkSafety(); violation != "" {
			t.Fatalf("%s after: %s", violation, paths[w])
		}
		if end := w.follow(t, GoalCutOver); !end.phase.IsFinished() || end.hasLeader() {
			t.Fatalf("a cut-over ends in %+v after: %s", end, paths[w])
		}
		end := w.follow(t, GoalAbort)
		hasReturned := !end.phase.IsFinished() && !end.isFenced
		if !hasReturned && !w.hasWrites {
			t.Fatalf("an abort ends in %+v after: %s", end, paths[w])
		}

		for _, fault := range w.faults() {
			isLie := w.assumesStopped && fault.to.hasCommand && fault.to.isRunning
			if !isLie {
				visit(fault.to, paths[w]+", "+fault.name)
			}
		}
		if !w.hasCommand {
			continue
		}

		step := Next(w.situation())
		chosen[step] = true
		if violation := w.checkStep(step); violation != "" {
			t.Fatalf("%s in the step %q after: %s", violation, step, paths[w])
		}
		states := w.effects(step)
		for i, next := range states {
			if i < len(states)-1 {
				next = next.withoutCommand()
			}
			visit(next, paths[w]+", "+strings.ToUpper(string(step)))
		}
	}

	t.Logf("%d states", len(paths))
	for _, step := range []Step{
		StepServe, StepDistrust, StepWait, StepDecommission, StepRevoke, StepReopen, FailUndecided, FailSourceLost,
		FailUnconfirmed, FailTwoWriters, FailNotFinished, FailStillRunning, FailHasWrites, FailCannotReturn, StepTrust,
		FailOnlyCopy,
	} {
		if !chosen[step] {
			t.Errorf("the model never reaches the step %q", step)
		}
	}
}

// In the model, a leader stops with its fence, all probes fail together, and no cluster is emptied.
func TestNext_OtherSituations(t *testing.T) {
	for name, c := range map[string]struct {
		situation Situation
		want      Step
	}{
		"the fenced leader has not noticed": {Situation{Phase: PhaseStopped, Witness: WitnessIntact, Leader: Up}, StepWait},
		"it never notices": {
			Situation{Phase: PhaseStopped, Witness: WitnessIntact, Leader: Up, IsOverdue: true}, FailStillServing,
		},
		"only an election port is silent": {
			Situation{Phase: PhaseStopped, IsManual: true, Witness: WitnessIntact, Leader: Down}, StepWait,
		},
		"a probe contradicts the operator": {
			Situation{Phase: PhaseStopped, IsManual: true, Leader: Up, AssumeStopped: true}, StepDistrust,
		},
		"Stave was emptied": {Situation{Phase: PhaseDecommissioned, Leader: Up, StaveIsEmpty: true}, StepForget},
	} {
		c.situation.Goal = GoalCutOver
		if got := Next(c.situation); got != c.want {
			t.Errorf("%s: the next step is %q, want %q", name, got, c.want)
		}
	}
}
