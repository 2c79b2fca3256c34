package client

import (
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/plural"
)

// ErrClosed is returned by calls on a closed client or watcher. The returned error also wraps
// catalog.ErrOutcomeUnknown if a write may have been executed, and catalog.ErrUnavailable
// otherwise.
var ErrClosed = errors.New("the client is closed")

// CallError is returned for a call that got no final response. It wraps the errors in its Code and
// Cause fields. Unless the outcome is unknown, it also wraps the error in its Last field.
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
	// Cause is the reason why the client stopped retrying: a context error, ErrClosed or nil.
	Cause error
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
	// If another call canceled the context, Cause may be that other call's ErrOutcomeUnknown. Wrap
	// such a cause only if this call's outcome is also unknown.
	causeMisleads := e.Code != catalog.ErrOutcomeUnknown && errors.Is(e.Cause, catalog.ErrOutcomeUnknown)
	if e.Cause != nil && !causeMisleads {
		out = append(out, e.Cause)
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

// AddressError is the last error from one address.
type AddressError struct {
	Addr string
	Err  error
}

// trace records the attempts of a call. Code and Cause are only set when the call fails.
type trace struct {
	CallError
	lastAddr string // address of the last attempt
	// onRetry, if not nil, is called with each error that causes a retry.
	onRetry func(error)
}

func newTrace(method string) trace { return trace{CallError: CallError{Method: method}} }

// record records the error of the latest attempt.
func (t *trace) record(err error) {
	t.Last = err
	if t.lastAddr == "" {
		return // no node was called
	}

	i := slices.IndexFunc(t.AddressErrors, func(a AddressError) bool { return a.Addr == t.lastAddr })
	if i < 0 {
		t.AddressErrors = append(t.AddressErrors, AddressError{Addr: t.lastAddr, Err: err})
	} else {
		t.AddressErrors[i].Err = err
	}
	if t.onRetry != nil {
		t.onRetry(fmt.Errorf("%s: %w", t.lastAddr, err))
	}
}

// recordNoNode records why no node was available for another attempt.
func (t *trace) recordNoNode(err error) {
	if t.Last == nil || t.Attempts == 0 {
		t.Last = err
		return
	}
	t.Last = fmt.Errorf("%w; %w", t.Last, err)
}

func (t *trace) startAttempt(addr string) {
	t.Attempts++
	t.lastAddr = addr
	if !slices.Contains(t.Addresses, addr) {
		t.Addresses = append(t.Addresses, addr)
	}
}

// fail returns the final error of a call that changed nothing.
func (t *trace) fail(cause error) error {
	if errors.Is(cause, catalog.ErrRestored) { // a restore closed the client, which takes precedence over any response
		return cause
	}

	t.Last = t.bestError()
	t.Code = catalog.ErrUnavailable
	t.Cause = cause
	var rpc *api.RPCError
	if t.Last != nil && !errors.As(t.Last, &rpc) {
		if code := api.CodeOf(t.Last); code != catalog.ErrUnknownServerError && code != catalog.ErrOutcomeUnknown {
			t.Code = code
		}
	}
	return &t.CallError
}

// bestError returns the last error. If the last error is only a leader redirect, bestError prefers
// a more informative error from another node.
func (t *trace) bestError() error {
	if !errors.Is(t.Last, catalog.ErrNotLeader) {
		return t.Last
	}
	for _, a := range t.AddressErrors {
		if !errors.Is(a.Err, catalog.ErrNotLeader) {
			return a.Err
		}
	}
	return t.Last
}

// failInDoubt returns the final error of a write that may have been executed.
func (t *trace) failInDoubt(tk ticket, cause error) error {
	t.Code = catalog.ErrOutcomeUnknown
	t.Cause = cause
	t.Client = tk.client()
	t.Sequence = tk.seq
	return &t.CallError
}

// isAnyOf reports whether err matches one of the targets.
func isAnyOf(err error, targets ...error) bool {
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}

// errorList formats several errors on one line, and groups addresses that have the same error.
type errorList []error

func (p errorList) Error() string {
	var texts []string
	addrs := map[string][]string{}
	for _, err := range p {
		text := err.Error()
		if failed, ok := errors.AsType[*identifyError](err); ok {
			text = failed.err.Error()
			addrs[text] = append(addrs[text], failed.addr)
		}
		if !slices.Contains(texts, text) {
			texts = append(texts, text)
		}
	}

	for i, text := range texts {
		if at := addrs[text]; at != nil {
			texts[i] = fmt.Sprintf("connect to %s: %s", strings.Join(at, ", "), text)
		}
	}
	return strings.Join(texts, "; ")
}

func (p errorList) Unwrap() []error { return p }
