package routing

import (
	"slices"
	"strconv"
	"strings"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/datatype"
)

// The encoders reproduce the keys that Fluss computes. For a few values, the lake uses a different
// bucket, either because it encodes the value differently or because it alters the value when
// storing it. This file rejects those values. test/interop/buckets checks the rules against the
// real libraries, and docs/reference/hashing.md lists them.

// These constants bound the range of years that every lake format preserves. They are in
// milliseconds since 1970. Timestamps with more than 6 fractional digits are stored as nanoseconds
// in an int64, so their range is smaller.
const (
	startOfYear0     = -62_167_219_200_000
	startOfYear10000 = 253_402_300_800_000
	startOfYear1678  = -9_214_560_000_000
	startOfYear2262  = 9_214_646_400_000
)

// hasLakeBuckets reports whether the lake computes its own buckets for keys in format f.
func (f Format) hasLakeBuckets() bool { return f != FormatFluss && f != FormatLance }

// checkLakeTypes rejects key columns that Fluss can encode, but that the lake cannot bucket or
// buckets differently for nearly all values. The catalog rejects tables with such keys.
func (e *KeyEncoder) checkLakeTypes() error {
	for i := range e.cols {
		switch c := &e.cols[i]; {
		case e.format == FormatIceberg && (c.kind == datatype.Float || c.kind == datatype.Double):
			return e.columnError(i, errUnsupportedType, "iceberg cannot bucket floating-point numbers; use DECIMAL")
		case e.format == FormatHudi && (c.kind == datatype.Timestamp || c.kind == datatype.TimestampLTZ):
			return e.columnError(i, errUnsupportedType,
				"hudi converts timestamps to different strings than Fluss does; use BIGINT")
		}
	}
	return nil
}

// checkLake returns an error if the lake and Fluss might assign the row to different buckets.
// Append must have accepted the row.
func (e *KeyEncoder) checkLake(row []Value) error {
	if err := e.checkLakeTypes(); err != nil {
		return err
	}

	for i := range e.cols {
		c := &e.cols[i]
		v := &row[c.src]
		if v.IsNull() && c.notNull {
			return e.reject(i, v) // Fluss encodes some of these nulls, but no lake stores them
		}
		if reason := e.format.lakeViolation(c, v); reason != "" {
			return e.columnError(i, ErrLakeValue, reason)
		}
	}

	for i := range e.recordKey {
		if c := &e.recordKey[i]; strings.Contains(row[c.src].str, ",") {
			return &rowError{
				Column: c.Name, Type: c.Type, Text: strconv.Quote(row[c.src].str), Err: ErrLakeValue,
				Want: "hudi extracts the bucket key from a comma-separated primary key; remove or escape the comma",
			}
		}
	}
	return nil
}

// hudiRecordKey returns the string columns of a table's primary key that are not in its bucket key.
// Hudi joins all primary key columns and then splits the result to get the bucket key, so a comma in
// one of these columns can change the bucket.
func hudiRecordKey(t *catalog.Table, bucketKeys []string) ([]keyColumn, error) {
	var out []keyColumn
	for i, c := range t.Schemas[0].Columns {
		onlyInPrimaryKey := slices.Contains(t.PrimaryKey, c.Name) && !slices.Contains(bucketKeys, c.Name)
		if !onlyInPrimaryKey {
			continue
		}

		c, err := canonicalColumn(c)
		if err != nil {
			return nil, err
		}
		if valueKind(c.Type.Root()) == datatype.String {
			out = append(out, compileColumn(c, i))
		}
	}
	return out, nil
}

// lakeViolation explains why the lake might use a different bucket for v, and how to fix the value.
// It returns "" if the lake uses the same bucket as Fluss.
func (f Format) lakeViolation(c *keyColumn, v *Value) string {
	if v.IsNull() {
		switch {
		case f == FormatHudi:
			return "hudi has no reliable bucket for a null; replace it with a default value"
		case c.wide:
			return "paimon encodes a null of this type differently from Fluss; replace it with a default value"
		}
		return ""
	}

	switch c.kind {
	case datatype.Char, datatype.String:
		if f == FormatHudi && (v.str == "" || hudiReserved(v.str) != "") {
			return "hudi has no reliable bucket for a string that is empty, contains a comma, or is " + hudiNull + " or " +
				hudiEmpty + "; replace or escape it"
		}
	case datatype.Binary:
		if len(v.bytes) != c.precision {
			return "the value has " + strconv.Itoa(len(v.bytes)) + " bytes and would be stored with " +
				strconv.Itoa(c.precision) + "; pad or truncate it first"
		}
	case datatype.Date:
		millis := v.num * millisPerDay
		inRange := millis >= startOfYear0 && millis < startOfYear10000
		if f == FormatIceberg && !inRange {
			return "the date may not be preserved; use a year in 0..9999"
		}
	case datatype.Time:
		return fractionViolation(c, v)
	case datatype.Timestamp, datatype.TimestampLTZ:
		return f.timestampViolation(c, v)
	default: // the formats agree on all values
	}
	return ""
}

func (f Format) timestampViolation(c *keyColumn, v *Value) string {
	switch {
	case c.precision > 6 && (v.num < startOfYear1678 || v.num >= startOfYear2262):
		return "the timestamp may overflow when it is stored in nanoseconds; use a year in 1678..2261"
	case v.num < startOfYear0 || v.num >= startOfYear10000:
		return "the timestamp may not be preserved; use a year in 0..9999"
	case f == FormatIceberg && v.num < 0 && v.extra%1000 != 0:
		return "before 1970, iceberg rounds nanoseconds up and Fluss rounds them down; round the value to microseconds"
	}
	return fractionViolation(c, v)
}

// fractionViolation rejects a time or timestamp that is more precise than its column. The key would
// include the extra digits, but the stored value might not.
func fractionViolation(c *keyColumn, v *Value) string {
	nanos := v.num%1000*nanosPerMilli + v.extra
	unit := int64(pow10[9-c.precision])
	if nanos%unit != 0 {
		return "the stored value may lose digits; round it to " + strconv.Itoa(c.precision) +
			" digits of fractional seconds"
	}
	return ""
}

func (e *KeyEncoder) columnError(i int, sentinel error, reason string) error {
	c := &e.cols[i]
	return &ColumnError{
		Format: e.format.String(), Column: c.Name, Position: i, Type: c.Type, Err: sentinel, Reason: reason,
	}
}
