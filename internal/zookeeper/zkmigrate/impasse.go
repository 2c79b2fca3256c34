package zkmigrate

import (
	"fmt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/zookeeper/cutover"
)

// impasse is an error that names the operator's next action.
type impasse struct{ error }

func (e *impasse) Unwrap() error { return e.error }

// explainImpasse returns the error for a step that ends the command.
func (m *migration) explainImpasse(step cutover.Step, probes sourceProbes) error {
	const importFiles = "stop all of its servers, and run 'stave zookeeper import' with their data directories"
	restart := "start a majority of its servers"
	if m.isManual() {
		restart += " with the clients still blocked"
	}
	silence := ""
	if len(probes.silent) > 0 {
		silence = " (" + probes.describeSilence() + ")"
	}

	code := catalog.ErrZnodeConflict
	var message string
	switch step {
	case cutover.FailUndecided:
		message = "a cut-over was interrupted: finish it with --cut-over, or undo it with --abort"
	case cutover.FailSourceLost:
		code = catalog.ErrUnavailable
		message = fmt.Sprintf("ZooKeeper has no leader%s, and may have writes that Stave lacks, so neither serves: either "+
			"%s and run this command again, or %s", silence, restart, importFiles)
	case cutover.FailUnconfirmed:
		code = catalog.ErrUnavailable
		message = fmt.Sprintf(
			"cannot confirm that ZooKeeper has stopped without committing more%s, so Stave does not serve: "+
				"either %s and run this command again, or %s; if you are certain that it has stopped and that no client has "+
				"reached it, add --assume-stopped",
			silence,
			restart,
			importFiles,
		)
	case cutover.FailStillServing:
		message = fmt.Sprintf("ZooKeeper is fenced, but %s is still serving, so Stave does not: stop that server, and run "+
			"this command again", probes.leaderAddr)
	case cutover.FailTwoWriters:
		message = fmt.Sprintf("Stave serves, but ZooKeeper has a leader again at %s, and both accept writes: stop all "+
			"ZooKeeper servers and move their data directories away, or after a rollback, migrate to an empty cluster",
			probes.leaderAddr)
	case cutover.FailNotFinished:
		message = "Stave has not taken over from this ensemble, so do not decommission it: run the command with --cut-over"
	case cutover.FailStillRunning:
		message = fmt.Sprintf("the ZooKeeper servers %v are still running: stop them, and run this command again",
			probes.running)
		if len(probes.running) == 0 {
			code = catalog.ErrUnavailable
			message = fmt.Sprintf("cannot tell whether ZooKeeper has stopped%s: if it has, add --assume-stopped", silence)
		}
	case cutover.FailHasWrites:
		message = "clients have written to Stave, so ZooKeeper's data is outdated; roll back with 'stave zookeeper export'"
	case cutover.FailCannotReturn:
		code = catalog.ErrUnavailable
		forward := importFiles
		if m.phase() == cutover.PhaseStopped || m.hasStoppedCopy() {
			forward = "run it with --cut-over --assume-stopped"
		}
		message = fmt.Sprintf("ZooKeeper cannot serve%s, so Stave keeps its copy, and neither serves: start a majority of "+
			"its servers and run this command again; to move to Stave instead, %s", silence, forward)
	case cutover.FailOnlyCopy:
		code = catalog.ErrUnavailable
		message = fmt.Sprintf("found no ZooKeeper leader%s, so Stave keeps its copy, which may be the only one: "+
			"start a majority of ZooKeeper's servers and run this command again, "+
			"or delete the copy anyway with --assume-restored", silence)
	default:
		message = fmt.Sprintf("the step %q is not implemented", step)
	}
	return &impasse{rejectf(code, "%s", message)}
}
