package consensus

import (
	"errors"
	"fmt"

	"github.com/stavedb/stave/internal/consensus/raftlog"
)

// Errors that Open returns, or that Err returns after a replica stops on its own.
var (
	// ErrDirInUse is returned when another process is using the data directory.
	ErrDirInUse = raftlog.ErrLocked
	// ErrForeignDir is returned when the data directory belongs to a different node or cluster.
	ErrForeignDir = errors.New("data directory belongs to another node or cluster")
	// ErrForgotten is returned when the node has lost data that the cluster expects it to have.
	// Either the node's data directory was replaced, or it was rolled back to an older copy. A
	// voter that has lost acknowledged entries could cause the cluster to lose data.
	ErrForgotten = errors.New("data directory does not match the cluster's record of this node")
	// ErrOldBuild is returned when the cluster uses a feature level that this build does not
	// support.
	ErrOldBuild = errors.New("build is too old for the cluster")
	// ErrCorrupt is returned when the data on disk is corrupt.
	ErrCorrupt = raftlog.ErrCorrupt
	// ErrDirGone is returned when the data directory was removed or replaced while the replica was
	// running.
	ErrDirGone = errors.New("data directory is gone")
	// ErrForked is returned when the leader's log contradicts an entry that this replica has already
	// applied, in its log or in its snapshot.
	ErrForked = errors.New("state has diverged from the cluster")
	// ErrClosed is returned by Err after Close. Methods that require a running replica also return
	// it.
	ErrClosed = errors.New("node is closed")
)

// Errors returned by a running replica. ErrNotLeader and ErrBusy mean that nothing entered the log.
var (
	// ErrNotLeader is returned when this replica is not the leader.
	ErrNotLeader = errors.New("not the leader")
	// ErrBusy is returned when the leader could not accept an entry within two seconds.
	ErrBusy = errors.New("the leader is not accepting entries")
	// ErrOutcomeUnknown is returned when an entry may or may not take effect.
	ErrOutcomeUnknown = errors.New("outcome unknown")
	// ErrUnavailable is returned when too few members responded in time. Nothing was changed.
	ErrUnavailable = errors.New("unavailable")
	// ErrInvalid is returned for a membership change that is not allowed. The message explains why,
	// and what to do instead.
	ErrInvalid = errors.New("invalid")
)

// The functions invalid and unavailable return errors whose message is intended for operators.
// Under errors.Is, the errors match ErrInvalid and ErrUnavailable, respectively, but their messages
// do not include the text of the sentinel error.
func invalid(format string, args ...any) error {
	return &callError{kind: ErrInvalid, message: fmt.Sprintf(format, args...)}
}

func unavailable(format string, args ...any) error {
	return &callError{kind: ErrUnavailable, message: fmt.Sprintf(format, args...)}
}

type callError struct {
	kind    error
	message string
}

func (e *callError) Error() string { return e.message }
func (e *callError) Unwrap() error { return e.kind }
