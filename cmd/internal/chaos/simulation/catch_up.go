package simulation

import (
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
)

// maxCopyGap is the longest time between two entries that counts as copying. A round trip and its syncs take less.
const maxCopyGap = 100 * time.Millisecond

// catchUp measures how long a new member steadily copies the log that preceded it. That is the transfer time of its
// promotion, which takes seconds if the log is never compacted and its messages are shrunken. A stall does not count.
type catchUp struct {
	until catalog.Revision

	mu        sync.Mutex
	lastEntry time.Time
	spent     time.Duration
}

// recordEntry records that the member has applied a revision. The receiver may be nil.
func (c *catchUp) recordEntry(revision catalog.Revision) {
	if c == nil || revision > c.until {
		return
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if gap := time.Since(c.lastEntry); gap <= maxCopyGap {
		c.spent += gap
	}
	c.lastEntry = time.Now()
}

// take returns the time since the last call. The receiver may be nil.
func (c *catchUp) take() time.Duration {
	if c == nil {
		return 0
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	spent := c.spent
	c.spent = 0
	return spent
}
