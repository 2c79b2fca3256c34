package sink

import (
	"encoding/binary"
	"fmt"
	"math"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

const (
	fragmentVersion  = 2                    // version 1 is a Fluss format that could omit written buckets
	fragmentHeader   = 4 + 8 + 4            // version, table ID, number of entries
	fragmentMinEntry = 1 + 4 + 8            // flag, bucket, offset
	fragmentMaxEntry = 8 + fragmentMinEntry // size of an entry that has a partition ID
)

// AppendFragment appends the encoding of a fragment to dst. All integers are big-endian:
//
//	int32 version = 2 | int64 table ID | int32 n | n entries
//	entry: byte has partition (0, 1) | [int64 partition ID] | int32 bucket | int64 offset
//
// Entries do not include a table ID. AppendFragment returns ErrRestoreState if an entry
// belongs to another table, or a partition ID exceeds 63 bits. The encoding is stored
// in checkpoints and must never change.
func AppendFragment(dst []byte, f *Fragment) ([]byte, error) {
	start := len(dst)
	dst = binary.BigEndian.AppendUint32(dst, fragmentVersion)
	dst = binary.BigEndian.AppendUint64(dst, uint64(f.TableID))
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(f.Offsets)))
	for _, o := range f.Offsets {
		if o.Bucket.Table != f.TableID {
			return dst[:start], fmt.Errorf("%w: %s does not belong to the fragment's table %d", ErrRestoreState,
				o.Bucket, f.TableID)
		}

		switch id := o.Bucket.Partition; {
		case id == routing.NoPartition:
			dst = append(dst, 0)
		case id > math.MaxInt64:
			return dst[:start], fmt.Errorf("%w: partition ID %d exceeds 63 bits", ErrRestoreState, id)
		default:
			dst = append(dst, 1)
			dst = binary.BigEndian.AppendUint64(dst, uint64(id))
		}

		dst = binary.BigEndian.AppendUint32(dst, uint32(o.Bucket.Bucket))
		dst = binary.BigEndian.AppendUint64(dst, uint64(o.Offset))
	}
	return dst, nil
}

// DecodeFragment is the inverse of AppendFragment. The result does not alias data, and its size is
// proportional to len(data). Any input that AppendFragment cannot produce, including input with
// trailing bytes, is rejected with ErrRestoreState.
func DecodeFragment(data []byte) (*Fragment, error) {
	if len(data) < fragmentHeader {
		return nil, fmt.Errorf("%w: fragment of %d bytes is too short", ErrRestoreState, len(data))
	}

	version := int32(binary.BigEndian.Uint32(data))
	f := &Fragment{TableID: catalog.TableID(binary.BigEndian.Uint64(data[4:]))}
	n := int64(int32(binary.BigEndian.Uint32(data[12:])))
	data = data[fragmentHeader:]
	if version != fragmentVersion {
		return nil, fmt.Errorf("%w: unknown fragment version %d", ErrRestoreState, version)
	}
	if n < 0 || n*fragmentMinEntry > int64(len(data)) || n*fragmentMaxEntry < int64(len(data)) {
		return nil, fmt.Errorf("%w: entry count %d does not match the length of %d bytes", ErrRestoreState, n, len(data))
	}

	f.Offsets = make([]BucketOffset, n)
	for i := range f.Offsets {
		var err error
		data, err = f.decodeEntry(&f.Offsets[i], data)
		if err != nil {
			return nil, fmt.Errorf("entry %d: %w", i, err)
		}
	}

	if len(data) > 0 {
		return nil, fmt.Errorf("%w: %d trailing bytes", ErrRestoreState, len(data))
	}
	return f, nil
}

func (f *Fragment) decodeEntry(o *BucketOffset, data []byte) ([]byte, error) {
	o.Bucket = routing.TableBucket{Table: f.TableID, Partition: routing.NoPartition}
	size := fragmentMinEntry
	if len(data) > 0 && data[0] == 1 {
		size = fragmentMaxEntry
	}
	if len(data) < size || data[0] > 1 {
		return nil, fmt.Errorf("%w: malformed", ErrRestoreState)
	}

	rest := data[1:]
	if size == fragmentMaxEntry {
		o.Bucket.Partition = catalog.PartitionID(binary.BigEndian.Uint64(rest))
		if o.Bucket.Partition > math.MaxInt64 {
			return nil, fmt.Errorf("%w: partition ID %d exceeds 63 bits", ErrRestoreState, o.Bucket.Partition)
		}
		rest = rest[8:]
	}

	o.Bucket.Bucket = int32(binary.BigEndian.Uint32(rest))
	o.Offset = catalog.LogOffset(binary.BigEndian.Uint64(rest[4:]))
	return data[size:], nil
}
