package call

import (
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/connection"
)

// State is a snapshot of a caller, for tests.
type State struct {
	Pool connection.State
	// Client is the ID of the current registration, or 0 if there is none. Registrations is the
	// number of times that the client has registered.
	Client        catalog.ClientID
	Registrations uint64
	// Open is the number of allocated sequence numbers above Watermark. New writes block when Open
	// reaches 4,096.
	Open, Watermark uint64
	// Queued is the number of batched commands that are waiting to be sent. Sent is the number that
	// are waiting for a response.
	Queued, Sent int64
	// ReadsQueued and ReadsSent are the equivalents of Queued and Sent for batched reads.
	ReadsQueued, ReadsSent int64
	// Pending is the number of writes whose outcome is not known yet.
	Pending int
}

// State returns the current state of the caller.
func (c *Caller) State() State {
	s := State{
		Pool:   c.pool.State(),
		Queued: c.commands.queued.Load(), Sent: c.commands.sent.Load(),
		ReadsQueued: c.reads.queued.Load(), ReadsSent: c.reads.sent.Load(),
		Pending: c.results.countPending(),
	}

	var reg *registration
	reg, s.Registrations = c.registrar.latest()
	if reg != nil {
		s.Client = reg.id
		s.Open, s.Watermark = reg.window()
	}
	return s
}

// latest returns the current registration, or nil, and the number of registrations so far.
func (s *registrar) latest() (reg *registration, count uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.current, s.count
}

func (s *outcomes) countPending() (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, o := range s.byID {
		if o.isPending() {
			n++
		}
	}
	return n
}
