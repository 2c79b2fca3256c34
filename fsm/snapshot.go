package fsm

import (
	"fmt"
	"io"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/snapshots"
)

// capture implements raft.FSMSnapshot. It holds the immutable content of a snapshot.
type capture struct {
	snapshots.Content
	fsm *FSM
	// summarize, if not nil, computes Content.Summary, which would delay the apply goroutine.
	summarize func() *snapshots.Summary
}

// Snapshot captures the state. It returns a *StopError if the FSM has stopped.
func (f *FSM) Snapshot() (raft.FSMSnapshot, error) {
	if err := f.Err(); err != nil {
		return nil, err
	}

	c := &capture{fsm: f, Content: snapshots.Content{Index: f.Index(), State: f.State()}}
	if f.cfg.Publisher != nil {
		c.History = f.cfg.Publisher.Tail(historyEvents.Get(), historyBytes.Get())
		// The tail includes the newest event regardless of its size. After a failover, that event
		// can contain every partition twice.
		if len(c.History) == 1 && len(c.History[0].Changes) > historyChanges.Get() {
			c.History = nil
		}
		c.summarize = f.cfg.Publisher.Summarizer(len(c.History))
	}
	return c, nil
}

// Persist verifies and writes the snapshot, and closes the sink. On an error, it cancels the sink, which
// deletes the snapshot, and returns the error. Returning nil in that case would make hashicorp/raft
// compact its log.
func (c *capture) Persist(sink raft.SnapshotSink) error {
	if err := c.write(sink); err != nil {
		if cancel := sink.Cancel(); cancel != nil {
			return fmt.Errorf("persist snapshot: %w, cancel: %w", err, cancel)
		}
		return fmt.Errorf("persist snapshot: %w", err)
	}
	if err := sink.Close(); err != nil {
		return fmt.Errorf("close snapshot: %w", err)
	}
	return nil
}

// write writes the snapshot, unless no node could start from it.
func (c *capture) write(w io.Writer) error {
	if c.summarize != nil {
		c.Summary = c.summarize()
		c.summarize = nil // it retains the whole history
	}

	if err := c.fsm.Verify(c.State); err != nil {
		return err
	}
	if err := c.CheckHistory(); err != nil {
		return err
	}
	return snapshots.Write(w, c.Content)
}

// Release implements raft.FSMSnapshot.
func (c *capture) Release() {}

// Restore replaces the FSM's state and index with the snapshot's. It changes nothing until the
// whole snapshot has been verified. It returns any error from snapshots.Read. It returns
// ErrRepeated if the snapshot is not newer than the current state, because readers and watchers
// must never go back in time. It does not return if the FSM has stopped.
func (f *FSM) Restore(source io.ReadCloser) error {
	if f.stopped.Load() != nil {
		f.hold()
	}

	read := snapshots.Read
	if f.cfg.Unverified {
		read = snapshots.ReadUnverified
	}
	s, err := read(source, f.cfg.MaxLevel)
	if err != nil {
		return fmt.Errorf("restore snapshot: %w", err)
	}
	if f.Index() >= s.Index {
		return fmt.Errorf("restore snapshot of index %d at %d: %w", s.Index, f.Index(), ErrRepeated)
	}

	f.adopt(s.State, s.Index)
	if f.cfg.Publisher != nil {
		f.cfg.Publisher.Reset(s.State.Incarnation(), s.State.Revision(), s.History, s.Summary)
	}
	return nil
}
