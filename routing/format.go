package routing

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
)

// Format identifies a key encoding and the function that maps encoded keys to buckets. The
// table.datalake.format property fixes a table's format when the table is created, even if the
// table is not tiered to a lake.
type Format uint8

// Supported formats. FormatLance is equivalent to FormatFluss. The formats must never change,
// because they determine the buckets of stored rows.
const (
	FormatFluss Format = iota // no lake format
	FormatPaimon
	FormatIceberg
	FormatHudi
	FormatLance
)

var formatNames = [...]string{
	FormatFluss: "fluss", FormatPaimon: "paimon", FormatIceberg: "iceberg", FormatHudi: "hudi", FormatLance: "lance",
}

// String returns the lower-case name, or "format(n)" for an unknown value.
func (f Format) String() string {
	if int(f) < len(formatNames) {
		return formatNames[f]
	}
	return fmt.Sprintf("format(%d)", uint8(f))
}

// parseFormat parses the value of table.datalake.format, ignoring case. The empty string means
// FormatFluss. It returns errFormat for an unknown value.
func parseFormat(s string) (Format, error) {
	if s == "" {
		return FormatFluss, nil
	}
	if i := slices.Index(formatNames[:], strings.ToLower(s)); i >= 0 {
		return Format(i), nil
	}
	return 0, fmt.Errorf("%w: lake format %q is not one of %s", errFormat, s, strings.Join(formatNames[:], ", "))
}

// Bucket returns the bucket of key in the range [0, count). The key must be encoded in format f.
//
//	fluss, lance   mix(murmur42(key)) mod count                          key must not be empty
//	paimon         |murmur42(key) rem count|                             key may be empty
//	iceberg        (murmur3_x86_32(key, seed 0) & 0x7fffffff) mod count  key must not be empty
//	hudi           (big-endian int32(key) & 0x7fffffff) mod count        key must be 4 bytes
//
// count must be the bucket count of the row's partition, not the table's default. Invalid arguments
// cause an error. A successful call does not
// allocate. To route a row, use KeyEncoder.Bucket, which also checks that the lake uses this bucket.
func (f Format) Bucket(key []byte, count int32) (int32, error) {
	switch f {
	case FormatFluss, FormatLance, FormatIceberg:
		if len(key) == 0 {
			return 0, fmt.Errorf("%w: %s needs at least one byte", errEmptyKey, f)
		}
	case FormatHudi:
		if len(key) != 4 {
			return 0, fmt.Errorf("%w: hudi needs exactly 4 bytes, not %d", errKeyLength, len(key))
		}
	case FormatPaimon: // any key is valid
	default:
		return 0, fmt.Errorf("%w: %s", errFormat, f)
	}

	if count < 1 {
		return 0, bucketCountError(count)
	}

	switch f {
	case FormatPaimon:
		return paimonBucket(key, count), nil
	case FormatIceberg:
		return (murmurStandard(key) & 0x7fffffff) % count, nil
	case FormatHudi:
		return int32(binary.BigEndian.Uint32(key)&0x7fffffff) % count, nil
	default:
		return mixInt(murmur42(key)) % count, nil
	}
}

// bucketKeyFormat returns the format of a table's bucket key, given its lake format. The format determines both
// the encoding and the bucketing function, which must match.
func bucketKeyFormat(lake Format) Format {
	if lake == FormatLance {
		return FormatFluss
	}
	return lake
}

// primaryKeyFormat returns the format in which a table stores its primary keys. The format depends
// on the table's lake format, on its key-value format version, and on whether it uses the default
// bucket key. The version is the property table.kv.format-version, and "" means "1".
//
// Hudi's format is a hash and loses information, so it is never used for primary keys. Version 1
// uses the lake's format. Version 2 uses the lake's format only if the table has the default bucket
// key. Otherwise, it uses Fluss's compacted format, so that the encoded bucket key is a prefix of
// the encoded primary key. For any other version, primaryKeyFormat returns errFormat.
func primaryKeyFormat(lake Format, version string, defaultBucketKey bool) (Format, error) {
	if version != "" && version != "1" && version != "2" {
		return 0, fmt.Errorf("%w: key-value format version %s is not supported; use 1 or 2", errFormat, version)
	}
	needsPrefix := version == "2" && !defaultBucketKey
	if lake == FormatHudi || needsPrefix {
		return FormatFluss, nil
	}
	return bucketKeyFormat(lake), nil
}

// physicalPrimaryKey returns the primary key without the partition keys, in primary key order. Only these columns
// are encoded, because all rows of a partition have the same partition keys.
func physicalPrimaryKey(primaryKey, partitionKeys []string) []string {
	var physical []string
	for _, name := range primaryKey {
		if !slices.Contains(partitionKeys, name) {
			physical = append(physical, name)
		}
	}
	return physical
}
