package routing

import (
	"errors"
	"fmt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/datatype"
	"github.com/stavedb/stave/internal/base/plural"
)

// Errors returned when creating an encoder.
var (
	// errUnsupportedType is returned when a column's type is not supported in keys of the chosen
	// format, or is not supported in partition names.
	errUnsupportedType = errors.New("routing: unsupported key type")
	// errKeyColumns is returned when the number or names of the key columns are invalid for the
	// format or the table.
	errKeyColumns = errors.New("routing: invalid key columns")
	// errFormat is returned for an unknown lake format or key-value format version.
	errFormat = errors.New("routing: unknown format")
)

// ErrRow is wrapped by every error that rejects a row because of its content: it has the wrong number
// of values, or a key value is null, has the wrong type or is out of range. Retrying does not help.
// If one column is at fault, the error is a *ColumnError.
var ErrRow = errors.New("routing: invalid row")

// rowViolation is a reason for ErrRow.
type rowViolation string

func (v rowViolation) Error() string { return string(v) }
func (rowViolation) Unwrap() error   { return ErrRow }

// Errors returned when encoding a row.
var (
	// errArity is returned when a row does not have the number of values that the encoder expects.
	errArity error = rowViolation("routing: wrong number of values")
	// errNullKey is returned for a null in a key column or partition column that must not be null.
	errNullKey error = rowViolation("routing: null in a key column")
	// errValueKind is returned when a value's kind does not match its column's type.
	errValueKind error = rowViolation("routing: value does not match the column type")
	// errValueRange is returned when a value is out of range for its column's type.
	errValueRange error = rowViolation("routing: value out of range")
	// errPartitionValue is returned when the value of a partition column is not allowed in a
	// partition name.
	errPartitionValue error = rowViolation("routing: invalid partition value")
	// errReservedValue is returned when a string in a composite Hudi key contains a comma, or
	// equals Hudi's placeholder for a null or an empty string.
	errReservedValue error = rowViolation("routing: reserved value in a key column")
	// ErrLakeValue is returned for a value that the table's lake format and Fluss might assign to
	// different buckets. These values are listed in docs/reference/hashing.md.
	ErrLakeValue error = rowViolation("routing: the lake might use a different bucket")
)

// Errors returned when mapping a key to a bucket.
var (
	// errEmptyKey is returned for an empty key if the format does not allow one.
	errEmptyKey error = rowViolation("routing: empty bucket key")
	// errKeyLength is returned when a Hudi key is not exactly four bytes.
	errKeyLength = errors.New("routing: wrong bucket key length")
	// errBucketCount is returned for a bucket count below one.
	errBucketCount = errors.New("routing: invalid bucket count")
)

// ColumnError describes a column that an encoder rejected. It wraps ErrRow if a value was
// rejected, rather than the column's type.
type ColumnError struct {
	Format   string // the key format, or "partition"
	Column   string // name of the column
	Position int    // zero-based position in the key
	Type     datatype.Type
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
// count and epoch, and wraps catalog.ErrStaleMetadata. Compute the route again instead of retrying the
// same bucket.
//
// CreatePartitions also returns it for an assignment that has a stale number of buckets. Bucket then
// identifies only the table, Sent is zero, and Count is the count for new partitions.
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
	// Message, if set, replaces the default description.
	Message string
}

// Error implements the error interface.
func (e *StaleError) Error() string {
	if e.Message != "" {
		return "STALE_METADATA: " + e.Message
	}
	if e.Sent == 0 {
		return fmt.Sprintf("STALE_METADATA: %s was routed without a bucket count, but the count is %d (layout epoch %d)",
			e.Bucket, e.Count, e.Epoch)
	}
	return fmt.Sprintf("STALE_METADATA: %s was routed with %s, but the count is %d (layout epoch %d)", e.Bucket,
		plural.Count(e.Sent, "bucket"), e.Count, e.Epoch)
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
