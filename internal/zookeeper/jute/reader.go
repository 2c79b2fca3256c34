package jute

import (
	"encoding/binary"
	"fmt"
	"io"

	"github.com/stavedb/stave/catalog/znode"
)

// Reader reads values from a stream, and never reads ahead. After the first error, all reads return
// zero values. If the input ends early, the error wraps io.ErrUnexpectedEOF.
type Reader struct {
	in      io.Reader
	offset  int64
	err     error
	scratch [8]byte
}

// NewReader returns a reader that reads from in. It must not be copied after its first use.
func NewReader(in io.Reader) Reader { return Reader{in: in} }

// Offset returns the number of bytes that have been read.
func (r *Reader) Offset() int64 { return r.offset }

// Err returns the first error.
func (r *Reader) Err() error { return r.err }

// Failf records the first error together with the current offset.
func (r *Reader) Failf(format string, args ...any) {
	if r.err == nil {
		r.err = fmt.Errorf("offset %d: %w", r.offset, fmt.Errorf(format, args...))
	}
}

// Fill reads exactly len(b) bytes into b, and returns b. After an error, b contains zeros.
func (r *Reader) Fill(b []byte) []byte {
	if r.err != nil {
		clear(b)
		return b
	}

	n, err := io.ReadFull(r.in, b)
	r.offset += int64(n)
	if err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	if err != nil {
		r.Failf("%w", err)
		clear(b)
	}
	return b
}

// ReadUint8 reads a byte.
func (r *Reader) ReadUint8() uint8 { return r.Fill(r.scratch[:1])[0] }

// ReadBool reads a boolean.
func (r *Reader) ReadBool() bool { return r.ReadUint8() != 0 }

// ReadInt32 reads an int.
func (r *Reader) ReadInt32() int32 { return int32(binary.BigEndian.Uint32(r.Fill(r.scratch[:4]))) }

// ReadInt64 reads a long.
func (r *Reader) ReadInt64() int64 { return int64(binary.BigEndian.Uint64(r.Fill(r.scratch[:]))) }

// ReadString reads a string, and returns "" for null. It keeps invalid UTF-8.
func (r *Reader) ReadString() string { return string(r.ReadBuffer()) }

// readLength reads the length of a buffer or vector, which is -1 for null.
func (r *Reader) readLength() int {
	n := r.ReadInt32()
	if n < -1 {
		r.Failf("invalid length %d", n)
	}
	if r.err != nil {
		return -1
	}
	return int(n)
}

// ReadEach calls element once for each element of a vector.
func (r *Reader) ReadEach(element func()) {
	for n := r.readLength(); n > 0 && r.err == nil; n-- {
		element()
	}
}

// ReadBuffer returns nil for null. The length is untrusted, so a large buffer grows as its bytes arrive.
func (r *Reader) ReadBuffer() []byte {
	n := r.readLength()
	if n < 0 {
		return nil
	}

	b := r.Fill(make([]byte, min(n, 4096)))
	for len(b) < n && r.err == nil {
		grown := make([]byte, len(b)+min(len(b), n-len(b)))
		copy(grown, b)
		r.Fill(grown[len(b):])
		b = grown
	}

	if r.err != nil {
		return nil
	}
	return b
}

// ReadACL reads a vector of ACL entries.
func (r *Reader) ReadACL() (acl []znode.ACL) {
	r.ReadEach(func() {
		var entry znode.ACL
		entry.Permissions = znode.Permissions(r.ReadInt32())
		entry.Identity.Scheme = r.ReadString()
		entry.Identity.ID = r.ReadString()
		acl = append(acl, entry)
	})
	return acl
}
