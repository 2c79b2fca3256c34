//go:build stave_next

package raftnode

import (
	"context"
	"os"
	"time"

	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/fsm"
)

// nextTasks returns the task that writes this build's marker command as soon as the cluster's
// feature level allows it. If STAVE_NEXT_UNGATED is set, the task ignores the feature level, which
// simulates the bug that feature levels prevent.
func (n *Node) nextTasks() []leaderTask {
	return []leaderTask{{"next", 500 * time.Millisecond, n.proposeMarker}}
}

func (n *Node) proposeMarker(ctx context.Context, l *leadership) error {
	m := state.NextMarker{Text: n.cfg.ID}
	if os.Getenv("STAVE_NEXT_UNGATED") != "" {
		data, err := fsm.AppendCommand(nil, l.envelope(state.Envelope{}), m)
		if err != nil {
			return err
		}
		// Only the state machine rejects the command, so it enters the log.
		c := &call{commands: []encodedCommand{{data: data}}, done: make(chan struct{})}
		if err := l.packer.add(c, n.queueOf([]Submission{l.fenced(m)}), 0); err != nil {
			return err
		}
		return n.wait(ctx, l, c)
	}
	if n.fsm.State().Allows(m) != nil {
		return nil
	}

	_, err := n.proposeFenced(ctx, l, m)
	return err
}
