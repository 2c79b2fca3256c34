package routing

import (
	"errors"
	"fmt"

	"github.com/stavedb/stave/catalog"
)

// Errors returned when creating a KeyEncoder, PartitionNamer or TableKeys.
var (
	// ErrUnsupportedType is returned when a column's type is not supported in keys of the chosen
	// format, or is not supported in partition names.
	ErrUnsupportedType = errors.New("routing: unsupported key type")
	// ErrKeyColumns is returned when the number or names of the key columns are invalid for the
	// format or the table.
	ErrKeyColumns = errors.New("routing: invalid key columns")
	// ErrFormat is returned for an unknown lake format or key-value format version.
	ErrFormat = errors.New("routing: unknown format")
)

// Errors returned when encoding a row.
var (
	// ErrArity is returned when a row does not have the number of values that the encoder expects.
	ErrArity = errors.New("routing: wrong number of values")
	// ErrNullKey is returned for a null in a key column or partition column that must not be null.
	ErrNullKey = errors.New("routing: null in a key column")
	// ErrValueKind is returned when a value's kind does not match its column's type.
	ErrValueKind = errors.New("routing: value does not match the column type")
	// ErrValueRange is returned when a value is out of range for its column's type.
	ErrValueRange = errors.New("routing: value out of range")
	// ErrPartitionValue is returned when the value of a partition column is not allowed in a
	// partition name.
	ErrPartitionValue = errors.New("routing: invalid partition value")
	// ErrReservedValue is returned when a string in a composite Hudi key contains a comma, or
	// equals Hudi's placeholder for a null or an empty string.
	ErrReservedValue = errors.New("routing: reserved value in a key column")
	// ErrLakeValue is returned for a value that the table's lake format and Fluss might assign to
	// different buckets. These values are listed in docs/reference/hashing.md.
	ErrLakeValue = errors.New("routing: the lake might use a different bucket")
)

// Errors returned when mapping a key to a bucket.
var (
	// ErrEmptyKey is returned for an empty key if the format does not allow one.
	ErrEmptyKey = errors.New("routing: empty bucket key")
	// ErrKeyLength is returned when a Hudi key is not exactly four bytes.
	ErrKeyLength = errors.New("routing: wrong bucket key length")
	// errBucketCount is returned for a bucket count below one.
	errBucketCount = errors.New("routing: invalid bucket count")
)

// ColumnError describes a column that an encoder rejected. It wraps a sentinel error such as
// ErrUnsupportedType, ErrNullKey, ErrValueKind, ErrValueRange, ErrReservedValue or ErrLakeValue.
type ColumnError struct {
	Format   string // the key format, or "partition"
	Column   string // name of the column
	Position int    // zero-based position in the key
	Type     catalog.DataType
	Reason   string // the violated constraint, if any
	Err      error  // the sentinel error
}

// Error implements the error interface.
func (e *ColumnError) Error() string {
	key := "bucket"
	if e.Format == "partition" {
		key = e.Format
	}
	s := fmt.Sprintf("%v: %s key column %q in position %d with type %s", e.Err, key, e.Column, e.Position, e.Type)
	if e.Reason != "" {
		s += ": " + e.Reason
	}
	return s
}

// Unwrap returns the sentinel error.
func (e *ColumnError) Unwrap() error { return e.Err }

// StaleError reports that a request was routed with a stale bucket count. It contains the current
// count and epoch, and wraps catalog.ErrStaleMetadata.
type StaleError struct {
	Incarnation catalog.Incarnation
	Revision    catalog.Revision
	Bucket      TableBucket
	// Table is the table path and Partition is the partition name. They are empty if unknown.
	Table, Partition string
	// Sent is the bucket count that the request contained. Count is the partition's actual count,
	// and Epoch is the table's layout epoch.
	Sent, Count int32
	Epoch       catalog.Epoch
}

// Error implements the error interface.
func (e *StaleError) Error() string {
	if e.Sent == 0 {
		return fmt.Sprintf("STALE_METADATA: %s was routed without a bucket count, but the count is %d (layout epoch %d)",
			e.Bucket, e.Count, e.Epoch)
	}
	return fmt.Sprintf("STALE_METADATA: %s was routed with %d buckets, but the count is %d (layout epoch %d)", e.Bucket,
		e.Sent, e.Count, e.Epoch)
}

// Unwrap returns catalog.ErrStaleMetadata.
func (e *StaleError) Unwrap() error { return catalog.ErrStaleMetadata }

// Errors that client.Router returns when a request must not be retried.
var (
	// ErrSameRoute is returned when a retry would use a route that was already rejected.
	ErrSameRoute = errors.New("routing: new route is the same as the rejected route")
	// ErrAttempts is returned when a request has used up its attempts.
	ErrAttempts = errors.New("routing: attempt limit reached")
)

func bucketCountError(count int32) error {
	return fmt.Errorf("%w: %d is not in 1..2147483647", errBucketCount, count)
}
