package client

import (
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
)

// ErrClosed is returned by calls on a client or watcher that was closed. The error also wraps
// catalog.ErrUnavailable or catalog.ErrOutcomeUnknown, which say whether a write may have been
// executed.
var ErrClosed = errors.New("the client is closed")

// CallError is the error of a call that got no final answer. It unwraps to the code, to the
// context's error if that ended the call, and to the last answer.
type CallError struct {
	// Method is the full gRPC method, or the name of a command.
	Method string
	// Code is catalog.ErrOutcomeUnknown for a write that may have been executed,
	// catalog.ErrUnavailable if no node answered, else the code of the last answer.
	Code catalog.Code
	// Attempts counts the attempts. Addresses are their targets, in order of first use.
	Attempts  int
	Addresses []string
	// Client and Sequence identify a write of a registered client, for
	// Client.Outcome; 0 otherwise.
	Client   catalog.ClientID
	Sequence uint64
	// Last is the last answer or failure; nil if there was none.
	Last error
	// Answers has the last answer or failure of each address, in order of first use.
	Answers []AddressError
	// Cause is why the call ended: a context's error, ErrClosed, or nil.
	Cause error
}

// Error returns the code, the attempts and the last answers.
func (e *CallError) Error() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s: %s", e.Code, path.Base(e.Method))
	switch {
	case e.Code == catalog.ErrOutcomeUnknown:
		b.WriteString(" may or may not have been executed")
	case e.Attempts == 0:
		b.WriteString(" was not sent")
	default:
		b.WriteString(" was not answered")
	}
	if e.Attempts > 0 {
		fmt.Fprintf(&b, " after %d attempts", e.Attempts)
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
	for _, a := range e.Answers {
		if e.Last == nil || a.Err.Error() != e.Last.Error() {
			fmt.Fprintf(&b, "; %s said: %s", a.Addr, a.Err)
		}
	}
	return b.String()
}

// Unwrap returns the errors that errors.Is finds, the code first.
func (e *CallError) Unwrap() []error {
	out := []error{e.Code}
	// The cause may be the error of another call, if that cancelled the context. It must not make the outcome of this call unknown.
	if e.Cause != nil && (e.Code == catalog.ErrOutcomeUnknown || !errors.Is(e.Cause, catalog.ErrOutcomeUnknown)) {
		out = append(out, e.Cause)
	}
	// If the outcome of a write is unknown, the last answer must not add a second code. If nothing was
	// changed, it must not say that the outcome is unknown: it may be about another call on the stream.
	if e.Last != nil && e.Code != catalog.ErrOutcomeUnknown && !errors.Is(e.Last, catalog.ErrOutcomeUnknown) {
		out = append(out, e.Last)
	}
	return out
}

// AddressError is the last answer or failure of one address.
type AddressError struct {
	Addr string
	Err  error
}

// trace records the attempts of a call. Code and Cause of its CallError are set when the call ends.
type trace struct {
	CallError
	at string // address of the last attempt
	// onAnswer, if not nil, is called with every answer that made the call continue.
	onAnswer func(error)
}

func newTrace(method string) trace { return trace{CallError: CallError{Method: method}} }

// answer records the result of the last attempt.
func (t *trace) answer(err error) {
	t.Last = err
	if t.at == "" {
		return // no node was called
	}
	i := slices.IndexFunc(t.Answers, func(a AddressError) bool { return a.Addr == t.at })
	if i < 0 {
		t.Answers = append(t.Answers, AddressError{Addr: t.at, Err: err})
	} else {
		t.Answers[i].Err = err
	}
	if t.onAnswer != nil {
		t.onAnswer(fmt.Errorf("%s: %w", t.at, err))
	}
}

func (t *trace) attempt(addr string) {
	t.Attempts++
	t.at = addr
	if !slices.Contains(t.Addresses, addr) {
		t.Addresses = append(t.Addresses, addr)
	}
}

// fail returns the final error of a call that changed nothing.
func (t *trace) fail(cause error) error {
	if errors.Is(cause, catalog.ErrRestored) { // the client itself ended, whatever this call was answered
		return cause
	}
	t.Last = t.bestAnswer()
	t.Code, t.Cause = catalog.ErrUnavailable, cause
	var rpc *api.RPCError
	if t.Last != nil && !errors.As(t.Last, &rpc) {
		if code := api.CodeOf(t.Last); code != catalog.ErrUnknownServerError && code != catalog.ErrOutcomeUnknown {
			t.Code = code
		}
	}
	return &t.CallError
}

// bestAnswer returns the last answer. If that only names the leader, it returns an answer of another
// node, which may say more.
func (t *trace) bestAnswer() error {
	if !errors.Is(t.Last, catalog.ErrNotLeader) {
		return t.Last
	}
	for _, a := range t.Answers {
		if !errors.Is(a.Err, catalog.ErrNotLeader) {
			return a.Err
		}
	}
	return t.Last
}

// unknown returns the final error of a write that may have been executed.
func (t *trace) unknown(tk ticket, cause error) error {
	t.Code, t.Cause, t.Client, t.Sequence = catalog.ErrOutcomeUnknown, cause, tk.client(), tk.seq
	return &t.CallError
}

// problems are errors that print in one line. Addresses with the same error are listed together.
type problems []error

func (p problems) Error() string {
	var texts []string
	addrs := map[string][]string{}
	for _, err := range p {
		text, asked := err.Error(), (*askError)(nil)
		if errors.As(err, &asked) {
			text = asked.err.Error()
			addrs[text] = append(addrs[text], asked.addr)
		}
		if !slices.Contains(texts, text) {
			texts = append(texts, text)
		}
	}
	for i, text := range texts {
		if at := addrs[text]; at != nil {
			texts[i] = fmt.Sprintf("ask %s for its name: %s", strings.Join(at, ", "), text)
		}
	}
	return strings.Join(texts, "; ")
}

func (p problems) Unwrap() []error { return p }
