// Package configerr creates errors that refer to the fields of a Config. A caller that fills the
// Config from another source, such as command-line flags, can present these errors with its own
// names for the fields.
package configerr

import (
	"context"
	"fmt"
	"slices"
	"strings"
)

// Field is the name of a Config field, such as "Dir" or "Backup.Interval". Pass it to Errorf as
// an argument for %s.
type Field string

// String returns the name with the prefix "Config.".
func (f Field) String() string { return "Config." + string(f) }

// Names holds a caller's names for fields.
type Names map[Field]string

// Of returns the caller's name for f, or else the field's own name.
func (n Names) Of(f Field) string {
	if name := n[f]; name != "" {
		return name
	}
	return f.String()
}

type namesKey struct{}

// WithNames returns a context that passes names to a component at its start. The component uses them in messages
// that the caller cannot rename, because they are not returned to it.
func WithNames(ctx context.Context, names Names) context.Context {
	return context.WithValue(ctx, namesKey{}, names)
}

// NamesFrom returns the names that were passed to WithNames, or nil.
func NamesFrom(ctx context.Context) Names {
	names, _ := ctx.Value(namesKey{}).(Names)
	return names
}

// Errorf is like fmt.Errorf, but keeps the arguments so that Rename can replace those of type
// Field.
func Errorf(format string, args ...any) error {
	return &fieldError{err: fmt.Errorf(format, args...), format: format, args: args}
}

type fieldError struct {
	err    error
	format string
	args   []any
}

func (e *fieldError) Error() string { return e.err.Error() }
func (e *fieldError) Unwrap() error { return e.err }

// Rename wraps err so that its message shows names[f] instead of each Field f. Fields that are not
// in the map are shown unchanged. The renaming applies to every error in err's tree that was
// created by Errorf. A replacement name may itself be a Field, in which case a later call can
// rename it again. Rename returns nil if err is nil.
func Rename[N ~string](err error, names map[Field]N) error {
	if err == nil {
		return nil
	}
	rename := func(arg any) any {
		if f, ok := arg.(Field); ok && names[f] != "" {
			return names[f]
		}
		return arg
	}
	return &renamedError{err: err, rename: rename}
}

type renamedError struct {
	err    error
	rename func(arg any) any
}

func (e *renamedError) Error() string { return message(e.err, e.rename) }
func (e *renamedError) Unwrap() error { return e.err }

// message returns the message of err after applying the rename function to the arguments that were
// passed to Errorf.
func message(err error, rename func(any) any) string {
	var wrapped []error
	switch e := err.(type) { //nolint:errorlint // this function walks the tree itself
	case *renamedError:
		return message(e.err, func(arg any) any { return rename(e.rename(arg)) })
	case *fieldError:
		args := slices.Clone(e.args)
		for i, arg := range args {
			if inner, ok := arg.(error); ok {
				args[i] = &renamedError{err: inner, rename: rename}
			} else {
				args[i] = rename(arg)
			}
		}
		return fmt.Errorf(e.format, args...).Error()
	case interface{ Unwrap() error }:
		wrapped = []error{e.Unwrap()}
	case interface{ Unwrap() []error }:
		wrapped = e.Unwrap()
	}

	// Errors that were not created by Errorf cannot be reformatted. Instead, find the message of
	// each wrapped error in the outer message and replace it.
	text := err.Error()
	for _, inner := range wrapped {
		if inner != nil {
			text = strings.Replace(text, inner.Error(), message(inner, rename), 1)
		}
	}
	return text
}
