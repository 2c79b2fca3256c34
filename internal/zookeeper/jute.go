package zookeeper

import (
	"bytes"
	"encoding/binary"
	"iter"
	"math"
	"strings"

	"github.com/stavedb/stave/catalog/znode"
)

// Jute is ZooKeeper's serialization format. Integers are big-endian. Buffers, strings and vectors start
// with a 32-bit length, which is -1 for null. A frame is a 32-bit length followed by records.

// decoder reads Jute values. After the first error, the failed field is true and all methods return
// zero values. The decoder never allocates much more memory than the input that it has consumed.
type decoder struct {
	in     []byte
	failed bool
	// These are the latest ACL and its encoding. The operations of a multi usually repeat one ACL.
	lastACL      []znode.ACL
	lastACLBytes []byte
}

func (d *decoder) take(n int) []byte {
	if n > len(d.in) {
		d.in = nil
		d.failed = true
		return nil
	}
	b := d.in[:n:n]
	d.in = d.in[n:]
	return b
}

func (d *decoder) bool() bool {
	b := d.take(1)
	return !d.failed && b[0] != 0
}

func (d *decoder) int32() int32 {
	if b := d.take(4); !d.failed {
		return int32(binary.BigEndian.Uint32(b))
	}
	return 0
}

func (d *decoder) int64() int64 {
	if b := d.take(8); !d.failed {
		return int64(binary.BigEndian.Uint64(b))
	}
	return 0
}

// length returns the length of a buffer or vector, or -1 for null.
func (d *decoder) length() int {
	n := d.int32()
	if n < -1 {
		d.in = nil
		d.failed = true
		return 0
	}
	return int(n)
}

// buffer reads a byte buffer. The result shares memory with the input.
func (d *decoder) buffer() (data []byte, null bool) {
	n := d.length()
	return d.take(max(n, 0)), n < 0
}

// string reads a string, and returns "" for null. Like ZooKeeper, it replaces invalid UTF-8 with
// U+FFFD, which is not allowed in a path.
func (d *decoder) string() string {
	b, _ := d.buffer()
	return strings.ToValidUTF8(string(b), "\uFFFD")
}

func vector[T any](d *decoder, element func() T) (out []T) {
	for n := d.length(); n > 0 && !d.failed; n-- {
		out = append(out, element())
	}
	return out
}

func (d *decoder) acl() []znode.ACL {
	if len(d.lastACLBytes) > 0 && bytes.HasPrefix(d.in, d.lastACLBytes) {
		d.take(len(d.lastACLBytes))
		return d.lastACL
	}

	start := d.in
	d.lastACL = vector(d, func() znode.ACL {
		return znode.ACL{
			Permissions: znode.Permissions(d.int32()),
			Identity:    znode.Identity{Scheme: d.string(), ID: d.string()},
		}
	})

	d.lastACLBytes = start[:len(start)-len(d.in)]
	return d.lastACL
}

// encoder builds one frame, up to a size limit.
type encoder struct {
	out   []byte
	limit int
	// The need field is 0 while the frame fits within the limit. Once the limit is exceeded, the
	// frame is incomplete, and the field is a lower bound for the size of the complete frame.
	need int
	// If measuring is true, the encoder only counts buffers and strings, in the skipped field.
	measuring bool
	skipped   int
}

const lengthBytes = 4

func newEncoder() *encoder {
	return &encoder{out: make([]byte, lengthBytes, 128), limit: math.MaxInt32}
}

func (e *encoder) size() int { return len(e.out) + e.skipped }

// fits reports whether n more bytes can be appended.
func (e *encoder) fits(n int) bool {
	if e.need == 0 && e.size()+n > e.limit {
		e.need = e.size() + n
	}
	return e.need == 0
}

func (e *encoder) bool(v bool) {
	if v {
		e.out = append(e.out, 1)
	} else {
		e.out = append(e.out, 0)
	}
}

func (e *encoder) int32(v int32) { e.out = binary.BigEndian.AppendUint32(e.out, uint32(v)) }
func (e *encoder) int64(v int64) { e.out = binary.BigEndian.AppendUint64(e.out, uint64(v)) }

func (e *encoder) buffer(data []byte, null bool) {
	if null {
		e.int32(-1)
	} else {
		appendSized(e, data)
	}
}

func (e *encoder) string(s string) { appendSized(e, s) }

func appendSized[T string | []byte](e *encoder, data T) {
	switch {
	case !e.fits(lengthBytes + len(data)):
	case e.measuring:
		e.skipped += lengthBytes + len(data)
	default:
		e.int32(int32(len(data)))
		e.out = append(e.out, data...)
	}
}

func (e *encoder) strings(all iter.Seq[string]) {
	at := len(e.out)
	count := uint32(0)
	e.int32(0)
	for s := range all {
		e.string(s)
		if e.need > 0 {
			return
		}
		count++
	}
	binary.BigEndian.PutUint32(e.out[at:], count)
}

func (e *encoder) stat(s znode.Stat) {
	e.int64(int64(s.Czxid))
	e.int64(int64(s.Mzxid))
	e.int64(s.CreateTime)
	e.int64(s.UpdateTime)
	e.int32(s.Version)
	e.int32(s.ChildVersion)
	e.int32(s.ACLVersion)
	e.int64(int64(s.Owner))
	e.int32(s.DataLength)
	e.int32(s.Children)
	e.int64(int64(s.Pzxid))
}

// frame returns the finished frame.
func (e *encoder) frame() []byte {
	binary.BigEndian.PutUint32(e.out, uint32(len(e.out)-lengthBytes))
	return e.out
}
