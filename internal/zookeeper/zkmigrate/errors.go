package zkmigrate

import (
	"errors"
	"fmt"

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
