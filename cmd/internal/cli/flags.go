package cli

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/spf13/pflag"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/datatype"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// outputFlag is the value of --output.
type outputFlag string

const (
	outputTable outputFlag = "table"
	outputJSON  outputFlag = "json"
)

func (o *outputFlag) String() string { return string(*o) }
func (o *outputFlag) Type() string   { return "table|json" }
func (o *outputFlag) Set(s string) error {
	switch v := outputFlag(s); v {
	case outputTable, outputJSON:
		*o = v
		return nil
	}
	return expectedError("table or json")
}

// consistencyFlag is the value of --consistency.
type consistencyFlag struct {
	c     wire.Consistency
	given bool
}

func (f *consistencyFlag) String() string {
	if f.c.Level == wire.AtLeast {
		return f.c.Level.String() + ":" + positionText(f.c.Revision, f.c.Incarnation)
	}
	return f.c.Level.String()
}
func (f *consistencyFlag) Type() string { return "LEVEL" }
func (f *consistencyFlag) Set(s string) error {
	f.given = true
	level, rest, at := strings.Cut(s, ":")
	switch {
	case s == wire.Linearizable.String():
		f.c = wire.Consistency{}
	case s == wire.Stale.String():
		f.c = wire.Consistency{Level: wire.Stale}
	case level == wire.AtLeast.String() && at:
		rev, inc, err := parsePosition(rest)
		if err != nil {
			return err
		}
		f.c = wire.Consistency{Level: wire.AtLeast, Revision: rev, Incarnation: inc}
	default:
		return expectedError("linearizable, stale or at-least:REV[@INCARNATION]")
	}
	return nil
}

// limitAge selects stale reads with a maximum age. It fails if a different consistency level was
// set.
func (f *consistencyFlag) limitAge(maximum time.Duration) error {
	switch {
	case maximum < time.Millisecond:
		return usagef("invalid --max-age %s: must be at least 1ms", maximum)
	case f.given && f.c.Level != wire.Stale:
		return usagef("--max-age requires stale reads, but --consistency is %s", f)
	}
	f.c.Level = wire.Stale
	f.c.MaxAge = maximum
	return nil
}

func (f *consistencyFlag) proto() *pb.Consistency { return wire.ConsistencyToProto(f.c) }

// parsePosition parses "REV" or "REV@INCARNATION".
func parsePosition(s string) (catalog.Revision, catalog.Incarnation, error) {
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

// addPair adds KEY=VALUE to a map. The value may be empty or contain "=".
func addPair(to map[string]string, what, arg string) error {
	k, v, ok := strings.Cut(arg, "=")
	if !ok || k == "" {
		return usagef("invalid %s %q: expected KEY=VALUE", what, arg)
	}
	if _, ok := to[k]; ok {
		return usagef("%s %q is specified more than once", what, k)
	}
	to[k] = v
	return nil
}

// propertyFlag defines the repeatable --property flag, which adds KEY=VALUE pairs to a map.
func propertyFlag(f *pflag.FlagSet, to *map[string]string, usage string) {
	*to = map[string]string{}
	f.Func("property", usage, func(arg string) error { return addPair(*to, "property", arg) })
}

// parseSpec parses the KEY=VALUE arguments of one partition.
func parseSpec(args []string) (map[string]string, error) {
	out := map[string]string{}
	for _, arg := range args {
		if name, rest, ok := datatype.CutQuotedName(arg); ok {
			arg = name + rest
		}
		if err := addPair(out, "partition value", arg); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// columnFlag defines a flag that adds a column to a list. The flag's value is "NAME TYPE",
// optionally followed by " -- " and a comment. The name may be in backticks.
func columnFlag(f *pflag.FlagSet, to *[]*pb.NewColumn, name, usage string) {
	f.Func(name, usage, func(arg string) error {
		name, rest := cutName(arg, unicode.IsSpace)
		typ, comment, _ := strings.Cut(rest, " -- ")
		if name == "" || strings.TrimSpace(typ) == "" {
			return usagef("invalid column %q: expected 'NAME TYPE', such as 'id BIGINT NOT NULL'", arg)
		}
		*to = append(*to, &pb.NewColumn{Name: name, Type: strings.TrimSpace(typ), Comment: strings.TrimSpace(comment)})
		return nil
	})
}

// cutName splits s after its first column name, which is either in backticks or ends before the
// first separator. It returns an empty name if a backtick is not closed.
func cutName(s string, separator func(rune) bool) (name, rest string) {
	s = strings.TrimSpace(s)
	if strings.HasPrefix(s, "`") {
		name, rest, _ = datatype.CutQuotedName(s)
		return name, rest
	}
	if i := strings.IndexFunc(s, separator); i >= 0 {
		return strings.TrimSpace(s[:i]), s[i:]
	}
	return s, ""
}

// columnNames is a flag value that collects comma-separated column names, which may be in backticks.
type columnNames []string

func (*columnNames) Type() string { return "strings" }

func (n *columnNames) String() string { return strings.Join(*n, ",") }

func (n *columnNames) Set(arg string) error {
	rest := arg
	more := arg != ""
	for more {
		var name string
		name, rest = cutName(rest, func(r rune) bool { return r == ',' })
		rest, more = strings.CutPrefix(strings.TrimSpace(rest), ",")
		missingComma := !more && rest != ""
		if name == "" || missingComma {
			return usagef("expected comma-separated column names, such as id,dt")
		}
		*n = append(*n, name)
	}
	return nil
}

// optional defines a flag whose variable stays nil unless the flag is set.
func optional[T comparable](
	f *pflag.FlagSet, define func(to *T, name string, value T, usage string), to **T, name string, value T, usage string,
) {
	v := new(T)
	define(v, name, value, usage)
	flag := f.Lookup(name)
	flag.Value = &optionalValue[T]{Value: flag.Value, v: v, to: to}
	if value == *new(T) {
		flag.DefValue = "" // omit the default from the help
	}
}

// optionalValue is a flag value that leaves its pointer variable nil until the flag is set.
type optionalValue[T any] struct {
	pflag.Value
	v  *T
	to **T
}

func (o *optionalValue[T]) Set(s string) error {
	*o.to = o.v
	return o.Value.Set(s)
}

// flagRanges maps pflag's numeric types to their maximum values. The minimums of signed types are
// omitted because they do not matter in practice.
var flagRanges = map[string]uint64{
	"int": math.MaxInt, "int32": math.MaxInt32, "int64": math.MaxInt64, "uint32": math.MaxUint32, "uint64": math.MaxUint64,
}

// expectedError reports an invalid flag value. The string describes the valid values.
type expectedError string

func (e expectedError) Error() string { return "expected " + string(e) }

// flagError formats a flag parsing error. For an invalid value, it describes the accepted values.
func flagError(err error) string {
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
	var expected expectedError
	plain := errors.As(err, &expected)
	want := string(expected)
	maximum, number := flagRanges[f.Value.Type()]
	switch {
	case f.Value.Type() == "duration":
		want = "a duration such as 10s, 1m30s or 500ms"
	case f.Value.Type() == "bool":
		want = "true or false"
	case number && strings.HasPrefix(f.Value.Type(), "uint"):
		want = fmt.Sprintf("an integer from 0 to %d", maximum)
	case number && errors.Is(err, strconv.ErrRange):
		want = fmt.Sprintf("an integer up to %d", maximum)
	case number:
		want = "an integer"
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
