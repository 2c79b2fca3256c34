// Package timepattern formats and parses the values of automatic partitions, such as "20260131" for "yyyyMMdd".
package timepattern

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stavedb/stave/internal/base/ident"
)

// Unit is the time span of an automatic partition.
type Unit uint8

// Units of automatic partitions.
const (
	Year Unit = iota
	Quarter
	Month
	Day
	Hour
)

var unitNames = [...]string{"YEAR", "QUARTER", "MONTH", "DAY", "HOUR"}

// String returns the unit as written in table properties.
func (u Unit) String() string { return unitNames[u] }

// ParseUnit parses a unit, ignoring case.
func ParseUnit(s string) (Unit, bool) {
	for i, n := range unitNames {
		if strings.EqualFold(s, n) {
			return Unit(i), true
		}
	}
	return 0, false
}

// UnitOf returns the unit for the value of a table property, which defaults to Day.
func UnitOf(property string) Unit {
	if u, ok := ParseUnit(property); ok {
		return u
	}
	return Day
}

// timeField is one number in a time format.
type timeField uint8

const (
	fieldYear timeField = iota
	fieldQuarter
	fieldMonth
	fieldDay
	fieldHour
)

var fieldNames = [...]string{"year", "quarter", "month", "day", "hour"}

var fieldWidths = [...]int{4, 1, 2, 2, 2}

var unitFields = [...][]timeField{
	{fieldYear},
	{fieldYear, fieldQuarter},
	{fieldYear, fieldMonth},
	{fieldYear, fieldMonth, fieldDay},
	{fieldYear, fieldMonth, fieldDay, fieldHour},
}

var defaultFormats = [...]string{"yyyy", "yyyyQ", "yyyyMM", "yyyyMMdd", "yyyyMMddHH"}

var fieldLetters = map[byte]timeField{
	'y': fieldYear, 'u': fieldYear, 'Q': fieldQuarter, 'q': fieldQuarter, 'M': fieldMonth, 'L': fieldMonth,
	'd': fieldDay, 'H': fieldHour,
}

// timeToken is one element of a time format: a literal if the text field is set, and a time field
// otherwise.
type timeToken struct {
	field timeField
	width int
	text  string
}

// scanTimeFormat splits a pattern into fields and literals.
func scanTimeFormat(format string) ([]timeToken, error) {
	var out []timeToken
	literal := func(s string) {
		if n := len(out); n > 0 && out[n-1].text != "" {
			out[n-1].text += s
			return
		}
		out = append(out, timeToken{text: s})
	}

	for i := 0; i < len(format); {
		c := format[i]
		switch {
		case c == '\'':
			text, n, err := quotedLiteral(format, i)
			if err != nil {
				return nil, err
			}
			literal(text)
			i += n
		case ident.IsLetter(c):
			f, ok := fieldLetters[c]
			if !ok {
				return nil, fmt.Errorf("time format '%s' has the unsupported pattern letter '%c'", format, c)
			}
			n := 1
			for i+n < len(format) && format[i+n] == c {
				n++
			}
			out = append(out, timeToken{field: f, width: n})
			i += n
		case strings.IndexByte("[]{}#", c) >= 0:
			return nil, fmt.Errorf("time format '%s' has the reserved character '%c'", format, c)
		default:
			literal(string(c))
			i++
		}
	}
	return out, nil
}

// quotedLiteral parses a literal in single quotes. Two consecutive quotes represent one quote.
func quotedLiteral(format string, at int) (text string, n int, err error) {
	if strings.HasPrefix(format[at:], "''") {
		return "'", 2, nil
	}

	var b strings.Builder
	for i := at + 1; i < len(format); i++ {
		if format[i] != '\'' {
			b.WriteByte(format[i])
			continue
		}
		if i+1 < len(format) && format[i+1] == '\'' {
			b.WriteByte('\'')
			i++
			continue
		}
		return b.String(), i + 1 - at, nil
	}
	return "", 0, fmt.Errorf("time format '%s' has an unterminated quote", format)
}

// validateTimeFormat checks that a format contains exactly the fields of the time unit, in order
// and with fixed widths. It also checks that the format yields valid partition values.
func validateTimeFormat(unit Unit, format string) error {
	if len(format) > maxFormatBytes {
		return fmt.Errorf("time format has %d bytes, limit %d", len(format), maxFormatBytes)
	}

	tokens, err := scanTimeFormat(format)
	if err != nil {
		return err
	}

	var found []timeField
	for _, t := range tokens {
		if t.text != "" {
			continue
		}
		if t.width != fieldWidths[t.field] {
			return fmt.Errorf("time field '%s' in format '%s' must have fixed width %d, but found %d",
				fieldNames[t.field], format, fieldWidths[t.field], t.width)
		}
		found = append(found, t.field)
	}

	if want := unitFields[unit]; !slices.Equal(found, want) {
		return fmt.Errorf("time format '%s' must contain fields [%s] in this order for time unit '%s', but found [%s]",
			format, fieldList(want), unit, fieldList(found))
	}

	value := formatTokens(tokens, [...]int{2024, 4, 11, 11, 11})
	if why := ident.InvalidNew(value); why != "" {
		return fmt.Errorf("time format '%s' produces invalid partition values such as '%s': %s", format, value, why)
	}
	return nil
}

func fieldList(f []timeField) string {
	names := make([]string, len(f))
	for i, v := range f {
		names[i] = fieldNames[v]
	}
	return strings.Join(names, ", ")
}

// formatTokens formats a time. The array v holds the time's field values, indexed by timeField.
func formatTokens(tokens []timeToken, v [5]int) string {
	var b strings.Builder
	for _, t := range tokens {
		if t.text != "" {
			b.WriteString(t.text)
		} else {
			fmt.Fprintf(&b, "%0*d", fieldWidths[t.field], v[t.field])
		}
	}
	return b.String()
}

// Value is the time span that an automatic partition covers. Fields finer than the partition's
// time unit are 0. Year is 1..9999, Quarter 1..4, Month 1..12, Day 1..31, Hour 0..23. Quarter is
// set only for Quarter.
type Value struct{ Year, Quarter, Month, Day, Hour int }

// Years that a partition value can hold.
const (
	minTimeYear = 1
	maxTimeYear = 9999
)

// Pattern formats and parses the partition values for one time unit and format. It is immutable
// and safe for concurrent use.
//
// All values of a pattern have the same length, and sort lexically in chronological order.
type Pattern struct {
	unit   Unit
	format string
	tokens []timeToken
}

// New returns the pattern for a format. An empty format selects the unit's default. The
// format must have exactly the unit's fields, in order and with fixed width, and must produce valid
// partition values.
func New(unit Unit, format string) (Pattern, error) {
	if format == "" {
		format = defaultFormats[unit]
	}
	if err := validateTimeFormat(unit, format); err != nil {
		return Pattern{}, err
	}
	tokens, err := scanTimeFormat(format)
	return Pattern{unit: unit, format: format, tokens: tokens}, err
}

// Unit returns the pattern's unit.
func (p Pattern) Unit() Unit { return p.unit }

// String returns the format.
func (p Pattern) String() string { return p.format }

// Format returns the partition value for v, or false if the year is out of range.
func (p Pattern) Format(v Value) (string, bool) {
	if v.Year < minTimeYear || v.Year > maxTimeYear {
		return "", false
	}
	return formatTokens(p.tokens, [...]int{v.Year, v.Quarter, v.Month, v.Day, v.Hour}), true
}

// Parse parses a partition value. It accepts only values that Format can return for a valid date.
func (p Pattern) Parse(value string) (Value, error) {
	rest := value
	n := [...]int{0, 1, 1, 1, 0}
	for _, t := range p.tokens {
		if t.text != "" {
			var ok bool
			rest, ok = strings.CutPrefix(rest, t.text)
			if !ok {
				return Value{}, p.mismatch(value)
			}
			continue
		}

		num, ok := digits(rest, fieldWidths[t.field])
		if !ok {
			return Value{}, p.mismatch(value)
		}

		n[t.field] = num
		rest = rest[fieldWidths[t.field]:]
	}

	if rest != "" {
		return Value{}, p.mismatch(value)
	}

	first := [...]int{minTimeYear, 1, 1, 1, 0}
	last := [...]int{maxTimeYear, 4, 12, daysIn(n[fieldYear], n[fieldMonth]), 23}
	var v Value
	for _, f := range unitFields[p.unit] {
		if n[f] < first[f] || n[f] > last[f] {
			return Value{}, fmt.Errorf("value '%s': %s %d is out of range %d..%d", value, fieldNames[f],
				n[f], first[f], last[f])
		}
		*v.field(f) = n[f]
	}
	return v, nil
}

func (p Pattern) mismatch(value string) error {
	return fmt.Errorf("value '%s' does not match the time format '%s' of time unit '%s'", value, p.format, p.unit)
}

// field returns a pointer to the field of v that f selects.
func (v *Value) field(f timeField) *int {
	return [...]*int{&v.Year, &v.Quarter, &v.Month, &v.Day, &v.Hour}[f]
}

// digits reads exactly n ASCII digits at the beginning of s.
func digits(s string, n int) (int, bool) {
	if len(s) < n {
		return 0, false
	}
	out := 0
	for i := range n {
		if s[i] < '0' || s[i] > '9' {
			return 0, false
		}
		out = out*10 + int(s[i]-'0')
	}
	return out, true
}

// daysIn returns the number of days in a Gregorian month. It returns 31 for an invalid month, which
// is rejected elsewhere.
func daysIn(year, month int) int {
	if month < 1 || month > 12 {
		return 31
	}
	return time.Date(year, time.Month(month)+1, 0, 0, 0, 0, 0, time.UTC).Day()
}

const maxFormatBytes = 256
