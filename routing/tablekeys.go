package routing

import (
	"fmt"
	"hash/maphash"
	"math"
	"slices"
	"strconv"

	"github.com/stavedb/stave/catalog"
)

// TableKeys contains the key encoders of a table. The encoders read full rows in column order. Rows
// may have any schema version, including a later one, because schema changes only append columns.
//
// TableKeys is immutable and safe for concurrent use. It depends only on properties that are fixed
// when the table is created, so it can be cached by table ID indefinitely.
type TableKeys struct {
	primary   *KeyEncoder
	bucket    *KeyEncoder
	order     *KeyEncoder // identifies a row within its partition; nil if the table has no key
	partition *partitionNamer
}

// newTableKeys creates the encoders for a table. It returns errKeyColumns if a key has an unknown
// or duplicate column, errFormat if the table's format is unknown, or a *ColumnError as described
// for NewKeyEncoder and newPartitionNamer. It also returns a *ColumnError for a bucket key type that
// the lake cannot bucket.
func newTableKeys(t *catalog.Table) (*TableKeys, error) {
	lake, err := parseFormat(t.LakeFormat())
	if err != nil {
		return nil, err
	}

	physical := physicalPrimaryKey(t.PrimaryKey, t.PartitionKeys)
	bucketKeys := t.BucketKeys
	if len(bucketKeys) == 0 {
		bucketKeys = physical
	}

	if len(t.Schemas) == 0 {
		return nil, fmt.Errorf("%w: the table has no schema", errKeyColumns)
	}
	columns := t.Schemas[0].Columns
	k := &TableKeys{}
	k.bucket, err = encoderOf(columns, "bucket key", bucketKeyFormat(lake), bucketKeys)
	if err != nil {
		return nil, err
	}
	if k.bucket != nil {
		if err := k.bucket.checkLakeTypes(); err != nil {
			return nil, fmt.Errorf("bucket key: %w", err)
		}
		if lake == FormatHudi {
			k.bucket.recordKey, err = hudiRecordKey(t, bucketKeys)
			if err != nil {
				return nil, fmt.Errorf("primary key: %w", err)
			}
		}
	}

	k.order = k.bucket
	if len(t.PrimaryKey) > 0 {
		version, _ := catalog.PropertyValue(t.Properties, catalog.PropKVFormatVersion)
		format, err := primaryKeyFormat(lake, version, slices.Equal(physical, bucketKeys))
		if err != nil {
			return nil, err
		}
		if len(physical) == 0 {
			return nil, fmt.Errorf("%w: the primary key has only partition keys", errKeyColumns)
		}
		k.primary, err = encoderOf(columns, "primary key", format, physical)
		if err != nil {
			return nil, err
		}
		if format != k.bucket.format || !slices.Equal(physical, bucketKeys) {
			k.order = k.primary
		}
	}
	if len(t.PartitionKeys) > 0 {
		cols, src, err := pick(columns, "partition key", t.PartitionKeys)
		if err != nil {
			return nil, err
		}
		k.partition, err = newPartitionNamer(cols, src, rowWidth{least: len(columns), most: math.MaxInt})
		if err != nil {
			return nil, err
		}
	}
	return k, nil
}

// encoderOf returns an encoder for the named columns, or nil if names is empty.
func encoderOf(columns []catalog.Column, what string, f Format, names []string) (*KeyEncoder, error) {
	if len(names) == 0 {
		return nil, nil
	}
	cols, src, err := pick(columns, what, names)
	if err != nil {
		return nil, err
	}
	e, err := newKeyEncoder(f, cols, src, rowWidth{least: len(columns), most: math.MaxInt})
	if err != nil {
		return nil, fmt.Errorf("%s: %w", what, err)
	}
	return e, nil
}

// pick returns the named columns and their positions.
func pick(columns []catalog.Column, what string, names []string) ([]catalog.Column, []int, error) {
	cols := make([]catalog.Column, len(names))
	src := make([]int, len(names))
	for i, name := range names {
		at := slices.IndexFunc(columns, func(c catalog.Column) bool { return c.Name == name })
		if at < 0 {
			return nil, nil, fmt.Errorf("%w: the %s has an unknown column: %s", errKeyColumns, what, strconv.Quote(name))
		}
		if slices.Contains(names[:i], name) {
			return nil, nil, fmt.Errorf("%w: the %s has a duplicate column: %s", errKeyColumns, what, strconv.Quote(name))
		}
		cols[i] = columns[at]
		src[i] = at
	}
	return cols, src, nil
}

// BucketKey returns the bucket key encoder. It returns nil if the table has no bucket key, in which
// case rows may go to any bucket.
func (k *TableKeys) BucketKey() *KeyEncoder { return k.bucket }

// PrimaryKey returns the encoder for the physical primary key, or nil for a log table.
func (k *TableKeys) PrimaryKey() *KeyEncoder { return k.primary }

// AppendPartition appends the name of a row's partition to dst. The name consists of the partition
// values joined by "$", and is empty for an unpartitioned table. For an invalid row, AppendPartition
// returns dst with its original length, and an error that wraps ErrRow.
func (k *TableKeys) AppendPartition(dst []byte, row []Value) ([]byte, error) {
	if k.partition == nil {
		return dst, nil
	}
	return k.partition.Append(dst, row)
}

// HashRow returns the hash of a row's partition and primary key, or of its partition and bucket key
// if the table has no primary key. It returns 0 if the table has neither. For an invalid row, it
// returns an error that wraps ErrRow.
//
// Unstable: only Stave's own packages may use this method.
func (k *TableKeys) HashRow(row []Value, s *Scratch) (hash uint64, err error) {
	if k.order == nil {
		return 0, nil
	}

	s.name, err = k.AppendPartition(s.name[:0], row)
	if err != nil {
		return 0, err
	}
	s.key, err = k.order.Append(s.key[:0], row)
	if err != nil {
		return 0, err
	}
	return hashKey(maphash.Bytes(keySeed, s.name), s.key), nil
}
