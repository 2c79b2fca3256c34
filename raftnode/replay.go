package raftnode

import (
	"context"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/internal/consensus"
)

// Replayed says how far the log of a stopped node went.
type Replayed = consensus.Replayed

// ReplayDir returns the state that the data directory of a stopped node holds: its newest
// snapshot and all of its log, as the node would have it if it were elected. The last
// entries may never have been acknowledged. Nothing is written into dir: ReplayDir works on
// a copy below scratch and removes it, also when ctx ends. Errors: ErrDirInUse, and the
// fault of a snapshot or an entry.
func ReplayDir(ctx context.Context, dir, scratch string) (*catalog.State, Replayed, error) {
	var machine *fsm.FSM
	machine = fsm.New(fsm.Config{OnStop: func(*fsm.StopError) { machine.Close() }})
	defer machine.Close()
	var out Replayed
	var err error
	ended := make(chan struct{})
	go func() { // the machine ends this goroutine at an entry that it cannot apply
		defer close(ended)
		out, err = consensus.Replay(ctx, dir, scratch, fsm.VerifyEntry, machine)
	}()
	<-ended
	if err == nil {
		err = machine.Err()
	}
	if err != nil {
		return nil, out, err
	}
	return machine.State(), out, nil
}
