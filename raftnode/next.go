//go:build stave_next

package raftnode

import (
	"context"
	"os"
	"time"

	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/raftnode/internal/writequeue"
)

// nextBuildTasks returns the task that writes this build's marker command as soon as the cluster's
// feature level allows it. If STAVE_NEXT_UNGATED is set, the task ignores the feature level, which
// simulates the bug that feature levels prevent.
func (d *leaderDuties) nextBuildTasks() []leaderTask {
	return []leaderTask{{name: "next", every: 500 * time.Millisecond, run: d.proposeMarker}}
}

func (d *leaderDuties) proposeMarker(ctx context.Context, l *leadership) error {
	m := state.NextMarker{Text: d.cfg.ID}
	if os.Getenv("STAVE_NEXT_UNGATED") != "" {
		data, err := fsm.AppendCommand(nil, l.envelope(state.Envelope{}), m)
		if err != nil {
			return err
		}
		// Only the state machine rejects the command, so it enters the log.
		key := d.proposer.queueOf([]Submission{l.fenced(m)})
		c, _, err := l.packer.Add(key, []writequeue.Command{{Data: data}}, 0)
		if err != nil {
			return err
		}
		return d.proposer.wait(ctx, l, c)
	}
	if d.fsm.State().Allows(m) != nil {
		return nil
	}

	_, err := d.proposer.proposeFenced(ctx, l, m)
	return err
}
