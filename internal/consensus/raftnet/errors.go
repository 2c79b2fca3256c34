package raftnet

import (
	"errors"
	"fmt"
)

var (
	// errClosed is returned by calls on a connection, Mux or Transport after the owner has closed
	// it.
	errClosed = errors.New("raftnet: closed")
	// errStalled is returned when a connection has made no progress; see stallAfter. The
	// connection is then closed.
	errStalled = errors.New("raftnet: connection stalled")
	// errMalformed is returned when received data violates the protocol.
	errMalformed = errors.New("raftnet: malformed frame")
	// errTooLarge is returned when a message exceeds its size limit. No part of it was sent.
	errTooLarge = errors.New("raftnet: message too large")
	// errSuperseded is the response to a request that its sender has abandoned or replaced by a later one.
	errSuperseded = errors.New("raftnet: superseded by a later request")
	// errBlocked is returned for every Raft message while outbound messages are blocked. The
	// message was not sent, or was only partially sent.
	errBlocked = errors.New("raftnet: outbound messages are blocked")
	// errNoCandidate is returned when a node that is not allowed to campaign tries to send a vote
	// request or receives a TimeoutNow request.
	errNoCandidate = errors.New("raftnet: node is not eligible to campaign")
)

// RejectedError describes why a handshake was rejected, by either side.
type RejectedError struct {
	Code   Code   // the rule that was violated
	Reason string // a message for operators, with the conflicting values
	Node   string // the node ID that the peer presented, if any
}

func rejected(node string, code Code, format string, args ...any) *RejectedError {
	return &RejectedError{Code: code, Reason: fmt.Sprintf(format, args...), Node: node}
}

// Error returns a message that includes the peer and the reason.
func (e *RejectedError) Error() string {
	return fmt.Sprintf("handshake with %q rejected (%s): %s", e.Node, e.Code, e.Reason)
}

// PeerError is the error for a call that received no response. It wraps the cause, which may be the
// caller's context error.
type PeerError struct {
	Directory string
	// MaybeSent is false only if no part of the request was passed to the network, in which case
	// the peer cannot have executed it.
	MaybeSent bool
	Err       error
}

// Error returns a message that includes the directory, the cause, and whether the request may have
// been sent.
func (e *PeerError) Error() string {
	sent := "not sent"
	if e.MaybeSent {
		sent = "possibly sent"
	}
	return fmt.Sprintf("directory %q unavailable, request %s: %v", e.Directory, sent, e.Err)
}

// Unwrap returns the cause.
func (e *PeerError) Unwrap() error { return e.Err }

// remoteError is an error returned by a handler on another node.
type remoteError struct{ directory, message string }

func (e *remoteError) Error() string { return fmt.Sprintf("directory %q: %s", e.directory, e.message) }
