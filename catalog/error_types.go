package catalog

import (
	"cmp"
	"fmt"
)

// NotLeaderError is returned when a request that requires the leader is sent to another node. The
// command was not appended to the log. The error unwraps to ErrNotLeader.
type NotLeaderError struct {
	// Leader and Addr are the node ID and API address of the leader, if known.
	Leader, Addr string
	// Message, if not empty, replaces the default description.
	Message string
}

// Error returns "NOT_LEADER: " followed by a description.
func (e *NotLeaderError) Error() string {
	msg := "this node is not the leader, and no leader is known"
	if e.Leader != "" {
		msg = fmt.Sprintf("this node is not the leader; the leader is %s at %s", e.Leader, e.Addr)
	}
	return formatError(ErrNotLeader, e.Message, msg)
}

// Unwrap returns ErrNotLeader.
func (e *NotLeaderError) Unwrap() error { return ErrNotLeader }

// CompactedError is returned when the events after the position of a watch are no longer retained.
// It unwraps to ErrCompacted.
type CompactedError struct {
	// Oldest is the lowest revision that a watch can start from. The start revision is exclusive.
	Oldest  Revision
	Message string
}

// Error returns "COMPACTED: " followed by a description.
func (e *CompactedError) Error() string {
	return formatError(ErrCompacted, e.Message,
		fmt.Sprintf("the history has been compacted up to revision %d", e.Oldest))
}

// Unwrap returns ErrCompacted.
func (e *CompactedError) Unwrap() error { return ErrCompacted }

// RestoredError is returned when a request refers to an incarnation other than the current one. It
// unwraps to ErrRestored.
type RestoredError struct {
	// Incarnation is the cluster's current incarnation.
	Incarnation Incarnation
	Message     string
}

// Error returns "RESTORED: " followed by a description.
func (e *RestoredError) Error() string {
	return formatError(ErrRestored, e.Message, "the cluster's incarnation is now "+e.Incarnation.String())
}

// Unwrap returns ErrRestored.
func (e *RestoredError) Unwrap() error { return ErrRestored }

func formatError(c Code, message, fallback string) string {
	return c.String() + ": " + cmp.Or(message, fallback)
}
