package zkmigrate

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/stavedb/stave/catalog"
)

// rejection is an error with an API error code. Unlike catalog.Error, it omits the code from its
// message, so that it can be wrapped in a longer message.
type rejection struct {
	code    catalog.Code
	message string
}

func (e *rejection) Error() string { return e.message }
func (e *rejection) Unwrap() error { return e.code }

func rejectf(code catalog.Code, format string, args ...any) error {
	return &rejection{code: code, message: fmt.Sprintf(format, args...)}
}

// withoutCode converts a catalog.Error to a rejection, and returns other errors unchanged.
func withoutCode(err error) error {
	if e, ok := errors.AsType[*catalog.Error](err); ok {
		return &rejection{code: e.Code, message: e.Message}
	}
	return err
}

// transientError marks a failure of ZooKeeper that another attempt may not have, such as a lost connection.
type transientError struct{ error }

func (e *transientError) Unwrap() error { return e.error }

// markTransient returns nil if err is nil.
func markTransient(err error) error {
	if err == nil {
		return nil
	}
	return &transientError{err}
}

// isTransient reports whether an error is known to be worth another attempt. Every other error ends the command.
func isTransient(err error) bool {
	if errors.Is(err, errNoLeader) { // it is the result of many attempts
		return false
	}
	if _, isMarked := errors.AsType[*transientError](err); isMarked {
		return true
	}

	transient := []error{
		catalog.ErrUnavailable, catalog.ErrOutcomeUnknown, catalog.ErrNotLeader, catalog.ErrBusy, catalog.ErrClientExpired,
		context.DeadlineExceeded,
	}
	return slices.ContainsFunc(transient, func(target error) bool { return errors.Is(err, target) })
}
