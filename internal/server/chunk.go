package server

import (
	"strconv"

	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/knob"
)

// chunkBytes is the approximate size of one message of a list response.
var chunkBytes = knob.New("server.chunkBytes", 64<<10, 1)

// chunker collects the rows of a list and sends them in messages of limited size. It always sends
// at least one message, so that the client receives the response header.
type chunker[R proto.Message] struct {
	// limit is the maximum number of rows. Zero means no limit.
	limit uint64
	// send sends one chunk. Its "next" argument is the key of the first row after the
	// chunk, or "" if there are no more rows. The next page starts at that key.
	send  func(rows []R, next string) error
	rows  []R
	bytes int
	added uint64
	sent  bool
	err   error
}

// add appends a row under the given key. It returns false if the list accepts no more rows, because
// the limit was reached or a send failed.
func (c *chunker[R]) add(key string, row R) bool {
	full := c.limit > 0 && c.added == c.limit
	if full || c.bytes >= chunkBytes.Get() {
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

func (c *chunker[R]) flush(next string) {
	rows := c.rows
	c.rows = nil // do not retain the rows while the send blocks
	c.bytes = 0
	c.sent = true
	c.err = c.send(rows, next)
}

// finish sends the remaining rows.
func (c *chunker[R]) finish() error {
	if c.err != nil {
		return c.err
	}
	if len(c.rows) > 0 || !c.sent {
		c.flush("")
	}
	return c.err
}

// parseFirstID parses the ID at which a list page starts. An empty string means 0.
func parseFirstID(from string, bits int) (int64, error) {
	if from == "" {
		return 0, nil
	}
	id, err := strconv.ParseInt(from, 10, bits)
	if err != nil || id < 0 {
		return 0, Reject(catalog.ErrInvalidArgument, "from is %.64q, must be a non-negative integer ID", from)
	}
	return id, nil
}
