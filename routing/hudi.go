package routing

import (
	"encoding/binary"
	"strconv"
	"strings"
	"time"

	"github.com/stavedb/stave/catalog/datatype"
	"github.com/stavedb/stave/routing/internal/javahash"
)

// Hudi's placeholders for a null and an empty string in a record key.
const (
	hudiNull  = "__null__"
	hudiEmpty = "__empty__"
)

// appendHudi converts each key column to a string, and appends the hash that Java's List.hashCode
// computes for those strings.
func (e *KeyEncoder) appendHudi(dst []byte, row []Value) ([]byte, error) {
	single := len(e.cols) == 1
	h := uint32(1)
	for i := range e.cols {
		c := &e.cols[i]
		v := &row[c.src]
		var element int32
		switch {
		case v.IsNull() && c.notNull && !c.alwaysAcceptsNull():
			return dst, e.reject(i, v)
		case v.IsNull() && single:
			element = javahash.String(hudiNull)
		case v.IsNull(): // a null element counts as 0
		case v.kind != c.value || v.violation(c) != "":
			return dst, e.reject(i, v)
		case v.kind == datatype.String:
			if reason := hudiReserved(v.str); reason != "" && !single {
				return dst, e.columnError(i, errReservedValue, reason)
			}
			element = javahash.String(v.str)
		default:
			var buf [64]byte
			element = javahash.ASCII(appendJavaText(buf[:0], c, v))
		}
		h = 31*h + uint32(element)
	}
	return binary.BigEndian.AppendUint32(dst, h), nil
}

// alwaysAcceptsNull reports whether Fluss accepts a null in this column even if the column is NOT NULL.
// Fluss computes a bucket for such a null.
func (c *keyColumn) alwaysAcceptsNull() bool {
	return c.kind == datatype.Decimal || c.kind == datatype.Timestamp || c.kind == datatype.TimestampLTZ
}

// hudiReserved returns the reason why s is not allowed in a composite key, or "" if it is allowed.
// Hudi joins key columns without escaping them.
func hudiReserved(s string) string {
	switch {
	case s == hudiNull || s == hudiEmpty:
		return "the string must not be a placeholder such as " + s
	case strings.IndexByte(s, ',') >= 0:
		return "the string must not contain a comma"
	default:
		return ""
	}
}

// appendJavaText appends the result of Java's toString for a non-string value. The result is ASCII
// and at most 64 bytes long; the longest case is a 38-digit decimal.
func appendJavaText(dst []byte, c *keyColumn, v *Value) []byte {
	switch c.kind {
	case datatype.Boolean:
		return strconv.AppendBool(dst, v.num != 0)
	case datatype.Decimal:
		return v.int128().appendPlain(dst, c.scale)
	case datatype.Timestamp:
		return appendISODateTime(dst, v.instant(), false)
	case datatype.TimestampLTZ:
		return append(appendISODateTime(dst, v.instant(), true), 'Z')
	default: // integers, DATE as days, TIME as milliseconds
		return strconv.AppendInt(dst, v.num, 10)
	}
}

// appendISODateTime appends an ISO 8601 timestamp as java.time formats it, for example
// "2023-10-25T12:01:13.182". Years above 9999 have a sign. If the time is on a whole minute and the
// seconds argument is false, the seconds field is omitted. The fraction has 3, 6 or 9 digits.
func appendISODateTime(dst []byte, at time.Time, seconds bool) []byte {
	if at.Year() > 9999 {
		dst = append(dst, '+')
	}

	dst = at.AppendFormat(dst, "2006-01-02T15:04")
	nanos := at.Nanosecond()
	if !seconds && at.Second() == 0 && nanos == 0 {
		return dst
	}

	dst = at.AppendFormat(dst, ":05")
	switch {
	case nanos == 0:
		return dst
	case nanos%1_000_000 == 0:
		return at.AppendFormat(dst, ".000")
	case nanos%1000 == 0:
		return at.AppendFormat(dst, ".000000")
	default:
		return at.AppendFormat(dst, ".000000000")
	}
}
