package staveflag

import (
	"encoding/csv"
	"flag"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/stavedb/stave/internal/flagvalue"
)

// scalar is a flag with one value. Unlike those of package flag, its errors describe the valid values, and its integers
// are always decimal.
type scalar[T comparable] struct {
	target *T
	kind   string
	parse  func(string) (T, error)
}

// String returns "" for the zero value, which the help then omits.
func (s scalar[T]) String() string {
	if s.target == nil || *s.target == *new(T) {
		return ""
	}
	return fmt.Sprint(*s.target)
}

func (s scalar[T]) Set(text string) error {
	value, err := s.parse(text)
	if err != nil {
		return err
	}
	*s.target = value
	return nil
}

// Type makes the value one of github.com/spf13/pflag too.
func (s scalar[T]) Type() string { return s.kind }

// IsBoolFlag lets a boolean flag stand without a value.
func (s scalar[T]) IsBoolFlag() bool { return s.kind == "bool" }

// expecting replaces the errors of a parser.
func expecting[T any](want flagvalue.ExpectedError, parse func(string) (T, error)) func(string) (T, error) {
	return func(text string) (T, error) {
		value, err := parse(text)
		if err != nil {
			return value, want
		}
		return value, nil
	}
}

func text(target *string) flag.Value {
	return scalar[string]{target: target, kind: "string", parse: func(s string) (string, error) { return s, nil }}
}

func boolean(target *bool) flag.Value {
	return scalar[bool]{target: target, kind: "bool", parse: expecting(flagvalue.ErrBool, strconv.ParseBool)}
}

func duration(target *time.Duration) flag.Value {
	parse := expecting(flagvalue.ErrDuration, time.ParseDuration)
	return scalar[time.Duration]{target: target, kind: "duration", parse: parse}
}

func size(target *int64) flag.Value {
	return scalar[int64]{target: target, kind: "size", parse: flagvalue.ParseSize[int64]}
}

// count is an integer from 0 to limit.
func count[T ~int | ~int32 | ~uint64](target *T, kind string, limit T) flag.Value {
	parse := func(text string) (T, error) {
		n, err := strconv.ParseUint(text, 10, 64)
		if err != nil || n > uint64(limit) {
			return 0, flagvalue.ExpectedError(fmt.Sprint("an integer from 0 to ", limit))
		}
		return T(n), nil
	}
	return scalar[T]{target: target, kind: kind, parse: parse}
}

// list is a flag that can be repeated.
type list struct {
	target *[]string
	// isLiteral keeps a value from being split at commas.
	isLiteral bool
}

func (l list) String() string {
	if l.target == nil {
		return ""
	}
	return strings.Join(*l.target, ",")
}

func (l list) Set(text string) error {
	switch {
	case text == "":
		return nil
	case l.isLiteral:
		*l.target = append(*l.target, text)
		return nil
	}

	items, err := csv.NewReader(strings.NewReader(text)).Read()
	if err != nil {
		return flagvalue.ExpectedError("a comma-separated list, with double quotes around an item that has a comma")
	}
	*l.target = append(*l.target, items...)
	return nil
}

// Type makes the value one of github.com/spf13/pflag too.
func (l list) Type() string {
	if l.isLiteral {
		return "stringArray"
	}
	return "stringSlice"
}
