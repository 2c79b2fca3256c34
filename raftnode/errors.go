package raftnode

import (
	"context"
	"fmt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/consensus"
)

// Errors of Open, and reasons for which a node ends by itself.
var (
	// ErrDirInUse is returned when another process runs on the directory.
	ErrDirInUse = consensus.ErrDirInUse
	// ErrForeignDir is returned for the directory of another node or cluster.
	ErrForeignDir = consensus.ErrForeignDir
	// ErrForgotten is returned when the cluster knows this node with another data directory,
	// or with a later state of this directory. A voter that lost entries it had acknowledged
	// could make the cluster lose data.
	ErrForgotten = consensus.ErrForgotten
	// ErrOldBuild is returned when the cluster uses a feature level that this build
	// does not have.
	ErrOldBuild = consensus.ErrOldBuild
	// ErrCorrupt is returned when the data on disk is not the data that was written.
	ErrCorrupt = consensus.ErrCorrupt
	// ErrDirGone is the reason when the data directory was removed or replaced while the
	// node ran.
	ErrDirGone = consensus.ErrDirGone
	// ErrForked is the reason when the cluster replaced an entry that this node had applied:
	// another voter lost an entry that it had acknowledged.
	ErrForked = consensus.ErrForked
)

// Errors of a running node.
var (
	// ErrClosed is returned by Err, and by calls that need a running node, after Close.
	ErrClosed = consensus.ErrClosed
	// ErrNotLeader is catalog.ErrNotLeader: this node does not lead, and the
	// command never entered the log. NotLeaderError carries the leader.
	ErrNotLeader = catalog.ErrNotLeader
	// ErrOutcomeUnknown is catalog.ErrOutcomeUnknown: a command may or may not
	// take effect.
	ErrOutcomeUnknown = catalog.ErrOutcomeUnknown
	// ErrUnavailable is catalog.ErrUnavailable: no leader or no quorum answered
	// in time; nothing was changed.
	ErrUnavailable = catalog.ErrUnavailable
	// ErrBusy is catalog.ErrBusy: a bounded queue is full; nothing was changed.
	ErrBusy = catalog.ErrBusy
)

// NotLeaderError names the leader, if the node knows it. It unwraps to ErrNotLeader.
type NotLeaderError struct {
	// Leader is the node id, APIAddr its advertised API address; empty: unknown.
	Leader, APIAddr string
}

// Error names the leader.
func (e *NotLeaderError) Error() string {
	if e.Leader == "" {
		return "NOT_LEADER: no leader is known"
	}
	return fmt.Sprintf("NOT_LEADER: %s leads", e.Leader)
}

// Unwrap returns ErrNotLeader.
func (e *NotLeaderError) Unwrap() error { return ErrNotLeader }

// RestoredError reports that a restore ended the incarnation that the caller named. It unwraps
// to catalog.ErrRestored.
type RestoredError struct{ Current catalog.Incarnation }

// Error names the current incarnation.
func (e *RestoredError) Error() string {
	return "RESTORED: the cluster's incarnation is " + e.Current.String()
}

// Unwrap returns catalog.ErrRestored.
func (e *RestoredError) Unwrap() error { return catalog.ErrRestored }

func unavailable(format string, args ...any) error {
	return &catalog.Error{Code: catalog.ErrUnavailable, Message: fmt.Sprintf(format, args...)}
}

// endedError is the error of a call whose context had ended. It also unwraps to the context's
// cause.
type endedError struct {
	error
	cause error
}

func (e *endedError) Unwrap() []error { return []error{e.error, e.cause} }

// withCause adds the cause of a context that has ended to an error.
func withCause(ctx context.Context, err error) error {
	if err == nil || ctx.Err() == nil {
		return err
	}
	return &endedError{err, context.Cause(ctx)}
}

func outcomeUnknown(what string, cause error) error {
	return fmt.Errorf("%s: %w: %w", what, ErrOutcomeUnknown, cause)
}

// partlyApplied returns the error of an operation that failed after one of its log entries was
// committed. It does not wrap the cause, whose code could promise that nothing was changed.
func partlyApplied(format string, args ...any) error {
	return &catalog.Error{Code: ErrOutcomeUnknown, Message: fmt.Sprintf(format, args...)}
}
