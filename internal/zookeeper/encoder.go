package zookeeper

import (
	"encoding/binary"
	"iter"
	"math"

	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/zookeeper/jute"
)

// encoder builds one frame, up to a size limit.
type encoder struct {
	out   jute.Record
	limit int
	// need is 0 while the frame fits within the limit. Once the limit is exceeded, the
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

// fits reports whether n more bytes can be appended. If not, it sets e.need.
func (e *encoder) fits(n int) bool {
	if e.need == 0 && e.size()+n > e.limit {
		e.need = e.size() + n
	}
	return e.need == 0
}

func (e *encoder) bool(v bool) { e.out = e.out.Bool(v) }

func (e *encoder) int32(v int32) { e.out = e.out.Int32(v) }
func (e *encoder) int64(v int64) { e.out = e.out.Int64(v) }

func (e *encoder) buffer(data []byte, null bool) {
	if null {
		e.out = e.out.Buffer(nil)
	} else if e.admit(len(data)) {
		e.out = jute.AppendBuffer(e.out, data)
	}
}

func (e *encoder) string(s string) {
	if e.admit(len(s)) {
		e.out = e.out.String(s)
	}
}

// admit accounts for a buffer or string of n bytes, and reports whether the caller must append it.
func (e *encoder) admit(n int) bool {
	if !e.fits(lengthBytes + n) {
		return false
	}
	if e.measuring {
		e.skipped += lengthBytes + n
		return false
	}
	return true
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
