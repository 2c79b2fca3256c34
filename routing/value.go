package routing

import (
	"bytes"
	"fmt"
	"math"
	"math/big"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/stavedb/stave/catalog/datatype"
)

// Value is one typed cell of a row. It is a plain struct, so building a row does not box its
// values. The zero value is null. A Value created from a byte slice aliases that slice, which must
// not be modified while the Value is in use.
type Value struct {
	kind  datatype.Root // the value's type; String also stands for CHAR, and Bytes for BINARY
	num   int64         // an integer, date, time or timestamp (ms); a float's IEEE bits; or a decimal's low half
	extra int64         // nanoseconds within the millisecond, or the high half of a decimal
	str   string
	bytes []byte
}

// Null returns the null value, which is also the zero Value.
func Null() Value { return Value{} }

// Boolean returns a BOOLEAN.
func Boolean(v bool) Value {
	if v {
		return Value{kind: datatype.Boolean, num: 1}
	}
	return Value{kind: datatype.Boolean}
}

// TinyInt returns a TINYINT.
func TinyInt(v int8) Value { return Value{kind: datatype.TinyInt, num: int64(v)} }

// SmallInt returns a SMALLINT.
func SmallInt(v int16) Value { return Value{kind: datatype.SmallInt, num: int64(v)} }

// Int returns an INT.
func Int(v int32) Value { return Value{kind: datatype.Int, num: int64(v)} }

// BigInt returns a BIGINT.
func BigInt(v int64) Value { return Value{kind: datatype.BigInt, num: v} }

// Float returns a FLOAT. NaN bit patterns are preserved.
func Float(v float32) Value { return Value{kind: datatype.Float, num: int64(math.Float32bits(v))} }

// Double returns a DOUBLE. NaN bit patterns are preserved, except that math.NaN() is converted to
// Java's Double.NaN.
func Double(v float64) Value {
	b := math.Float64bits(v)
	if b == goNaN {
		b = javaNaN
	}
	return Value{kind: datatype.Double, num: int64(b)}
}

const goNaN, javaNaN = 0x7ff8000000000001, 0x7ff8000000000000

// String returns a Value for a CHAR or STRING column. Encoders reject the value if v is not valid
// UTF-8.
func String(v string) Value { return Value{kind: datatype.String, str: v} }

// Bytes returns a Value for a BINARY or BYTES column. The slice is not copied.
func Bytes(v []byte) Value { return Value{kind: datatype.Bytes, bytes: v} }

// Date returns the DATE that is the given number of days after 1970-01-01.
func Date(days int32) Value { return Value{kind: datatype.Date, num: int64(days)} }

// TimeOfDay returns the TIME that is millis milliseconds after midnight. The valid range is 0 to
// 86399999.
func TimeOfDay(millis int32) Value { return Value{kind: datatype.Time, num: int64(millis)} }

// Timestamp returns a TIMESTAMP without a time zone. millis is the wall-clock time in milliseconds
// since 1970-01-01T00:00:00, rounded down. nanos is the remainder in nanoseconds, from 0 to 999999.
func Timestamp(millis int64, nanos int32) Value {
	return Value{kind: datatype.Timestamp, num: millis, extra: int64(nanos)}
}

// TimestampLTZ returns a TIMESTAMP_LTZ. millis is the time in milliseconds since the Unix epoch,
// rounded down. nanos is the remainder in nanoseconds, from 0 to 999999.
func TimestampLTZ(millis int64, nanos int32) Value {
	return Value{kind: datatype.TimestampLTZ, num: millis, extra: int64(nanos)}
}

// Decimal returns a DECIMAL with the given unscaled value. For example, Decimal(1420) is 14.20 in a
// DECIMAL(5, 2) column.
func Decimal(unscaled int64) Value {
	return Value{kind: datatype.Decimal, num: unscaled, extra: unscaled >> 63}
}

// BigDecimal returns a DECIMAL with the given unscaled value. It returns ErrRow if the value
// exceeds the maximum precision of 38 digits.
func BigDecimal(unscaled *big.Int) (Value, error) {
	if unscaled == nil {
		return Value{}, fmt.Errorf("%w: nil unscaled decimal", errNullKey)
	}
	if unscaled.BitLen() > 127 {
		return Value{}, fmt.Errorf("%w: unscaled decimal has %d bits, the limit is 127", errValueRange, unscaled.BitLen())
	}

	var raw [16]byte
	unscaled.FillBytes(raw[:]) // the absolute value
	d := int128{hi: int64(beUint64(raw[:8])), lo: beUint64(raw[8:])}
	if unscaled.Sign() < 0 {
		d = d.neg()
	}
	if !d.fits(maxDecimalPrecision) {
		return Value{}, fmt.Errorf("%w: unscaled decimal exceeds %d digits", errValueRange, maxDecimalPrecision)
	}
	return Value{kind: datatype.Decimal, num: int64(d.lo), extra: d.hi}, nil
}

// IsNull reports whether v is null.
func (v Value) IsNull() bool { return v.kind == datatype.Invalid }

// Equal reports whether v and w have the same kind and the same content. Floating-point values are
// compared by their bits, so a NaN equals itself.
func (v Value) Equal(w Value) bool {
	return v.kind == w.kind && v.num == w.num && v.extra == w.extra && v.str == w.str && bytes.Equal(v.bytes, w.bytes)
}

// GoString returns the kind and content of v for use in tests and error messages. The format may
// change.
func (v Value) GoString() string {
	switch v.kind {
	case datatype.Invalid:
		return "NULL"
	case datatype.String:
		return "STRING " + strconv.Quote(v.str)
	case datatype.Bytes:
		return fmt.Sprintf("BYTES %x", v.bytes)
	case datatype.Float:
		return fmt.Sprintf("FLOAT %v", math.Float32frombits(uint32(v.num)))
	case datatype.Double:
		return fmt.Sprintf("DOUBLE %v", math.Float64frombits(uint64(v.num)))
	default:
		if v.extra == 0 {
			return fmt.Sprintf("%s %d", v.kind, v.num)
		}
		return fmt.Sprintf("%s %d:%d", v.kind, v.extra, v.num)
	}
}

// int128 returns a decimal's unscaled value.
func (v *Value) int128() int128 { return int128{hi: v.extra, lo: uint64(v.num)} }

// instant converts a timestamp value to a time.Time. A time of day is placed on 1970-01-01.
func (v *Value) instant() time.Time { return time.UnixMilli(v.num).Add(time.Duration(v.extra)).UTC() }

const (
	secondsPerDay = 86_400
	millisPerDay  = 1000 * secondsPerDay
	nanosPerMilli = 1_000_000
)

// valueKind returns the Kind that values must have in a column with the given type root.
func valueKind(root datatype.Root) datatype.Root {
	switch root {
	case datatype.Char:
		return datatype.String
	case datatype.Binary:
		return datatype.Bytes
	default:
		return root
	}
}

// violation returns the reason why v is not valid for column c, or "" if v is valid. The caller
// must already have checked the kind. Every encoder and namer calls this method, so that a value is
// never routed if Go and Java would interpret it differently.
func (v *Value) violation(c *keyColumn) string {
	switch c.kind {
	case datatype.Char, datatype.String:
		if !utf8.ValidString(v.str) {
			return "valid UTF-8 is required"
		}
	case datatype.Time:
		if v.num < 0 || v.num >= millisPerDay {
			return "milliseconds of day must be in 0..86399999, not " + strconv.FormatInt(v.num, 10)
		}
	case datatype.Timestamp, datatype.TimestampLTZ:
		if v.extra < 0 || v.extra >= nanosPerMilli {
			return "nanoseconds of millisecond must be in 0..999999, not " + strconv.FormatInt(v.extra, 10)
		}
	case datatype.Decimal:
		if !v.int128().fits(c.precision) {
			return "the unscaled value has more than " + strconv.Itoa(c.precision) + " digits"
		}
	default: // every bit pattern is valid
	}
	return ""
}
