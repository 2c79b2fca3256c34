package consensus

import (
	"errors"
	"fmt"

	"github.com/stavedb/stave/internal/consensus/raftlog"
)

// Errors of Open, and reasons for which a replica ends by itself.
var (
	// ErrDirInUse is returned when another process runs on the directory.
	ErrDirInUse = raftlog.ErrLocked
	// ErrForeignDir is returned for the directory of another node or cluster.
	ErrForeignDir = errors.New("data directory belongs to another node or cluster")
	// ErrForgotten is returned when the cluster knows this node with another data
	// directory, or with a later state of this directory. A voter that lost entries
	// it had acknowledged could make the cluster lose data.
	ErrForgotten = errors.New("the cluster knows this node with another data directory")
	// ErrOldBuild is returned when the cluster uses a feature level that this build
	// does not have.
	ErrOldBuild = errors.New("build is too old for the cluster")
	// ErrCorrupt is returned when the data on disk is not the data that was written.
	ErrCorrupt = raftlog.ErrCorrupt
	// ErrDirGone is the reason when the directory was removed or replaced while the
	// replica ran.
	ErrDirGone = errors.New("data directory is gone")
	// ErrForked is the reason when the leader replaces an entry that was applied.
	ErrForked = errors.New("state differs from the cluster's")
	// ErrClosed is returned by Err, and by calls that need a running replica, after
	// Close.
	ErrClosed = errors.New("node is closed")
)

// Errors of calls. ErrNotLeader and ErrBusy say that nothing entered the log.
var (
	// ErrNotLeader is returned when this replica does not lead.
	ErrNotLeader = errors.New("not the leader")
	// ErrBusy is returned when the leader accepted no entry for two seconds.
	ErrBusy = errors.New("the leader takes no entries")
	// ErrOutcomeUnknown is returned when an entry may or may not take effect.
	ErrOutcomeUnknown = errors.New("outcome unknown")
	// ErrUnavailable is returned when too few members answered in time; nothing was
	// changed.
	ErrUnavailable = errors.New("unavailable")
	// ErrInvalid is returned for a change of the members that is not allowed; the
	// text says why, and what to do instead.
	ErrInvalid = errors.New("invalid")
)

// invalid and unavailable return errors with a text for operators. The kind is found
// with errors.Is and is not part of the text.
func invalid(format string, args ...any) error {
	return &callError{ErrInvalid, fmt.Sprintf(format, args...)}
}

func unavailable(format string, args ...any) error {
	return &callError{ErrUnavailable, fmt.Sprintf(format, args...)}
}

type callError struct {
	kind error
	text string
}

func (e *callError) Error() string { return e.text }
func (e *callError) Unwrap() error { return e.kind }
