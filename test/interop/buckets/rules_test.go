package buckets

import (
	"math"
	"slices"
	"strings"

	"github.com/stavedb/stave/catalog/datatype"
)

// This file restates the rules of docs/reference/hashing.md independently of package routing. Stave
// must reject a row, or its table, if and only if a rule applies.

// ruleSet collects the names of the rules that apply.
type ruleSet []string

func (s *ruleSet) add(applies bool, name string) {
	if applies && !slices.Contains(*s, name) {
		*s = append(*s, name)
	}
}

var unsupportedTypes = map[string][]string{
	"iceberg": {"BOOLEAN", "TINYINT", "SMALLINT", "FLOAT", "DOUBLE", "TIMESTAMP_LTZ"},
	"hudi":    {"FLOAT", "DOUBLE", "BINARY", "BYTES", "TIMESTAMP", "TIMESTAMP_LTZ"},
}

// hasLake reports whether t has a lake format that computes its own buckets.
func (t *table) hasLake() bool { return t.format != "fluss" && t.format != "lance" }

// tableRules returns the rules that forbid creating t.
func (t *table) tableRules() (s ruleSet) {
	s.add(t.format == "iceberg" && len(t.bucket) > 1, "several key columns")
	ordered := slices.DeleteFunc(slices.Clone(t.primary), func(i int) bool { return !slices.Contains(t.bucket, i) })
	s.add(t.format == "hudi" && t.primary != nil && !slices.Equal(ordered, t.bucket), "not in primary key order")
	for _, i := range t.bucket {
		root := t.types[i].Root().String()
		s.add(slices.Contains(unsupportedTypes[t.format], root), "type "+root)
		fixedLength := root == "CHAR" || root == "BINARY"
		s.add(t.hasLake() && t.storage == "indexed" && fixedLength, "indexed CHAR or BINARY")
	}
	return s
}

// rowRules returns the rules that forbid routing a row.
func (t *table) rowRules(row []cell) (s ruleSet) {
	for _, i := range t.bucket {
		if row[i].value.IsNull() {
			t.nullRules(&s, i)
		} else if t.hasLake() {
			t.valueRules(&s, t.types[i], row[i])
		}
	}
	for _, i := range t.primary {
		s.add(t.format == "hudi" && !slices.Contains(t.bucket, i) && strings.Contains(row[i].data, ","),
			"comma in another primary key column")
	}
	return s
}

func (t *table) nullRules(s *ruleSet, column int) {
	precision, _ := t.types[column].Params()
	switch root := t.types[column].Root(); {
	case t.format != "paimon":
		s.add(true, "null")
	case !t.types[column].Nullable() || slices.Contains(t.primary, column):
		s.add(true, "null in a NOT NULL column")
	case root == datatype.Decimal:
		s.add(precision > 18, "null in a long DECIMAL")
	case root == datatype.Timestamp, root == datatype.TimestampLTZ:
		s.add(precision > 3, "null in a long timestamp")
	}
}

func (t *table) valueRules(s *ruleSet, typ datatype.Type, c cell) {
	size, _ := typ.Params()
	iceberg := t.format == "iceberg"
	hudi := t.format == "hudi"
	years := func(from, to int) bool { return c.at.Year() >= from && c.at.Year() <= to }
	digits := func(n int) bool { return c.at.Nanosecond()%int(math.Pow10(9-n)) == 0 }
	switch typ.Root() {
	case datatype.Char, datatype.String:
		s.add((iceberg || hudi) && c.data == "", "empty value")
		s.add(hudi && strings.Contains(c.data, ","), "comma")
		s.add(hudi && (c.data == "__null__" || c.data == "__empty__"), "placeholder")
	case datatype.Bytes:
		s.add(iceberg && c.data == "", "empty value")
	case datatype.Binary:
		s.add(len(c.data) != size, "BINARY of another length")
	case datatype.Date:
		s.add(iceberg && !years(0, 9999), "date outside 0..9999")
	case datatype.Time:
		s.add(!digits(size), "more digits than the precision")
	case datatype.Timestamp, datatype.TimestampLTZ:
		s.add(!digits(size), "more digits than the precision")
		s.add(size <= 6 && !years(0, 9999), "timestamp outside 0..9999")
		s.add(size > 6 && !years(1678, 2261), "nanosecond timestamp outside 1678..2261")
		s.add(iceberg && c.at.Year() < 1970 && !digits(6), "nanoseconds before 1970")
	default:
	}
}

// unreadable reports whether Fluss 0.9.1 fails to read a valid row back from its log. Fluss's Arrow
// reader throws an exception for a timestamp that is before 1970 and has a fractional millisecond.
// Such a row never reaches the lake through Fluss, so the test compares only the buckets of the
// original row.
func (t *table) unreadable(row []cell) bool {
	return t.storage == "arrow" && slices.ContainsFunc(row, func(c cell) bool {
		return c.at.Year() < 1970 && c.at.Nanosecond()%1e6 != 0
	})
}
