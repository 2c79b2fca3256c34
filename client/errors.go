package client

import (
	"errors"
	"fmt"
	"path"
	"strings"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/call"
	"github.com/stavedb/stave/client/internal/connection"
	"github.com/stavedb/stave/internal/base/plural"
)

// ErrClosed is returned by calls on a closed client or watcher. The returned error also wraps
// catalog.ErrOutcomeUnknown if a write may have been executed, and catalog.ErrUnavailable
// otherwise.
var ErrClosed = connection.ErrClosed

// CallError is returned for a call that got no final response. It wraps the errors in its Code and
// Cause fields, but does not match a catalog.Code in the cause of the call's context. Unless the outcome is
// unknown, it also wraps the error in its Last field.
type CallError struct {
	// Method is the full gRPC method, or the name of a command.
	Method string
	// Code is catalog.ErrOutcomeUnknown for a write that may have been executed, and
	// catalog.ErrUnavailable if no node responded. In all other cases, it is the code of the last
	// response.
	Code catalog.Code
	// Attempts is the number of attempts. Addresses lists the nodes that were tried, in order of
	// first use.
	Attempts  int
	Addresses []string
	// Client and Sequence identify a write with an unknown outcome, and can be passed to
	// Client.Outcome. They are 0 for other calls.
	Client   catalog.ClientID
	Sequence uint64
	// Last is the error of the last attempt, or nil if there was none.
	Last error
	// AddressErrors contains the last error from each address, in order of first use.
	AddressErrors []AddressError
	// Cause is the reason why the client stopped retrying: the cause of the call's context, ErrClosed or nil.
	Cause error
}

func newCallError(f *call.Failure) error {
	e := &CallError{
		Method: f.Method, Code: f.Code, Attempts: f.Attempts, Addresses: f.Addresses,
		Client: f.Client, Sequence: f.Sequence, Last: f.Last, Cause: f.Cause,
	}
	for _, a := range f.AddressErrors {
		e.AddressErrors = append(e.AddressErrors, AddressError(a))
	}
	return e
}

// Error describes the code, the attempts and the last error from each address.
func (e *CallError) Error() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s: %s", e.Code, path.Base(e.Method))
	switch {
	case e.Code == catalog.ErrOutcomeUnknown:
		b.WriteString(" may or may not have been executed")
	case e.Attempts == 0:
		b.WriteString(" was not sent")
	default:
		b.WriteString(" got no response")
	}

	if e.Attempts > 0 {
		fmt.Fprintf(&b, " after %s", plural.Count(e.Attempts, "attempt"))
	}
	if len(e.Addresses) > 0 {
		fmt.Fprintf(&b, " at %s", strings.Join(e.Addresses, ", "))
	}
	if e.Sequence != 0 {
		fmt.Fprintf(&b, " (client %d, sequence %d)", e.Client, e.Sequence)
	}
	if e.Cause != nil {
		fmt.Fprintf(&b, ": %s", e.Cause)
	}
	if e.Last != nil {
		fmt.Fprintf(&b, "; last: %s", e.Last)
	}

	for _, a := range e.AddressErrors {
		if e.Last == nil || a.Err.Error() != e.Last.Error() {
			fmt.Fprintf(&b, "; %s returned: %s", a.Addr, a.Err)
		}
	}
	return b.String()
}

// Unwrap returns the wrapped errors, starting with Code.
func (e *CallError) Unwrap() []error {
	out := []error{e.Code}
	if e.Cause != nil {
		out = append(out, e.wrappedCause())
	}

	// Do not wrap Last if its code would mislead the caller. An unknown outcome must not also match
	// another code. Conversely, a call that changed nothing must not match ErrOutcomeUnknown, which
	// Last can carry if a different call on the same stream had an unknown outcome.
	lastMisleads := e.Code == catalog.ErrOutcomeUnknown || errors.Is(e.Last, catalog.ErrOutcomeUnknown)
	if e.Last != nil && !lastMisleads {
		out = append(out, e.Last)
	}
	return out
}

// wrappedCause hides the code of a cause that is about something else. A context may have been canceled with the error
// of another call, or because the key of a lock was deleted. Only the reason why the client was closed
// concerns this call.
func (e *CallError) wrappedCause() error {
	_, hasCode := errors.AsType[catalog.Code](e.Cause)
	isClosure := errors.Is(e.Cause, ErrClosed) || errors.Is(e.Cause, catalog.ErrRestored)
	isOthersDoubt := e.Code != catalog.ErrOutcomeUnknown && errors.Is(e.Cause, catalog.ErrOutcomeUnknown)
	if (hasCode && !isClosure) || isOthersDoubt {
		return withoutCode{e.Cause}
	}
	return e.Cause
}

// withoutCode matches what its error matches, except for any catalog.Code.
type withoutCode struct{ error }

func (e withoutCode) Is(target error) bool {
	_, isCode := target.(catalog.Code)
	return !isCode && errors.Is(e.error, target)
}

// AddressError is the last error from one address.
type AddressError struct {
	Addr string
	Err  error
}

// ErrTLSRequired means that a node rejects plaintext connections. Calls return an error that wraps
// it. Use WithCertsDir or another TLS option.
var ErrTLSRequired = connection.ErrTLSRequired

// ErrNoNode means that a call was not sent because the client is not connected to any node. The
// call returns an error that wraps ErrNoNode.
var ErrNoNode = connection.ErrNoNode

// NoNodeError matches ErrNoNode and describes why each address is not connected.
type NoNodeError struct{ known connection.Failures }

// Error lists the connection errors.
func (e *NoNodeError) Error() string {
	if e.known == nil {
		return ErrNoNode.Error()
	}
	return ErrNoNode.Error() + ": " + e.known.Error()
}

// Is matches ErrNoNode. It also matches ErrTLSRequired if a node rejected a plaintext connection.
func (e *NoNodeError) Is(target error) bool {
	if target == ErrTLSRequired {
		return errors.Is(e.known, ErrTLSRequired)
	}
	return target == ErrNoNode
}

// DialFailed reports whether at least one address did not accept a connection.
func (e *NoNodeError) DialFailed() bool { return e.known.HasDialError() }

// MayBeStarting reports whether a node accepted a connection, but did not respond as a member of a cluster.
func (e *NoNodeError) MayBeStarting() bool { return e.known.HasStartingNode() }

// Unwrap returns catalog.ErrAuthenticate if a node rejected the client's token.
func (e *NoNodeError) Unwrap() error {
	if errors.Is(e.known, catalog.ErrAuthenticate) {
		return catalog.ErrAuthenticate
	}
	return nil
}

func newNoNodeError(known connection.Failures) error { return &NoNodeError{known} }
