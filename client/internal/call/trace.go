package call

import (
	"errors"
	"fmt"
	"slices"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
)

// Failure describes a call that got no final response. client.CallError documents its fields.
type Failure struct {
	Method        string
	Code          catalog.Code
	Attempts      int
	Addresses     []string
	Client        catalog.ClientID
	Sequence      uint64
	Last          error
	AddressErrors []AddressError
	Cause         error
}

// AddressError is the last error from one address.
type AddressError struct {
	Addr string
	Err  error
}

// trace records the attempts of a call. Code and Cause are only set when the call fails.
type trace struct {
	Failure
	newError func(*Failure) error
	lastAddr string // address of the last attempt
	// onRetry, if not nil, is called with each error that causes a retry.
	onRetry func(error)
}

func (c *Caller) newTrace(method string) trace {
	return trace{Failure: Failure{Method: method}, newError: c.cfg.NewError}
}

// Fail returns the error of an operation that has changed nothing, and has given up for the given cause. The failure
// describes its attempts, if it has made any.
func (c *Caller) Fail(f Failure, cause error) error {
	t := trace{Failure: f, newError: c.cfg.NewError}
	return t.fail(cause)
}

// hasFailed reports whether the call has ended without a final response.
func (t *trace) hasFailed() bool { return t.Code != catalog.Done }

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
	return t.newError(&t.Failure)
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
	return t.newError(&t.Failure)
}

// isAnyOf reports whether err matches one of the targets.
func isAnyOf(err error, targets ...error) bool {
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}
