package cli

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"unicode"

	"google.golang.org/grpc/status"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/wire"
)

// Exit codes.
const (
	exitDone           = 0
	exitRefused        = 1
	exitUsage          = 2
	exitUnavailable    = 3
	exitOutcomeUnknown = 4
)

// usageError is an error of the command line or configuration.
type usageError struct{ message string }

func (e *usageError) Error() string { return e.message }

func usagef(format string, args ...any) error {
	return &usageError{message: fmt.Sprintf(format, args...)}
}

// report prints err and returns the exit code for it.
func (a *app) report(err error) int {
	var usage *usageError
	if errors.As(err, &usage) {
		a.printError(wire.Error{Error: wire.ErrorBody{Code: "USAGE", Message: usage.message}})
		return exitUsage
	}
	var said *saidError
	if errors.As(err, &said) {
		return said.code
	}
	var own *localError
	if errors.As(err, &own) {
		a.printError(wire.Error{Error: wire.ErrorBody{Code: "LOCAL", Message: err.Error()}})
		return exitRefused
	}
	err = withHint(leaderless(a.elsewhere(fault(err))))
	body := wire.ErrorJSON(err)
	// The code of a line's error comes after the line.
	body.Error.Message = strings.Replace(body.Error.Message, ": "+body.Error.Code+": ", ": ", 1)
	a.printError(body)
	return exitCode(err)
}

func (a *app) printError(e wire.Error) {
	if a.errorLog != nil {
		a.errorLog.Error(e.Error.Message, "code", e.Error.Code)
		return
	}
	if a.json() {
		_ = wire.WriteJSON(a.errs, e) //nolint:errcheck // there is no other place for the error
		return
	}
	a.warn("error: %s: %s", e.Error.Code, strings.ReplaceAll(e.Error.Message, "\n", "; "))
}

// localError is a failure of this machine, such as a file that cannot be written. No code of the
// cluster describes it.
type localError struct{ err error }

func (e *localError) Error() string { return e.err.Error() }
func (e *localError) Unwrap() error { return e.err }

// saidError was already printed: by a node in its log, or by a command that was run.
type saidError struct {
	error
	code int
}

func (e *saidError) Unwrap() error { return e.error }

func local(format string, args ...any) error {
	return &localError{err: fmt.Errorf(format, args...)}
}

// fault converts the status in an error of a call to the error of the API.
func fault(err error) error {
	var c catalog.Code
	var rpc *api.RPCError
	if errors.As(err, &rpc) || errors.As(err, &c) {
		return err
	}
	if st, ok := status.FromError(err); ok && st != nil {
		return api.ErrorFromStatus(st)
	}
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		return api.ErrorFromStatus(status.FromContextError(err))
	}
	return err
}

// exitCode returns different codes for refusals, unavailability and unknown outcomes.
func exitCode(err error) int {
	switch api.CodeOf(fault(err)) {
	case catalog.ErrOutcomeUnknown:
		return exitOutcomeUnknown
	case catalog.ErrUnavailable, catalog.ErrNotLeader, catalog.ErrBusy, catalog.ErrNetwork, catalog.ErrRequestTimeOut,
		catalog.ErrDiskStalled, catalog.ErrNoSpace:
		return exitUnavailable
	default:
		return exitRefused
	}
}

// isCode reports whether err is a refusal with the given code.
func isCode(err error, c catalog.Code) bool { return err != nil && errors.Is(fault(err), c) }

// oneLine converts a text to one line for a table cell or a message. Unprintable characters are
// escaped: otherwise, the writer of a key could send control sequences to the terminal of its reader.
func oneLine(s string) string {
	var out strings.Builder
	for _, r := range s {
		if unicode.IsPrint(r) {
			out.WriteRune(r)
		} else {
			out.WriteString(strings.Trim(strconv.QuoteRune(r), "'"))
		}
	}
	return out.String()
}
