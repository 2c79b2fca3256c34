package jute

import (
	"bytes"
	"encoding/binary"
	"strings"

	"github.com/stavedb/stave/catalog/znode"
)

// Decoder reads values from a byte slice. After the first error, Failed is true and all reads return
// zero values. A Decoder never allocates much more memory than the input that it has consumed.
type Decoder struct {
	in     []byte
	failed bool
	// lastACL is the latest result of ReadACL. The operations of a multi usually repeat one ACL.
	lastACL []znode.ACL
	// lastACLBytes is the encoding of lastACL.
	lastACLBytes []byte
}

// NewDecoder returns a decoder that reads from in.
func NewDecoder(in []byte) *Decoder { return &Decoder{in: in} }

// Len returns the number of unread bytes.
func (d *Decoder) Len() int { return len(d.in) }

// Failed reports whether the input was truncated or malformed.
func (d *Decoder) Failed() bool { return d.failed }

// Fail marks the input as malformed, and discards the rest of it.
func (d *Decoder) Fail() {
	d.in = nil
	d.failed = true
}

func (d *Decoder) take(n int) []byte {
	if n > len(d.in) {
		d.Fail()
		return nil
	}
	b := d.in[:n:n]
	d.in = d.in[n:]
	return b
}

// ReadBool reads a boolean.
func (d *Decoder) ReadBool() bool {
	b := d.take(1)
	return !d.failed && b[0] != 0
}

// ReadInt32 reads an int.
func (d *Decoder) ReadInt32() int32 {
	b := d.take(4)
	if d.failed {
		return 0
	}
	return int32(binary.BigEndian.Uint32(b))
}

// ReadInt64 reads a long.
func (d *Decoder) ReadInt64() int64 {
	b := d.take(8)
	if d.failed {
		return 0
	}
	return int64(binary.BigEndian.Uint64(b))
}

// readLength returns the length of a buffer or vector, or -1 for null.
func (d *Decoder) readLength() int {
	n := d.ReadInt32()
	if n < -1 {
		d.Fail()
		return 0
	}
	return int(n)
}

// ReadBuffer reads a byte buffer. The result shares memory with the input.
func (d *Decoder) ReadBuffer() (data []byte, null bool) {
	n := d.readLength()
	data = d.take(max(n, 0))
	return data, n < 0
}

// ReadString reads a string, and returns "" for null. Like ZooKeeper, it replaces invalid UTF-8 with
// U+FFFD, which is not allowed in a path.
func (d *Decoder) ReadString() string {
	b, _ := d.ReadBuffer()
	return strings.ToValidUTF8(string(b), "\uFFFD")
}

// ReadVector reads a vector by calling element for each element. It returns nil for null.
func ReadVector[T any](d *Decoder, element func() T) (out []T) {
	for n := d.readLength(); n > 0 && !d.failed; n-- {
		out = append(out, element())
	}
	return out
}

// ReadACL reads a vector of ACL entries. Equal results may share memory.
func (d *Decoder) ReadACL() []znode.ACL {
	if len(d.lastACLBytes) > 0 && bytes.HasPrefix(d.in, d.lastACLBytes) {
		d.take(len(d.lastACLBytes))
		return d.lastACL
	}

	start := d.in
	d.lastACL = ReadVector(d, func() znode.ACL {
		var entry znode.ACL
		entry.Permissions = znode.Permissions(d.ReadInt32())
		entry.Identity.Scheme = d.ReadString()
		entry.Identity.ID = d.ReadString()
		return entry
	})

	d.lastACLBytes = start[:len(start)-len(d.in)]
	return d.lastACL
}
