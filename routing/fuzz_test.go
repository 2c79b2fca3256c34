package routing

import (
	"bytes"
	"encoding/binary"
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/datatype"
)

// fuzzTypes lists all key column types, with parameters near the thresholds at which the encodings
// change.
var fuzzTypes = []string{
	"BOOLEAN", "TINYINT", "SMALLINT", "INT", "BIGINT NOT NULL", "FLOAT", "DOUBLE", "DECIMAL(5, 2)", "DECIMAL(18, 18)",
	"DECIMAL(19, 0)", "DECIMAL(38, 10) NOT NULL", "CHAR(3)", "STRING", "STRING NOT NULL", "BINARY(3)", "BYTES", "DATE",
	"TIME(3)", "TIMESTAMP(3)", "TIMESTAMP(4) NOT NULL", "TIMESTAMP_LTZ(0)", "TIMESTAMP_LTZ(9)",
}

// fuzzRow derives columns and values from data. The values may be invalid.
func fuzzRow(t *testing.T, data []byte) (cols []catalog.Column, row []Value) {
	t.Helper()
	for len(data) >= 19 && len(cols) < 80 {
		typ := mustType(t, fuzzTypes[int(data[0])%len(fuzzTypes)])
		v := Value{
			kind: valueKind(typ.Root()), num: int64(binary.LittleEndian.Uint64(data[3:])),
			extra: int64(binary.LittleEndian.Uint64(data[11:])),
		}
		switch data[1] % 8 {
		case 0:
			v = Null()
		case 1:
			v.kind = datatype.Root(data[2]) % (datatype.Row + 1)
		case 2, 3:
			v.num = int64(int16(v.num)) // a value that is in range for most types
			v.extra = 0
		default:
			if v.kind == datatype.Decimal {
				v.extra >>= 8 // a value of up to about 38 digits
			} else {
				v.extra &= 0xfffff
			}
		}

		n := min(int(data[2])%24, len(data)-19)
		switch v.kind {
		case datatype.String:
			v = String(string(data[19 : 19+n]))
		case datatype.Bytes:
			v = Bytes(data[19 : 19+n])
		default:
			n = 0
		}

		cols = append(cols, catalog.Column{Name: "c", Type: typ})
		row = append(row, v)
		data = data[19+n:]
	}
	return cols, row
}

// For any row, encoders and namers do not panic, and the returned bucket is in range. They neither
// modify nor depend on the buffer's earlier contents.
func FuzzKeyEncoder(f *testing.F) {
	seed := func(types ...byte) []byte {
		var b []byte
		for _, typ := range types {
			b = append(b, typ, 4, 9, 1, 2, 3, 4, 5, 6, 7, 8, 1, 1, 0, 0, 0, 0, 0, 0)
			if typ >= 11 && typ <= 15 {
				b = append(b, "text text"...)
			}
		}
		return b
	}

	all := make([]byte, len(fuzzTypes))
	for i := range all {
		all[i] = byte(i)
		f.Add(seed(byte(i)), int32(i+1))
	}

	f.Add(seed(all...), int32(16))
	f.Add(seed(12, 10, 19), int32(0))
	f.Fuzz(func(t *testing.T, data []byte, count int32) {
		cols, row := fuzzRow(t, data)
		for format := FormatFluss; format <= FormatLance; format++ {
			e, err := NewKeyEncoder(format, cols)
			if err != nil {
				continue
			}
			fuzzEncode(t, e, row, count)
		}

		n, err := namerOf(cols)
		if err != nil {
			return
		}
		if name, err := n.Name(row); err == nil {
			values := strings.Split(name, "$")
			if len(values) != len(cols) {
				t.Errorf("partition name %q for row %#v has %d values, want one per column", name, row, len(values))
			}
			for _, v := range values {
				if err := catalog.CheckPartitionValue(v, false); err != nil {
					t.Errorf("partition name %q for row %#v contains an invalid value: %v", name, row, err)
				}
			}
		}
	})
}

func fuzzEncode(t *testing.T, e *KeyEncoder, row []Value, count int32) {
	t.Helper()
	plain, err := e.Append(nil, row)
	prefix := []byte("prefix")

	// The buffer's spare capacity contains stale data, as it would in a reused buffer.
	dirty := bytes.Repeat([]byte{0xaa}, 512)
	behind, errBehind := e.Append(append(dirty[:0], prefix...), row)
	if (err == nil) != (errBehind == nil) || !bytes.HasPrefix(behind, prefix) ||
		!bytes.Equal(behind[len(prefix):], plain) {
		t.Errorf("format %s, row %#v: got %x, %v with an empty buffer, but %x, %v after a prefix", e.format, row, plain,
			err, behind, errBehind)
	}

	bucket, _, err := e.Bucket(nil, row, count)
	if err == nil && (bucket < 0 || bucket >= count) {
		t.Errorf("format %s, row %#v, count %d: bucket %d is out of range", e.format, row, count, bucket)
	}
}
