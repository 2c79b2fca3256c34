package routing

import (
	"encoding/binary"

	"github.com/stavedb/stave/catalog/datatype"
)

// appendCompacted appends a key in the Fluss and Lance format, which concatenates the columns
// without a header, null bits or padding. The encoding of the leading columns is therefore a prefix
// of the full key.
func (e *KeyEncoder) appendCompacted(dst []byte, row []Value) ([]byte, error) {
	start := len(dst)
	for i := range e.cols {
		c := &e.cols[i]
		v := &row[c.src]
		if v.kind != c.value {
			return dst[:start], e.reject(i, v)
		}

		switch c.kind {
		case datatype.Boolean, datatype.TinyInt:
			dst = append(dst, byte(v.num))
		case datatype.SmallInt:
			dst = binary.LittleEndian.AppendUint16(dst, uint16(v.num))
		case datatype.Int, datatype.Date:
			dst = binary.AppendUvarint(dst, uint64(uint32(v.num)))
		case datatype.BigInt:
			dst = binary.AppendUvarint(dst, uint64(v.num))
		case datatype.Float:
			dst = binary.LittleEndian.AppendUint32(dst, uint32(v.num))
		case datatype.Double:
			dst = binary.LittleEndian.AppendUint64(dst, uint64(v.num))
		case datatype.Binary, datatype.Bytes:
			dst = binary.AppendUvarint(dst, uint64(len(v.bytes)))
			dst = append(dst, v.bytes...)
		default: // types that need validation
			if v.violation(c) != "" {
				return dst[:start], e.reject(i, v)
			}
			dst = appendCompactedValidated(dst, c, v)
		}
	}
	return dst, nil
}

// appendCompactedValidated appends a value that the caller has already validated.
func appendCompactedValidated(dst []byte, c *keyColumn, v *Value) []byte {
	switch c.kind {
	case datatype.Char, datatype.String:
		dst = binary.AppendUvarint(dst, uint64(len(v.str)))
		return append(dst, v.str...)
	case datatype.Decimal:
		if !c.wide {
			return binary.AppendUvarint(dst, uint64(v.num))
		}
		var buf [16]byte
		raw := v.int128().minimalBytes(&buf)
		dst = binary.AppendUvarint(dst, uint64(len(raw)))
		return append(dst, raw...)
	case datatype.Timestamp, datatype.TimestampLTZ:
		dst = binary.AppendUvarint(dst, uint64(v.num))
		if c.wide {
			dst = binary.AppendUvarint(dst, uint64(v.extra))
		}
		return dst
	default: // TIME columns
		return binary.AppendUvarint(dst, uint64(v.num))
	}
}

// compactedMaxLen returns the maximum key length, not counting the contents of string and binary
// columns. It also returns the positions of those columns in the row. If the length would exceed
// shortKey, it returns 0 and nil.
func compactedMaxLen(cols []keyColumn) (n int, text []int) {
	for i := range cols {
		switch c := &cols[i]; c.kind {
		case datatype.Char, datatype.String, datatype.Binary, datatype.Bytes:
			n += binary.MaxVarintLen32
			text = append(text, c.src)
		case datatype.Decimal:
			n += 1 + 16 // room for a length byte and an int128, which is also enough for a varint
		case datatype.Timestamp, datatype.TimestampLTZ:
			n += 2 * binary.MaxVarintLen64
		default:
			n += binary.MaxVarintLen64
		}
	}

	if n > shortKey {
		return 0, nil
	}
	return n, text
}
