package raftnode

import (
	"context"
	"fmt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/consensus"
)

// Errors that Open returns, or that Err returns after a node stops on its own.
var (
	// ErrDirInUse is returned when another process is using the data directory.
	ErrDirInUse = consensus.ErrDirInUse
	// ErrForeignDir is returned when the data directory belongs to a different node or cluster.
	ErrForeignDir = consensus.ErrForeignDir
	// ErrForgotten is returned when the node has lost data that the cluster expects it to have.
	// Either the node's data directory was replaced, or it was rolled back to an older copy. A
	// voter that has lost acknowledged entries could cause the cluster to lose data.
	ErrForgotten = consensus.ErrForgotten
	// ErrOldBuild is returned when the cluster uses a feature level that this build does not
	// support.
	ErrOldBuild = consensus.ErrOldBuild
	// ErrCorrupt is returned when the data on disk is corrupt.
	ErrCorrupt = consensus.ErrCorrupt
	// ErrDirGone is returned when the data directory was removed or replaced while the node was
	// running.
	ErrDirGone = consensus.ErrDirGone
	// ErrForked is returned when the cluster has overwritten an entry that this node had already
	// applied. This happens only if another voter lost an entry after acknowledging it.
	ErrForked = consensus.ErrForked
)

// Errors returned by a running node.
var (
	// ErrClosed is returned by Err after Close. Methods that require a running node also return it.
	ErrClosed = consensus.ErrClosed
	// ErrNotLeader is catalog.ErrNotLeader. It means that this node is not the leader and that the
	// command never entered the log. catalog.NotLeaderError identifies the leader.
	ErrNotLeader = catalog.ErrNotLeader
	// ErrOutcomeUnknown is catalog.ErrOutcomeUnknown. It means that a command may or may not take
	// effect.
	ErrOutcomeUnknown = catalog.ErrOutcomeUnknown
	// ErrUnavailable is catalog.ErrUnavailable. It means that no leader or quorum responded in
	// time. Nothing was changed.
	ErrUnavailable = catalog.ErrUnavailable
	// ErrBusy is catalog.ErrBusy. It means that a bounded queue is full. Nothing was changed.
	ErrBusy = catalog.ErrBusy
)

func unavailable(format string, args ...any) error {
	return &catalog.Error{Code: catalog.ErrUnavailable, Message: fmt.Sprintf(format, args...)}
}

// notServing returns the error of a node that does not serve; see Node.CheckServing.
func notServing(format string, args ...any) error {
	return &catalog.Error{
		Code: catalog.ErrUnavailable, Reason: catalog.ReasonNotServing, Message: fmt.Sprintf(format, args...),
	}
}

// contextError is the error of a call whose context is done. It also unwraps to the context's
// cause.
type contextError struct {
	error
	cause error
}

func (e *contextError) Unwrap() []error { return []error{e.error, e.cause} }

// withCause attaches the cause of ctx to err if ctx is done.
func withCause(ctx context.Context, err error) error {
	if err == nil || ctx.Err() == nil {
		return err
	}
	return &contextError{error: err, cause: context.Cause(ctx)}
}

func outcomeUnknown(what string, cause error) error {
	return fmt.Errorf("%s: %w: %w", what, ErrOutcomeUnknown, cause)
}

// partlyApplied returns the error for an operation that failed after one of its log entries was
// committed. The error does not wrap the cause, because the cause's error code could wrongly imply
// that nothing was changed.
func partlyApplied(format string, args ...any) error {
	return &catalog.Error{Code: ErrOutcomeUnknown, Message: fmt.Sprintf(format, args...)}
}
