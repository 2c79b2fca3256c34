package routing

import (
	"encoding/binary"
	"slices"

	"github.com/stavedb/stave/catalog/datatype"
)

const (
	paimonSlot    = 8  // bytes per column in the fixed-length part
	paimonInline  = 7  // maximum length of a value stored inline in a slot
	paimonDecimal = 16 // bytes reserved for a wide decimal
)

// paimonNullBytes returns the header length: one byte for the row kind and one null bit per column,
// rounded up to a multiple of 8 bytes.
func paimonNullBytes(columns int) int { return (columns + 63 + 8) / 64 * 8 }

func paimonBucket(key []byte, count int32) int32 {
	// Take the remainder before the absolute value, so that math.MinInt32 does not overflow.
	b := murmur42(key) % count
	return max(b, -b)
}

// paimonMaxLen is like compactedMaxLen for a Paimon key.
func paimonMaxLen(cols []keyColumn) (n int, text []int) {
	n = paimonNullBytes(len(cols)) + paimonSlot*len(cols)
	for i := range cols {
		switch c := &cols[i]; {
		case c.value == datatype.String, c.value == datatype.Bytes:
			n += paimonSlot - 1 // the padding
			text = append(text, c.src)
		case c.wide:
			n += paimonDecimal
		}
	}

	if n > shortKey {
		return 0, nil
	}
	return n, text
}

// appendPaimonBucketKey is like appendPaimon, but rejects the values that Bucket rejects.
func (e *KeyEncoder) appendPaimonBucketKey(dst []byte, row []Value) ([]byte, error) {
	key, err := e.appendPaimon(dst, row)
	if err != nil {
		return key, err
	}
	for i := range e.cols {
		switch row[e.cols[i].src].kind {
		case datatype.Int, datatype.BigInt, datatype.String: // Paimon and Fluss agree on all values
		default:
			return key, e.checkLake(row)
		}
	}
	return key, nil
}

// appendPaimon writes a Paimon BinaryRow without its arity. Unused bytes are zero.
func (e *KeyEncoder) appendPaimon(dst []byte, row []Value) ([]byte, error) {
	start := len(dst)
	dst = appendZeros(dst, e.fixed) // row kind 0 is an insert
	slot := start + e.fixed - paimonSlot*len(e.cols)
	for i := range e.cols {
		c := &e.cols[i]
		v := &row[c.src]
		switch {
		case v.kind == c.value:
			if v.violation(c) != "" {
				return dst[:start], e.reject(i, v)
			}
			dst = appendPaimonValue(dst, start, slot, c, v)
		case v.IsNull() && !c.notNull:
			setPaimonNull(dst, start, i)
		case v.IsNull() && c.wide:
			// Fluss accepts these nulls even though the column is NOT NULL, and still reserves
			// space for them.
			setPaimonNull(dst, start, i)
			dst = appendPaimonReserved(dst, start, slot, c)
		default:
			return dst[:start], e.reject(i, v)
		}
		slot += paimonSlot
	}
	return dst, nil
}

func setPaimonNull(dst []byte, start, column int) {
	bit := column + 8 // skip the row kind byte
	dst[start+bit/8] |= 1 << (bit % 8)
}

// appendPaimonReserved appends zero bytes to reserve space for a null value, and makes the value's
// slot refer to those bytes.
func appendPaimonReserved(dst []byte, start, slot int, c *keyColumn) []byte {
	putPaimonSlot(dst[slot:], len(dst)-start, 0)
	if c.kind == datatype.Decimal {
		return appendZeros(dst, paimonDecimal)
	}
	return appendZeros(dst, 8)
}

// putPaimonSlot writes a reference to the variable-length part. offset is relative to the start of
// the row. n is either the data length or the part of the value that is stored in the slot.
func putPaimonSlot(slot []byte, offset int, n uint32) {
	binary.LittleEndian.PutUint64(slot, uint64(offset)<<32|uint64(n))
}

// appendPaimonValue writes a value to its slot, and appends any data that does not fit in the slot.
func appendPaimonValue(dst []byte, start, slot int, c *keyColumn, v *Value) []byte {
	s := dst[slot : slot+paimonSlot]
	switch c.kind {
	case datatype.Boolean, datatype.TinyInt:
		s[0] = byte(v.num)
	case datatype.SmallInt:
		binary.LittleEndian.PutUint16(s, uint16(v.num))
	case datatype.Int, datatype.Date, datatype.Time, datatype.Float:
		binary.LittleEndian.PutUint32(s, uint32(v.num))
	case datatype.BigInt, datatype.Double:
		binary.LittleEndian.PutUint64(s, uint64(v.num))
	case datatype.Char, datatype.String:
		return appendPaimonData(dst, start, slot, v.str)
	case datatype.Binary, datatype.Bytes:
		return appendPaimonData(dst, start, slot, v.bytes)
	case datatype.Decimal:
		if !c.wide {
			binary.LittleEndian.PutUint64(s, uint64(v.num))
			return dst
		}
		var buf [16]byte
		raw := v.int128().minimalBytes(&buf)
		offset := len(dst)
		putPaimonSlot(s, offset-start, uint32(len(raw)))
		dst = appendZeros(dst, paimonDecimal)
		copy(dst[offset:], raw)
	default: // TIMESTAMP, TIMESTAMP_LTZ
		if !c.wide {
			binary.LittleEndian.PutUint64(s, uint64(v.num))
			return dst
		}
		putPaimonSlot(s, len(dst)-start, uint32(v.extra))
		return binary.LittleEndian.AppendUint64(dst, uint64(v.num))
	}
	return dst
}

func appendPaimonData[T string | []byte](dst []byte, start, slot int, data T) []byte {
	if len(data) <= paimonInline {
		copy(dst[slot:], data)
		dst[slot+paimonInline] = 0x80 | byte(len(data))
		return dst
	}
	putPaimonSlot(dst[slot:], len(dst)-start, uint32(len(data)))
	dst = append(dst, data...)
	return appendZeros(dst, -len(data)&7)
}

func appendZeros(dst []byte, n int) []byte {
	dst = slices.Grow(dst, n)
	end := len(dst) + n
	clear(dst[len(dst):end])
	return dst[:end]
}
