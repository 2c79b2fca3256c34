package routing

import (
	"fmt"
	"strings"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/datatype"
)

// KeyEncoder encodes the key columns of a row in a given Format. It is immutable and safe for
// concurrent use.
type KeyEncoder struct {
	format Format
	cols   []keyColumn
	width  rowWidth
	fixed  int   // Paimon only: size of the null bits and the fixed-length slots
	maxLen int   // the key length without text, or 0 if RouteShort does not support the key
	text   []int // row indexes of the string and binary columns
	// recordKey is set only for the bucket key of a Hudi table; see hudiRecordKey.
	recordKey []keyColumn
}

// rowWidth is the allowed range for the number of values in a row.
type rowWidth struct{ least, most int }

func (w rowWidth) fits(row []Value) bool { return len(row) >= w.least && len(row) <= w.most }

// shortKey is the maximum key length that RouteShort can encode without a caller-supplied buffer.
const shortKey = 64

// keyColumn is a column prepared for encoding. The fields used by the inner loops come first.
type keyColumn struct {
	kind  datatype.Root // column type
	value datatype.Root // expected Value kind
	wide  bool          // set for a DECIMAL with more than 18 digits, or a TIMESTAMP with sub-millisecond precision
	src   int           // index of the value in the row

	notNull          bool
	precision, scale int
	catalog.Column
}

// NewKeyEncoder returns an encoder for rows that consist of exactly the key columns, in bucket key
// order rather than table column order.
//
// It returns an error if key is empty, if datatype.Parse rejects a type, or if an Iceberg key has more
// than one column. It returns a *ColumnError for the following column types:
//
//   - All formats: nested types.
//   - Iceberg: BOOLEAN, TINYINT, SMALLINT and TIMESTAMP_LTZ.
//   - Hudi: BINARY and BYTES, and also FLOAT and DOUBLE, whose string form depends on the JVM
//     version.
func NewKeyEncoder(f Format, key []catalog.Column) (*KeyEncoder, error) {
	src := make([]int, len(key))
	for i := range src {
		src[i] = i
	}
	return newKeyEncoder(f, key, src, rowWidth{least: len(key), most: len(key)})
}

// newKeyEncoder returns an encoder that reads key column i from row[src[i]].
func newKeyEncoder(f Format, key []catalog.Column, src []int, width rowWidth) (*KeyEncoder, error) {
	if int(f) >= len(formatNames) {
		return nil, fmt.Errorf("%w: %s", errFormat, f)
	}
	if len(key) == 0 {
		return nil, fmt.Errorf("%w: a %s key needs at least one column", errKeyColumns, f)
	}
	if f == FormatIceberg && len(key) != 1 {
		names := make([]string, len(key))
		for i, c := range key {
			names[i] = c.Name
		}
		return nil, fmt.Errorf("%w: an iceberg key must have exactly one column, got %d: %s",
			errKeyColumns, len(key), strings.Join(names, ", "))
	}

	e := &KeyEncoder{format: f, cols: make([]keyColumn, len(key)), width: width}
	e.fixed = paimonNullBytes(len(key)) + paimonSlot*len(key)
	for i, c := range key {
		c, err := canonicalColumn(c)
		if err != nil {
			return nil, err
		}
		if !f.supports(c.Type.Root()) {
			return nil, &ColumnError{
				Format: f.String(), Column: c.Name, Position: i, Type: c.Type, Err: errUnsupportedType,
				Reason: f.unsupportedReason(c.Type.Root()),
			}
		}
		e.cols[i] = compileColumn(c, src[i])
	}

	switch f {
	case FormatFluss:
		e.maxLen, e.text = compactedMaxLen(e.cols)
	case FormatPaimon:
		e.maxLen, e.text = paimonMaxLen(e.cols)
	default:
	}
	return e, nil
}

// canonicalColumn spells the type of c as the catalog does. Otherwise, a caller's "TIMESTAMP" would have
// precision 0 instead of 6, and its keys would go to other buckets than those of the table.
func canonicalColumn(c catalog.Column) (catalog.Column, error) {
	if c.Type.Root() >= datatype.Array { // it is never encoded, and can be too long to parse for every row
		return c, nil
	}

	canonical, err := datatype.Parse(string(c.Type))
	if err != nil {
		return catalog.Column{}, fmt.Errorf("%w: column %q: %w", errUnsupportedType, c.Name, err)
	}
	c.Type = canonical
	return c, nil
}

func compileColumn(c catalog.Column, src int) keyColumn {
	k := keyColumn{kind: c.Type.Root(), src: src, notNull: !c.Type.Nullable(), Column: c}
	k.value = valueKind(k.kind)
	k.precision, k.scale = c.Type.Params()
	switch k.kind {
	case datatype.Decimal:
		k.wide = k.precision > compactDecimalPrecision
	case datatype.Timestamp, datatype.TimestampLTZ:
		k.wide = k.precision > 3
	default:
	}
	return k
}

func (f Format) supports(k datatype.Root) bool {
	if k >= datatype.Array {
		return false
	}
	switch f {
	case FormatIceberg:
		return k != datatype.Boolean && k != datatype.TinyInt && k != datatype.SmallInt &&
			k != datatype.TimestampLTZ
	case FormatHudi:
		return k != datatype.Binary && k != datatype.Bytes && k != datatype.Float && k != datatype.Double
	default:
		return true
	}
}

func (f Format) unsupportedReason(k datatype.Root) string {
	switch {
	case k >= datatype.Array:
		return "nested types cannot be keys"
	case f == FormatHudi && (k == datatype.Float || k == datatype.Double):
		return "its string form depends on the JVM version"
	case f == FormatHudi:
		return "it has no deterministic string form"
	default:
		return "the format cannot encode this type"
	}
}

// Append appends the key of row to dst and returns the extended slice. It does not retain row or
// dst, and does not modify row. If dst has enough capacity, a successful call does not allocate. On
// error, dst is returned with its original length.
//
// Append returns ErrRow if row has the wrong number of values, and a *ColumnError for an invalid value.
// Paimon and Hudi reject nulls only in NOT NULL columns; the other formats always reject them.
func (e *KeyEncoder) Append(dst []byte, row []Value) ([]byte, error) {
	if !e.width.fits(row) {
		return dst, fmt.Errorf("%w: %d values for %d columns", errArity, len(row), e.width.least)
	}

	switch e.format {
	case FormatPaimon:
		return e.appendPaimon(dst, row)
	case FormatIceberg:
		return e.appendIceberg(dst, row)
	case FormatHudi:
		return e.appendHudi(dst, row)
	default:
		return e.appendCompacted(dst, row)
	}
}

// Bucket appends the key of row to dst, which may be nil or a scratch buffer. It returns the key's
// bucket in the range [0, count) and the extended slice. It returns the same errors as Append and
// Format.Bucket.
//
// Bucket also rejects a row that the lake and Fluss might assign to different buckets. The error
// names the column, and wraps ErrLakeValue if the column type and nullability are valid. All routing functions
// use this method to compute buckets for lake formats. Calling Append and Format.Bucket directly
// skips this check and yields the bucket that Fluss computes.
func (e *KeyEncoder) Bucket(dst []byte, row []Value, count int32) (int32, []byte, error) {
	start := len(dst)
	dst, err := e.Append(dst, row)
	if err != nil {
		return 0, dst, err
	}
	if e.format.hasLakeBuckets() {
		if err := e.checkLake(row); err != nil {
			return 0, dst[:start], err
		}
		if len(dst) == start { // only an Iceberg key can be empty
			return 0, dst, e.columnError(0, errEmptyKey, "Fluss cannot bucket an empty value; replace it with a default value")
		}
	}

	bucket, err := e.format.Bucket(dst[start:], count)
	return bucket, dst, err
}

// reject returns the error for a value that cannot be encoded as key column i. The caller must have
// determined that v is null, of the wrong kind or out of range.
func (e *KeyEncoder) reject(i int, v *Value) error {
	return rejectValue(e.format.String(), i, &e.cols[i], v)
}

func rejectValue(format string, i int, c *keyColumn, v *Value) error {
	err := &ColumnError{Format: format, Column: c.Name, Position: i, Type: c.Type}
	switch {
	case v.IsNull():
		err.Err = errNullKey
		err.Reason = "replace it with a default value"
	case v.kind != c.value:
		err.Err = errValueKind
		err.Reason = "a value of kind " + v.kind.String() + " was given"
	default:
		err.Err = errValueRange
		err.Reason = v.violation(c)
	}
	return err
}
