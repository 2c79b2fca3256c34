package command

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/pflag"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/datatype"
	"github.com/stavedb/stave/internal/flagvalue"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// outputFlag is the value of --output.
type outputFlag string

const (
	outputTable outputFlag = "table"
	outputJSON  outputFlag = "json"
)

func (o *outputFlag) String() string { return string(*o) }

func (o *outputFlag) Type() string { return "table|json" }

func (o *outputFlag) Set(s string) error {
	switch v := outputFlag(s); v {
	case outputTable, outputJSON:
		*o = v
		return nil
	}
	return flagvalue.ExpectedError("table or json")
}

// consistencyFlag is the value of --consistency.
type consistencyFlag struct {
	value wire.Consistency
	given bool
}

func (f *consistencyFlag) String() string {
	if f.value.Level == wire.AtLeast {
		return f.value.Level.String() + ":" + positionText(f.value.Revision, f.value.Incarnation)
	}
	return f.value.Level.String()
}

func (f *consistencyFlag) Type() string { return "LEVEL" }

func (f *consistencyFlag) Set(s string) error {
	f.given = true
	level, rest, at := strings.Cut(s, ":")
	switch {
	case s == wire.Linearizable.String():
		f.value = wire.Consistency{}
	case s == wire.Stale.String():
		f.value = wire.Consistency{Level: wire.Stale}
	case level == wire.AtLeast.String() && at:
		rev, inc, err := ParsePosition(rest)
		if err != nil {
			return err
		}
		f.value = wire.Consistency{Level: wire.AtLeast, Revision: rev, Incarnation: inc}
	default:
		return flagvalue.ExpectedError("linearizable, stale or at-least:REV[@INCARNATION]")
	}
	return nil
}

// limitAge selects stale reads with a maximum age. It fails if a different consistency level was
// set.
func (f *consistencyFlag) limitAge(maximum time.Duration) error {
	switch {
	case maximum < time.Millisecond:
		return Usagef("invalid --max-age %s: must be at least 1ms", maximum)
	case f.given && f.value.Level != wire.Stale:
		return Usagef("--max-age requires stale reads, but --consistency is %s", f)
	}
	f.value.Level = wire.Stale
	f.value.MaxAge = maximum
	return nil
}

func (f *consistencyFlag) proto() *pb.Consistency { return wire.ConsistencyToProto(f.value) }

// ParsePosition parses "REV" or "REV@INCARNATION".
func ParsePosition(s string) (catalog.Revision, catalog.Incarnation, error) {
	number, history, named := strings.Cut(s, "@")
	rev, err := strconv.ParseUint(number, 10, 64)
	if err != nil {
		return 0, catalog.Incarnation{}, fmt.Errorf("invalid revision %q: must be a non-negative integer", number)
	}
	inc, err := parseIncarnation(history)
	missing := named && inc.IsZero()
	if err != nil || missing {
		return 0, catalog.Incarnation{}, fmt.Errorf(
			"invalid incarnation %q: expected NUMBER-RANDOM, as shown by 'stave cluster status'", history)
	}
	return catalog.Revision(rev), inc, nil
}

func positionText(rev catalog.Revision, inc catalog.Incarnation) string {
	s := strconv.FormatUint(uint64(rev), 10)
	if !inc.IsZero() {
		s += "@" + inc.String()
	}
	return s
}

// AddPair adds KEY=VALUE to a map. The value may be empty or contain "=".
func AddPair(to map[string]string, what, arg string) error {
	k, v, ok := strings.Cut(arg, "=")
	if !ok || k == "" {
		return Usagef("invalid %s %q: expected KEY=VALUE", what, arg)
	}
	if _, ok := to[k]; ok {
		return Usagef("%s %q is specified more than once", what, k)
	}
	to[k] = v
	return nil
}

// ParseSpec parses the KEY=VALUE arguments of one partition.
func ParseSpec(args []string) (map[string]string, error) {
	out := map[string]string{}
	for _, arg := range args {
		if name, rest, ok := datatype.CutQuotedName(arg); ok {
			arg = name + rest
		}
		if err := AddPair(out, "partition value", arg); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// OptionalFlag defines a flag whose variable stays nil unless the flag is set.
func OptionalFlag[T comparable](
	f *pflag.FlagSet, define func(to *T, name string, value T, usage string), to **T, name string, value T, usage string,
) {
	v := new(T)
	define(v, name, value, usage)
	flag := f.Lookup(name)
	flag.Value = &optionalValue[T]{Value: flag.Value, parsed: v, target: to}
	if value == *new(T) {
		flag.DefValue = "" // omit the default from the help
	}
}

// optionalValue is a flag value that leaves its pointer variable nil until the flag is set.
type optionalValue[T any] struct {
	pflag.Value
	parsed *T
	target **T
}

func (o *optionalValue[T]) Set(s string) error {
	*o.target = o.parsed
	return o.Value.Set(s)
}

// SizeFlag defines a flag for a number of bytes, which may have a unit. Its default is the value of the target.
func SizeFlag[T int | int64 | uint64](flags *pflag.FlagSet, target *T, name, usage string) {
	flags.Var(sizeValue[T]{target: target}, name, usage)
}

type sizeValue[T int | int64 | uint64] struct{ target *T }

func (v sizeValue[T]) String() string { return fmt.Sprint(*v.target) }

func (sizeValue[T]) Type() string { return "size" }

func (v sizeValue[T]) Set(text string) error {
	bytes, err := flagvalue.ParseSize[T](text)
	if err != nil {
		return err
	}
	*v.target = bytes
	return nil
}

// flagRanges maps pflag's numeric types to their maximum values. The minimums of signed types are
// omitted because they do not matter in practice.
var flagRanges = map[string]uint64{
	"int": math.MaxInt, "int32": math.MaxInt32, "int64": math.MaxInt64, "uint32": math.MaxUint32, "uint64": math.MaxUint64,
}

// DescribeFlagError formats a flag parsing error. For an invalid value, it describes the accepted values.
func DescribeFlagError(err error) string {
	var unknown *pflag.NotExistError
	if errors.As(err, &unknown) && unknown.GetSpecifiedShortnames() != "" {
		return fmt.Sprintf("unknown flag -%s; put -- before arguments that start with a dash, "+
			"as in 'stave kv put -- KEY -5'", unknown.GetSpecifiedShortnames())
	}

	var invalid *pflag.InvalidValueError
	if !errors.As(err, &invalid) {
		return err.Error()
	}

	f := invalid.GetFlag()
	var expected flagvalue.ExpectedError
	plain := errors.As(err, &expected)
	want := string(expected)
	maximum, number := flagRanges[f.Value.Type()]
	switch {
	case f.Value.Type() == "duration":
		want = string(flagvalue.ErrDuration)
	case f.Value.Type() == "bool":
		want = string(flagvalue.ErrBool)
	case number && strings.HasPrefix(f.Value.Type(), "uint"):
		want = fmt.Sprintf("an integer from 0 to %d", maximum)
	case number:
		want = fmt.Sprintf("an integer up to %d", maximum)
	case !plain:
		return fmt.Sprintf("--%s: %s", f.Name, invalid.Unwrap())
	}
	return fmt.Sprintf("invalid --%s %q: expected %s", f.Name, invalid.GetValue(), want)
}

// parseIncarnation parses the output of catalog.Incarnation.String. The empty string is the zero
// incarnation.
func parseIncarnation(s string) (catalog.Incarnation, error) {
	if s == "" {
		return catalog.Incarnation{}, nil
	}
	number, random, ok := strings.Cut(s, "-")
	n, err1 := strconv.ParseUint(number, 10, 64)
	r, err2 := strconv.ParseUint(random, 16, 64)
	i := catalog.Incarnation{Number: n, Random: r}
	if !ok || err1 != nil || err2 != nil || i.String() != s {
		return catalog.Incarnation{}, fmt.Errorf(
			"invalid incarnation %q: expected NUMBER-RANDOM, where RANDOM is 16 lowercase hex digits", s)
	}
	return i, nil
}
