package server

import (
	"strconv"

	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/catalog"
)

// chunkBytes is the approximate size of a chunk of a list.
const chunkBytes = 64 << 10

// chunks collects the rows of a list and sends them in messages of bounded size. It sends at least
// one message, so that the caller gets the header.
type chunks[R proto.Message] struct {
	// limit is the maximum number of rows; 0: all.
	limit uint64
	// send sends the rows of a chunk. next is the key of the row after them, where the next page
	// begins. It is empty if no row follows.
	send  func(rows []R, next string) error
	rows  []R
	bytes int
	added uint64
	sent  bool
	err   error
}

// add adds a row with its key, and reports whether more rows are wanted.
func (c *chunks[R]) add(key string, row R) bool {
	full := c.limit > 0 && c.added == c.limit
	if full || c.bytes >= chunkBytes {
		c.flush(key)
	}
	if full || c.err != nil {
		return false
	}
	c.rows = append(c.rows, row)
	c.bytes += proto.Size(row) + 4
	c.added++
	return true
}

func (c *chunks[R]) flush(next string) {
	c.err = c.send(c.rows, next)
	c.rows, c.bytes, c.sent = nil, 0, true
}

// end sends the remaining rows.
func (c *chunks[R]) end() error {
	if c.err == nil && (len(c.rows) > 0 || !c.sent) {
		c.flush("")
	}
	return c.err
}

// firstID parses the first id of a list page; empty: 0.
func firstID(from string, bits int) (int64, error) {
	if from == "" {
		return 0, nil
	}
	id, err := strconv.ParseInt(from, 10, bits)
	if err != nil || id < 0 {
		return 0, refuse(catalog.ErrInvalidArgument, "from is %.64q, want an id", from)
	}
	return id, nil
}
