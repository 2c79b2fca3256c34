package jute

import (
	"encoding/binary"

	"github.com/stavedb/stave/catalog/znode"
)

// Record is a sequence of encoded values. Like append, its methods return the extended record.
type Record []byte

// Int32 appends ints.
func (r Record) Int32(values ...int32) Record {
	for _, v := range values {
		r = binary.BigEndian.AppendUint32(r, uint32(v))
	}
	return r
}

// Int64 appends longs.
func (r Record) Int64(values ...int64) Record {
	for _, v := range values {
		r = binary.BigEndian.AppendUint64(r, uint64(v))
	}
	return r
}

// String appends a string.
func (r Record) String(s string) Record { return append(r.Int32(int32(len(s))), s...) }

// Buffer appends a buffer, which is null if b is nil.
func (r Record) Buffer(b []byte) Record {
	if b == nil {
		return r.Int32(-1)
	}
	return AppendBuffer(r, b)
}

// ACL appends a vector of ACL entries.
func (r Record) ACL(acl []znode.ACL) Record {
	r = r.Int32(int32(len(acl)))
	for _, a := range acl {
		r = r.Int32(int32(a.Permissions)).String(a.Identity.Scheme).String(a.Identity.ID)
	}
	return r
}

// Bool appends a boolean.
func (r Record) Bool(v bool) Record {
	if v {
		return append(r, 1)
	}
	return append(r, 0)
}

// AppendBuffer appends a buffer or a frame. Unlike Record.Buffer, it encodes nil as empty.
func AppendBuffer(out, data []byte) []byte {
	out = binary.BigEndian.AppendUint32(out, uint32(len(data)))
	return append(out, data...)
}

// Encode concatenates values, which must be fixed-size integers or of type []byte. The latter are
// encoded as by AppendBuffer.
func Encode(values ...any) []byte {
	var out []byte
	for _, v := range values {
		if b, ok := v.([]byte); ok {
			out = AppendBuffer(out, b)
		} else {
			out, _ = binary.Append(out, binary.BigEndian, v) // it cannot fail for an integer
		}
	}
	return out
}
