package state

import (
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"unicode/utf8"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/base/knob"
)

// znodePartBytes is the size of the parts that WriteZnodes.Split returns.
var znodePartBytes = knob.New("state.znodePartBytes", 512<<10, 64<<10)

// WriteZnodesPart carries one part of a large WriteZnodes command. A command is split into parts if
// it does not fit in a single log entry. The parts are buffered in the session's record, until the
// session sends a command that is not the next part. The last part executes the command and returns
// its result.
//
// A part that fails with ErrBusy must be retried. After any other error, all later parts are
// rejected too.
type WriteZnodesPart struct {
	// Number is the position of the part, starting at 0.
	Number uint32
	Last   bool
	// Reserve is set in the first part. It is the number of bytes that all parts need, or that the
	// result needs, whichever is larger. Writes that waited for room later could block each other.
	Reserve uint32
	Data    []byte
}

// Split encodes the command as parts, which must be submitted in order. It fails if a string is not
// valid UTF-8.
func (c WriteZnodes) Split() (parts []WriteZnodesPart, err error) {
	data, err := c.pack()
	if err != nil {
		return nil, fmt.Errorf("encode znode operations: %w", err)
	}
	chunks := slices.Collect(slices.Chunk(data, znodePartBytes.Get()))
	for i, chunk := range chunks {
		parts = append(parts, WriteZnodesPart{Number: uint32(i), Last: i == len(chunks)-1, Data: chunk})
	}
	parts[0].Reserve = uint32(max(partsSize(chunks), c.resultSize()))
	return parts, nil
}

// Flags of a packed operation.
const (
	opNullData = 1 << iota
	opOwnACL   // an ACL follows the operation
	opSameACL  // the operation has the latest ACL that was packed
)

// pack returns the identities in MessagePack, followed by the operations as varints and bytes.
// Decoding 65,536 operations through reflection would take longer than executing them.
func (c *WriteZnodes) pack() ([]byte, error) {
	buf, err := codec.Marshal(&c.Identities)
	if err != nil {
		return nil, err
	}

	buf = binary.AppendVarint(buf, int64(len(c.Ops)))
	var acl []znode.ACL
	for i := range c.Ops {
		op := &c.Ops[i]
		flags := int64(0)
		if !utf8.ValidString(op.Path) {
			return nil, fmt.Errorf("the path of operation %d is not valid UTF-8", i)
		}
		if op.NullData {
			flags |= opNullData
		}
		if len(op.ACL) > 0 && slices.Equal(op.ACL, acl) {
			flags |= opSameACL
		} else if len(op.ACL) > 0 {
			flags |= opOwnACL
		}

		for _, n := range [...]int64{flags, int64(op.Type), int64(op.Version), int64(op.Mode), op.TTL} {
			buf = binary.AppendVarint(buf, n)
		}

		buf = append(binary.AppendVarint(buf, int64(len(op.Path))), op.Path...)
		buf = append(binary.AppendVarint(buf, int64(len(op.Data))), op.Data...)
		if flags&opOwnACL != 0 {
			acl = op.ACL
			buf, err = codec.Append(buf, &acl)
			if err != nil {
				return nil, err
			}
		}
	}
	return buf, nil
}

// unpack decodes the output of pack, and reports whether it is valid. The result shares no memory
// with data.
func (c *WriteZnodes) unpack(data []byte) bool {
	v := opReader{data: data}
	v.decode(&c.Identities)
	count := v.readNumber(0, int64(min(len(data), znode.MaxOps)))
	c.Ops = make([]znode.Op, count)

	var acl []znode.ACL
	for i := 0; i < len(c.Ops) && !v.failed; i++ {
		op := &c.Ops[i]
		flags := v.readNumber(0, opSameACL|opNullData)
		op.Type = znode.OpType(v.readNumber(0, math.MaxUint8))
		op.Version = int32(v.readNumber(math.MinInt32, math.MaxInt32))
		op.Mode = znode.CreateMode(v.readNumber(math.MinInt32, math.MaxInt32))
		op.TTL = v.readNumber(math.MinInt64, math.MaxInt64)
		op.NullData = flags&opNullData != 0
		op.Path = string(v.readBytes())
		op.Data = append([]byte(nil), v.readBytes()...)
		if !utf8.ValidString(op.Path) {
			return false
		}

		if flags&opOwnACL != 0 {
			acl = nil
			v.decode(&acl)
		}
		if flags&(opOwnACL|opSameACL) != 0 {
			op.ACL = acl
		}
	}
	return !v.failed && v.offset == len(data)
}

// readBytes reads a length and that many bytes.
func (v *opReader) readBytes() []byte {
	n := int(v.readNumber(0, math.MaxInt32))
	if v.failed || n > len(v.data)-v.offset {
		v.failed = true
		return nil
	}
	v.offset += n
	return v.data[v.offset-n : v.offset]
}

// decode reads a MessagePack value.
func (v *opReader) decode(into any) {
	rest, err := codec.Decode(v.data[v.offset:], into)
	v.offset = len(v.data) - len(rest)
	if err != nil {
		v.failed = true
	}
}

// maxReserve is enough for the data and the results of the largest request.
const maxReserve = 2 * znode.MaxDataBytes

func (tx *Txn) writeZnodesPart(c WriteZnodesPart) (catalog.Result, *catalog.Error) {
	if err := tx.checkZooKeeperSession(); err != nil {
		return catalog.Result{}, err
	}

	earlier := tx.client.Parts
	reserved := tx.client.Reserved
	tx.discardParts()
	if c.Number == 0 {
		earlier = nil
		reserved = c.Reserve
	}

	parts := append(slices.Clip(earlier), c.Data)
	switch size := partsSize(parts); {
	case int(c.Number) != len(earlier):
		return catalog.Result{}, reject(catalog.ErrInvalidArgument, "part %d of a znode write follows %d accepted parts",
			c.Number, len(earlier))
	case reserved > maxReserve || size > int64(reserved):
		return catalog.Result{}, rejectLimit(catalog.ErrTooLarge, maxReserve, uint64(reserved),
			"a znode write has reserved %d bytes, want %d to %d", reserved, size, maxReserve)
	case c.Number == 0:
		if err := tx.state.checkBulk(tx.client.Account, int64(reserved)); err != nil {
			return catalog.Result{}, err
		}
	}

	if !c.Last {
		tx.keepParts(parts, reserved)
		return catalog.Result{}, nil
	}

	var whole WriteZnodes
	data := slices.Concat(parts...)
	tx.addWork(int64(len(data)))
	if !whole.unpack(data) {
		return catalog.Result{}, reject(catalog.ErrCorruptMessage, "cannot decode the %d parts of a znode write", len(parts))
	}

	res, err := tx.applyZnodeOps(whole)
	if err != nil && err.Code == catalog.ErrBusy && len(earlier) > 0 {
		tx.keepParts(earlier, reserved)
	}
	return res, err
}

func (c *Client) setParts(parts [][]byte, reserved uint32) {
	c.Parts = parts
	c.Reserved = reserved
	c.partsHash = 0
	if len(parts) > 0 {
		c.partsHash = codec.Hash(&c.Parts)
	}
}

func (tx *Txn) keepParts(parts [][]byte, reserved uint32) {
	// The parts are not copied, and no event retains them, so the update counts toward neither total.
	work := tx.work
	replaced := tx.replaced
	tx.updateClient(tx.client, func(row *Client) { row.setParts(parts, reserved) })
	tx.work = work
	tx.replaced = replaced
}

// discardParts discards the incomplete write of the command's session, if there is one.
func (tx *Txn) discardParts() {
	if tx.client != nil && len(tx.client.Parts) > 0 {
		tx.keepParts(nil, 0)
	}
}

// opReader reads packed operations. On an invalid value, it sets the failed field and returns 0.
type opReader struct {
	data   []byte
	offset int
	failed bool
}

func (v *opReader) readNumber(low, high int64) int64 {
	n, size := binary.Varint(v.data[v.offset:])
	if v.failed || size <= 0 || n < low || n > high {
		v.failed = true
		return 0
	}
	v.offset += size
	return n
}
