package state

import (
	"errors"
	"fmt"

	"github.com/stavedb/stave/catalog"
)

// withReason sets the Reason field of a newly created error and returns the error.
func withReason(e *catalog.Error, r catalog.Reason) *catalog.Error {
	e.Reason = r
	return e
}

func reject(c catalog.Code, format string, args ...any) *catalog.Error {
	return &catalog.Error{Code: c, Message: fmt.Sprintf(format, args...)}
}

func rejectLimit(c catalog.Code, limit, size uint64, format string, args ...any) *catalog.Error {
	return &catalog.Error{Code: c, Message: fmt.Sprintf(format, args...), Limit: limit, Size: size}
}

// rejectExisting returns the error for an attempt to create an object that already exists. The error
// includes the object's ID, so that a caller who loses a creation race does not need a second
// request to get the ID.
func rejectExisting(c catalog.Code, id uint64, format string, args ...any) *catalog.Error {
	return &catalog.Error{Code: c, Message: fmt.Sprintf(format, args...), Existing: id}
}

func conflict(current uint64, format string, args ...any) *catalog.Error {
	return &catalog.Error{Code: catalog.ErrVersionConflict, Message: fmt.Sprintf(format, args...), Current: current}
}

// asError converts the result of a check that returns either nil or an *Error.
func asError(err error) *catalog.Error {
	e, _ := errors.AsType[*catalog.Error](err)
	return e
}
