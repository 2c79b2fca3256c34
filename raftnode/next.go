//go:build stave_next

package raftnode

import (
	"context"
	"errors"
	"os"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/fsm"
	"github.com/stavedb/stave/internal/admission"
)

// nextTasks returns the task that writes this build's marker command as soon as the cluster's
// feature level allows it. If STAVE_NEXT_UNGATED is set, the task ignores the feature level, which
// simulates the bug that feature levels prevent.
func (n *Node) nextTasks() []leaderTask {
	return []leaderTask{{"next", 500 * time.Millisecond, n.proposeMarker}}
}

func (n *Node) proposeMarker(ctx context.Context, l *leadership) error {
	m := catalog.NextMarker{Text: n.cfg.ID}
	if os.Getenv("STAVE_NEXT_UNGATED") != "" {
		data, err := fsm.AppendCommand(nil, l.envelope(catalog.Envelope{}), m)
		if err != nil {
			return err
		}
		p, err := l.packer.add(data, forwardTag{}, admission.Principal{Privileged: true})
		if err != nil {
			return err
		}
		l.packer.propose()
		err = n.wait(ctx, l, p).Err
		if errors.Is(err, catalog.ErrUnsupportedCommandVersion) {
			return nil // the command was rejected only by the state machine, so it is in the log
		}
		return err
	}
	if n.fsm.State().Allows(m) != nil {
		return nil
	}
	_, err := n.proposeFenced(ctx, l, m)
	return err
}
