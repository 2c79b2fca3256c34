package raftnet

import (
	"errors"
	"fmt"
)

var (
	// errClosed is returned by calls on a connection, Mux or Transport that its owner has
	// closed.
	errClosed = errors.New("raftnet: closed")
	// errStalled is returned when a connection has made no progress; see stallAfter. The
	// connection is then closed.
	errStalled = errors.New("raftnet: connection stalled")
	// errMalformed is returned when received data violates the protocol.
	errMalformed = errors.New("raftnet: malformed frame")
	// errTooLarge is returned when a message exceeds its bound; nothing of it was sent.
	errTooLarge = errors.New("raftnet: message too large")
	// errSuperseded is the response to a request that was replaced by a later one from the same sender.
	errSuperseded = errors.New("raftnet: superseded by a later request")
	// errBlocked is returned for every raft message of a node whose outbound messages are
	// blocked. The message was not sent, or only a part of it.
	errBlocked = errors.New("raftnet: outbound messages are blocked")
	// errNoCandidate is returned for requests for votes of a node that must not
	// stand for election, and for the call to start one.
	errNoCandidate = errors.New("raftnet: node is no candidate")
)

// RefusedError says why a handshake failed, on either side of it.
type RefusedError struct {
	Code   Code   // the rule
	Reason string // a sentence for an operator, with both values
	Node   string // the id that the other node gave; may be empty
}

func refused(node string, code Code, format string, args ...any) *RefusedError {
	return &RefusedError{Code: code, Reason: fmt.Sprintf(format, args...), Node: node}
}

// Error names the other node and its reason.
func (e *RefusedError) Error() string {
	return fmt.Sprintf("handshake with %q refused (%s): %s", e.Node, e.Code, e.Reason)
}

// PeerError is the error of a call that got no answer. It wraps the cause, which may be
// the end of the caller's context.
type PeerError struct {
	Directory string
	// MaybeSent is false only if no byte of the request was passed to the network, so
	// that the other node cannot have executed it.
	MaybeSent bool
	Err       error
}

// Error names the node, the cause and whether the request may have arrived.
func (e *PeerError) Error() string {
	sent := "not sent"
	if e.MaybeSent {
		sent = "maybe sent"
	}
	return fmt.Sprintf("directory %q unavailable, request %s: %v", e.Directory, sent, e.Err)
}

// Unwrap returns the cause.
func (e *PeerError) Unwrap() error { return e.Err }

// remoteError is the error of a handler at another node.
type remoteError struct{ directory, message string }

func (e *remoteError) Error() string { return fmt.Sprintf("directory %q: %s", e.directory, e.message) }
