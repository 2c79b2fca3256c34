package zkmigrate

import (
	"testing"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
)

func TestPhaseOf(t *testing.T) {
	const (
		mirroring = pb.ImportPhase_IMPORT_PHASE_MIRRORING
		stopped   = pb.ImportPhase_IMPORT_PHASE_STOPPED
		finished  = pb.ImportPhase_IMPORT_PHASE_FINISHED
	)
	for name, c := range map[string]struct {
		state       recordedState
		withCutOver phase
		without     phase
	}{
		"new": {
			state:       recordedState{},
			withCutOver: phaseMirroring, without: phaseMirroring,
		},
		"mirrored": {
			state:       recordedState{importPhase: mirroring, sameSource: true},
			withCutOver: phaseMirroring, without: phaseMirroring,
		},
		"fenced": {
			state:       recordedState{importPhase: mirroring, sameSource: true, fenced: true},
			withCutOver: phaseFenced, without: phaseUndecided,
		},
		"stopped by the fence": {
			state:       recordedState{importPhase: stopped, sameSource: true, fenced: true},
			withCutOver: phaseStopped, without: phaseUndecided,
		},
		"stopped manually": {
			state:       recordedState{importPhase: stopped, sameSource: true, stoppedFor: stopValidity - time.Millisecond},
			withCutOver: phaseStopped, without: phaseUndecided,
		},
		"stopped by the fence too long ago": {
			state:       recordedState{importPhase: stopped, sameSource: true, fenced: true, stoppedFor: stopValidity},
			withCutOver: phaseFenced, without: phaseUndecided,
		},
		"stopped manually too long ago": {
			state:       recordedState{importPhase: stopped, sameSource: true, stoppedFor: stopValidity},
			withCutOver: phaseMirroring, without: phaseUndecided,
		},
		"stopped another source": {
			state:       recordedState{importPhase: stopped},
			withCutOver: phaseMirroring, without: phaseUndecided,
		},
		"finished": {
			state:       recordedState{importPhase: finished, sameSource: true},
			withCutOver: phaseFinished, without: phaseFinished,
		},
		"finished another source": {
			state:       recordedState{importPhase: finished},
			withCutOver: phaseMirroring, without: phaseMirroring,
		},
	} {
		if got := phaseOf(c.state, true); got != c.withCutOver {
			t.Errorf("%s: the phase with a cut-over is %d, want %d", name, got, c.withCutOver)
		}
		if got := phaseOf(c.state, false); got != c.without {
			t.Errorf("%s: the phase without a cut-over is %d, want %d", name, got, c.without)
		}
	}
}
