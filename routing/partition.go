package routing

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"math"
	"strconv"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/datatype"
	"github.com/stavedb/stave/internal/base/ident"
)

const partitionSeparator = '$' // separates the values in a partition name

// partitionNamer computes a partition name from the partition columns of a row. It is immutable and
// safe for concurrent use.
type partitionNamer struct {
	cols  []keyColumn
	width rowWidth
}

func newPartitionNamer(keys []catalog.Column, src []int, width rowWidth) (*partitionNamer, error) {
	if len(keys) == 0 {
		return nil, fmt.Errorf("%w: a partition name needs at least one column", errKeyColumns)
	}

	n := &partitionNamer{cols: make([]keyColumn, len(keys)), width: width}
	for i, c := range keys {
		c, err := canonicalColumn(c)
		if err != nil {
			return nil, err
		}
		if !partitionSupports(c.Type.Root()) {
			return nil, &ColumnError{
				Format: "partition", Column: c.Name, Position: i, Type: c.Type, Err: errUnsupportedType,
			}
		}
		n.cols[i] = compileColumn(c, src[i])
	}
	return n, nil
}

func partitionSupports(k datatype.Root) bool {
	return k != datatype.Decimal && k < datatype.Array
}

// isPlainString reports whether the row's partition key is a single string, which is then the partition name.
func (n *partitionNamer) isPlainString(row []Value) bool {
	if len(n.cols) != 1 || !n.width.fits(row) {
		return false
	}
	c := &n.cols[0]
	return c.value == datatype.String && row[c.src].kind == datatype.String
}

// Append appends the row's partition name to dst. The name consists of the partition values joined
// by "$". Each value must pass catalog.CheckPartitionValue, which guarantees that different
// partition specs have different names. On error, dst is returned with its original length.
//
// Append returns errArity if row has the wrong number of values. For an invalid value, it returns a
// *ColumnError that wraps errNullKey, errValueKind, errValueRange or errPartitionValue.
func (n *partitionNamer) Append(dst []byte, row []Value) ([]byte, error) {
	if !n.width.fits(row) {
		return dst, fmt.Errorf("%w: %d values for %d columns", errArity, len(row), n.width.least)
	}

	start := len(dst)
	for i := range n.cols {
		c := &n.cols[i]
		v := &row[c.src]
		if v.kind != c.value || v.violation(c) != "" {
			return dst[:start], rejectValue("partition", i, c, v)
		}
		if i > 0 {
			dst = append(dst, partitionSeparator)
		}

		from := len(dst)
		dst = appendPartitionValue(dst, c.kind, v)
		if !ident.Valid(dst[from:]) {
			return dst[:start], &ColumnError{
				Format: "partition", Column: c.Name, Position: i, Type: c.Type, Err: errPartitionValue,
				Reason: partitionValueViolation(string(dst[from:])),
			}
		}
	}
	return dst, nil
}

// partitionValueViolation returns the reason why v is not a valid partition value, or "" if it is
// valid.
func partitionValueViolation(v string) string {
	err := catalog.CheckPartitionValue(v, false)
	if rejection, ok := errors.AsType[*catalog.Error](err); ok {
		return rejection.Message
	}
	return ""
}

// appendPartitionValue appends the string form of one partition column:
//
//	CHAR, STRING               unchanged
//	BOOLEAN                    true, false
//	TINYINT ... BIGINT         decimal
//	BINARY, BYTES              lower-case hexadecimal
//	DATE                       2024-01-05
//	TIME                       03-25-45_678
//	TIMESTAMP, TIMESTAMP_LTZ   2025-05-31-03-42-35_ and the fractional second without trailing zeros, in UTC
//	FLOAT, DOUBLE              as Java prints it, with "_" for ".": 5_73, 1_0E10; NaN, Inf, -Inf
//
// TIMESTAMP uses the year of the era, so an instant before year 1 has the same string form as a
// later instant.
func appendPartitionValue(dst []byte, k datatype.Root, v *Value) []byte {
	switch k {
	case datatype.Char, datatype.String:
		return append(dst, v.str...)
	case datatype.Boolean:
		return strconv.AppendBool(dst, v.num != 0)
	case datatype.Binary, datatype.Bytes:
		return hex.AppendEncode(dst, v.bytes)
	case datatype.Date:
		year, month, day := time.Unix(v.num*secondsPerDay, 0).UTC().Date()
		return appendPartitionDate(dst, year, month, day)
	case datatype.Time:
		dst = v.instant().AppendFormat(dst, "15-04-05.000")
		dst[len(dst)-len(".000")] = '_'
		return dst
	case datatype.Timestamp, datatype.TimestampLTZ:
		return appendPartitionTimestamp(dst, v.instant())
	case datatype.Float, datatype.Double:
		return appendPartitionFloat(dst, v)
	default:
		return strconv.AppendInt(dst, v.num, 10)
	}
}

// appendPartitionDate appends a date. The year is padded to four characters, including any minus sign.
func appendPartitionDate(dst []byte, year int, month time.Month, day int) []byte {
	if year >= 0 && year <= 9999 {
		dst = appendTwoDigits(appendTwoDigits(dst, year/100), year%100)
	} else {
		dst = fmt.Appendf(dst, "%04d", year)
	}
	dst = appendTwoDigits(append(dst, '-'), int(month))
	return appendTwoDigits(append(dst, '-'), day)
}

func appendTwoDigits(dst []byte, n int) []byte { return append(dst, '0'+byte(n)/10, '0'+byte(n)%10) }

func appendPartitionTimestamp(dst []byte, at time.Time) []byte {
	year, month, day := at.Date()
	if year < 1 {
		year = 1 - year // convert to the year of the era: year 0 is 1 BC
	}
	if year > 9999 {
		dst = append(dst, '+')
	}
	dst = at.AppendFormat(appendPartitionDate(dst, year, month, day), "-15-04-05.000000000")
	dst[len(dst)-len(".000000000")] = '_'
	return bytes.TrimRight(dst, "0")
}

func appendPartitionFloat(dst []byte, v *Value) []byte {
	f := math.Float64frombits(uint64(v.num))
	if v.kind == datatype.Float {
		f = float64(math.Float32frombits(uint32(v.num)))
	}

	switch {
	case math.IsNaN(f):
		return append(dst, "NaN"...)
	case math.IsInf(f, 1):
		return append(dst, "Inf"...)
	case math.IsInf(f, -1):
		return append(dst, "-Inf"...)
	}

	from := len(dst)
	if v.kind == datatype.Float {
		dst = appendJavaFloat(dst, float32(f))
	} else {
		dst = appendJavaDouble(dst, f)
	}
	for i := from; i < len(dst); i++ {
		if dst[i] == '.' {
			dst[i] = '_'
		}
	}
	return dst
}
