package zkdata

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"strings"

	"github.com/stavedb/stave/catalog/znode"
)

// decoder reads Jute, ZooKeeper's big-endian encoding, and never reads ahead. After the first error,
// all methods return zero values. If the input ends early, the error is io.ErrUnexpectedEOF.
type decoder struct {
	r       io.Reader
	offset  int64
	err     error
	scratch [8]byte
}

// fail records the first error together with the current offset.
func (d *decoder) fail(format string, args ...any) {
	if d.err == nil {
		d.err = fmt.Errorf("offset %d: %w", d.offset, fmt.Errorf(format, args...))
	}
}

func (d *decoder) fill(b []byte) []byte {
	if d.err == nil {
		n, err := io.ReadFull(d.r, b)
		d.offset += int64(n)
		if err == nil {
			return b
		}
		if err == io.EOF {
			err = io.ErrUnexpectedEOF
		}
		d.fail("%w", err)
	}

	clear(b)
	return b
}

func (d *decoder) bool() bool       { return d.fill(d.scratch[:1])[0] != 0 }
func (d *decoder) int32() int32     { return int32(binary.BigEndian.Uint32(d.fill(d.scratch[:4]))) }
func (d *decoder) int64() int64     { return int64(binary.BigEndian.Uint64(d.fill(d.scratch[:]))) }
func (d *decoder) zxid() znode.Zxid { return znode.Zxid(d.int64()) }
func (d *decoder) string() string   { return string(d.buffer()) }

// length reads the length of a buffer or vector, which is -1 for null.
func (d *decoder) length() int {
	n := d.int32()
	if n < -1 {
		d.fail("invalid length %d", n)
	}
	if d.err != nil {
		return -1
	}
	return int(n)
}

// each calls element once for each element of a vector.
func (d *decoder) each(element func()) {
	for n := d.length(); n > 0 && d.err == nil; n-- {
		element()
	}
}

// buffer returns nil for null. The length is untrusted, so a large buffer grows as its bytes arrive.
func (d *decoder) buffer() []byte {
	n := d.length()
	if n < 0 {
		return nil
	}

	b := d.fill(make([]byte, min(n, 4096)))
	for len(b) < n && d.err == nil {
		grown := make([]byte, len(b)+min(len(b), n-len(b)))
		d.fill(grown[copy(grown, b):])
		b = grown
	}

	if d.err != nil {
		return nil
	}
	return b
}

func (d *decoder) path() string {
	path := d.string()
	d.checkPath(path)
	return path
}

// checkPath requires only what the tree relies on. Whether Stave accepts a name is up to the caller.
func (d *decoder) checkPath(path string) {
	if path != "/" && (!strings.HasPrefix(path, "/") || strings.HasSuffix(path, "/") || strings.Contains(path, "//")) {
		d.fail("invalid path %.100q", path)
	}
}

func (d *decoder) acl() (acl []znode.ACL) {
	d.each(func() {
		acl = append(acl, znode.ACL{
			Permissions: znode.Permissions(d.int32()), Identity: znode.Identity{Scheme: d.string(), ID: d.string()},
		})
	})
	return acl
}

func decoderOf(b []byte) *decoder { return &decoder{r: bytes.NewReader(b)} }

// encoder appends values in the Jute encoding.
type encoder []byte

func (e encoder) int32(values ...int32) encoder {
	for _, v := range values {
		e = binary.BigEndian.AppendUint32(e, uint32(v))
	}
	return e
}

func (e encoder) int64(values ...int64) encoder {
	for _, v := range values {
		e = binary.BigEndian.AppendUint64(e, uint64(v))
	}
	return e
}

func (e encoder) string(s string) encoder { return append(e.int32(int32(len(s))), s...) }

func (e encoder) buffer(b []byte) encoder {
	if b == nil {
		return e.int32(-1)
	}
	return append(e.int32(int32(len(b))), b...)
}

func (e encoder) acl(acl []znode.ACL) encoder {
	e = e.int32(int32(len(acl)))
	for _, a := range acl {
		e = e.int32(int32(a.Permissions)).string(a.Identity.Scheme).string(a.Identity.ID)
	}
	return e
}
