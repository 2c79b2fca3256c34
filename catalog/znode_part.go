package catalog

import (
	"fmt"
	"slices"

	"github.com/stavedb/stave/internal/codec"
)

// znodePartBytes is the size of the parts that WriteZnodes.Split returns.
const znodePartBytes = 512 << 10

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
	data, err := codec.Marshal(&c)
	if err != nil {
		return nil, fmt.Errorf("encode znode operations: %w", err)
	}
	chunks := slices.Collect(slices.Chunk(data, znodePartBytes))
	for i, chunk := range chunks {
		parts = append(parts, WriteZnodesPart{Number: uint32(i), Last: i == len(chunks)-1, Data: chunk})
	}
	parts[0].Reserve = uint32(max(partsSize(chunks), c.resultSize()))
	return parts, nil
}

// maxReserve is enough for the data and the results of the largest request.
const maxReserve = 2 * MaxZnodeDataBytes

func (tx *Txn) writeZnodesPart(c WriteZnodesPart) (Result, *Error) {
	if err := tx.checkZooKeeperSession(); err != nil {
		return Result{}, err
	}
	earlier, reserved := tx.client.Parts, tx.client.Reserved
	tx.discardParts()
	if c.Number == 0 {
		earlier, reserved = nil, c.Reserve
	}
	parts := append(slices.Clip(earlier), c.Data)
	switch size := partsSize(parts); {
	case int(c.Number) != len(earlier):
		return Result{}, reject(ErrInvalidArgument, "part %d of a znode write follows %d accepted parts",
			c.Number, len(earlier))
	case reserved > maxReserve || size > int64(reserved):
		return Result{}, rejectLimit(ErrTooLarge, maxReserve, uint64(reserved),
			"a znode write has reserved %d bytes, want %d to %d", reserved, size, maxReserve)
	case c.Number == 0:
		if err := tx.s.checkBulk(tx.client.Account, int64(reserved)); err != nil {
			return Result{}, err
		}
	}
	if !c.Last {
		tx.keepParts(parts, reserved)
		return Result{}, nil
	}
	var whole WriteZnodes
	data := slices.Concat(parts...)
	if tx.addWork(int64(len(data))); codec.Unmarshal(data, &whole) != nil {
		return Result{}, reject(ErrCorruptMessage, "cannot decode the %d parts of a znode write", len(parts))
	}
	res, err := tx.applyZnodeOps(whole)
	if err != nil && err.Code == ErrBusy && len(earlier) > 0 {
		tx.keepParts(earlier, reserved)
	}
	return res, err
}

func (c *Client) setParts(parts [][]byte, reserved uint32) {
	if c.Parts, c.Reserved, c.partsHash = parts, reserved, 0; len(parts) > 0 {
		c.partsHash = codec.Hash(&c.Parts)
	}
}

func (tx *Txn) keepParts(parts [][]byte, reserved uint32) {
	work, replaced := tx.work, tx.replaced // the parts are not copied, and no event retains them
	tx.updateClient(tx.client, func(row *Client) { row.setParts(parts, reserved) })
	tx.work, tx.replaced = work, replaced
}

// discardParts discards the incomplete write of the command's session, if there is one.
func (tx *Txn) discardParts() {
	if tx.client != nil && len(tx.client.Parts) > 0 {
		tx.keepParts(nil, 0)
	}
}
