package zookeeper

import (
	"bytes"
	"io"
	"math"
	"sync"
	"time"

	"github.com/stavedb/stave/internal/base/admission"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/zookeeper/jute"
)

const (
	// maxReadAhead limits the input that all delayed connections have read ahead, in bytes. One account's share
	// holds the largest request. It is not part of the request budget, which those connections may be waiting for.
	maxReadAhead = 32 << 20
	// readAheadBytes is the size of one read, and chunkOverhead is the additional memory for keeping its result.
	readAheadBytes = 4 << 10
	chunkOverhead  = 64
)

// inbox is the input of a session. It counts the pings as they arrive, so that each of them gets exactly one
// response, whether in its turn or earlier.
type inbox struct {
	// memory is the reservation for chunks.
	memory *admission.Reservation
	// stirred is signaled when a ping arrives or the connection pauses.
	stirred chan struct{}

	// reading is a semaphore that protects the fields from here to skip.
	reading chan struct{}
	source  io.Reader
	err     error  // the error of source, which follows the chunks
	header  []byte // the part of the current frame's header that has arrived
	skip    int64  // the number of bytes before the next header

	mu     sync.Mutex // protects the fields below
	chunks [][]byte   // the input that has been read ahead
	// Pings are numbered from 1. These are the last one that has arrived, and the last one with a response.
	arrived, answered int
}

func newInbox(source io.Reader, memory *admission.Reservation) *inbox {
	return &inbox{source: source, memory: memory, stirred: make(chan struct{}, 1), reading: make(chan struct{}, 1)}
}

// Read implements io.Reader.
func (b *inbox) Read(p []byte) (int, error) {
	if n := b.readChunk(p); n > 0 {
		return n, nil
	}

	b.reading <- struct{}{}
	defer func() { <-b.reading }()

	if n := b.readChunk(p); n > 0 { // readAhead was waiting for it
		return n, nil
	}
	return b.readSource(p)
}

func (b *inbox) readChunk(p []byte) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.chunks) == 0 {
		return 0
	}

	n := copy(p, b.chunks[0])
	b.chunks[0] = b.chunks[0][n:]
	b.memory.Shrink(int64(n))
	if len(b.chunks[0]) == 0 {
		b.chunks[0] = nil
		b.chunks = b.chunks[1:]
		b.memory.Shrink(chunkOverhead)
	}
	return n
}

// readSource reads from the socket. The caller must hold the semaphore.
func (b *inbox) readSource(p []byte) (n int, err error) {
	if b.err == nil {
		n, b.err = b.source.Read(p)
		b.countPings(p[:n])
	}
	return n, b.err
}

// countPings follows the frames through the next part of the input.
func (b *inbox) countPings(data []byte) {
	const headerBytes = lengthBytes + requestHeaderBytes
	for int64(len(data)) > b.skip {
		data = data[b.skip:]
		b.skip = 0

		n := min(len(data), headerBytes-len(b.header))
		b.header = append(b.header, data[:n]...)
		data = data[n:]
		if len(b.header) < headerBytes {
			return
		}

		size, _, op := decodeHeader(b.header)
		b.header = b.header[:0]
		b.skip = size - requestHeaderBytes
		if b.skip < 0 { // the connection closes at this frame
			b.skip = math.MaxInt64
		} else if op == opPing {
			b.addPing()
		}
	}
	b.skip -= int64(len(data))
}

// decodeHeader decodes the length prefix and the header of a request.
func decodeHeader(header []byte) (size int64, xid int32, op opcode) {
	d := jute.NewDecoder(header)
	size = int64(d.ReadInt32())
	xid = d.ReadInt32()
	return size, xid, opcode(d.ReadInt32())
}

func (b *inbox) addPing() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.arrived++
	signal(b.stirred)
}

func (b *inbox) hasUnansweredPings() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.answered < b.arrived
}

// claimPings returns how many of the pings up to the given number have no response yet. The caller must send those.
func (b *inbox) claimPings(last int) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	n := max(0, min(last, b.arrived)-b.answered)
	b.answered += n
	return n
}

// readAhead waits for more input and keeps it for Read. It returns false if the input has ended, there is no
// memory for it, or Read is already waiting for it. It also returns false if a ping needs a response first.
func (b *inbox) readAhead() bool {
	select {
	case b.reading <- struct{}{}:
		defer func() { <-b.reading }()
	default:
		return false
	}

	if b.hasUnansweredPings() {
		return false
	}
	if err := b.memory.Grow(readAheadBytes+chunkOverhead, admission.Normal); err != nil {
		return false
	}

	buffer := make([]byte, readAheadBytes)
	n, _ := b.readSource(buffer) // Read returns the error after the chunks
	b.memory.Shrink(int64(readAheadBytes - n))
	if n == 0 {
		b.memory.Shrink(chunkOverhead)
		return false
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	b.chunks = append(b.chunks, bytes.Clone(buffer[:n]))
	return true
}

// respondToPing responds to a ping in its turn, unless overtakeDelays has done so already.
func (c *conn) respondToPing(r *request) error {
	c.executedPings++
	if c.inbox.claimPings(c.executedPings) == 0 {
		c.pending.Add(-1)
		signal(c.responded)
		return nil
	}

	r.xid = xidPing
	return c.read(r)
}

// overtakeDelays responds to pings out of turn while a request is late, so that the client keeps its connection.
// If the connection is paused, it reads ahead to find them.
func (c *conn) overtakeDelays() error {
	// A client expects the response to a ping within a third of the timeout, which must also cover a renewal.
	late := c.lease.timeout / 8
	for {
		for !c.paused.Load() && !c.inbox.hasUnansweredPings() {
			select {
			case <-c.inbox.stirred:
			case <-c.ctx.Done():
				return nil
			}
		}

		wait := late - c.currentDelay()
		if wait <= 0 {
			if c.overtake() {
				continue
			}
			wait = late
		}
		if err := platform.Sleep(c.ctx, wait); err != nil {
			return err
		}
	}
}

// overtake responds to the pings that have arrived, or else reads ahead. It reports whether it made progress.
func (c *conn) overtake() bool {
	if !c.isAuthorized() {
		return false
	}
	if n := c.inbox.claimPings(math.MaxInt); n > 0 {
		c.out.ping(n)
		return true
	}
	if c.paused.Load() && c.inbox.readAhead() {
		c.lease.touch()
		return true
	}
	return false
}

// currentDelay returns how long the oldest request without a response has waited, to be read or to be executed.
func (c *conn) currentDelay() (delay time.Duration) {
	if c.paused.Load() {
		delay = time.Since(*c.pausedAt.Load())
	}
	if r := c.executing.Load(); r != nil {
		delay = max(delay, time.Since(r.received))
	}
	return delay
}
