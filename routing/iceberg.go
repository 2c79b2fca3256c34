package routing

import (
	"encoding/binary"

	"github.com/stavedb/stave/catalog/datatype"
)

// appendIceberg writes the bytes that Iceberg's bucket transform hashes. The key has one
// column.
func (e *KeyEncoder) appendIceberg(dst []byte, row []Value) ([]byte, error) {
	c := &e.cols[0]
	v := &row[c.src]
	if v.kind != c.value || v.violation(c) != "" {
		return dst, e.reject(0, v)
	}

	switch c.kind {
	case datatype.Int, datatype.Date, datatype.BigInt, datatype.Double:
		return binary.LittleEndian.AppendUint64(dst, uint64(v.num)), nil
	case datatype.Float:
		return binary.LittleEndian.AppendUint32(dst, uint32(v.num)), nil
	case datatype.Time: // microseconds
		return binary.LittleEndian.AppendUint64(dst, uint64(v.num*1000)), nil
	case datatype.Timestamp: // microseconds
		return binary.LittleEndian.AppendUint64(dst, uint64(v.num*1000+v.extra/1000)), nil
	case datatype.Decimal:
		var buf [16]byte
		return append(dst, v.int128().minimalBytes(&buf)...), nil
	case datatype.Binary, datatype.Bytes:
		return append(dst, v.bytes...), nil
	default: // CHAR, STRING
		return append(dst, v.str...), nil
	}
}
