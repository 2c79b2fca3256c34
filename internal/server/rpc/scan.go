package rpc

import (
	"context"
	"runtime"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/server"
)

// A scan is a call that visits or converts many rows, which takes milliseconds of CPU time. The Go
// scheduler has no priorities, so a burst of a thousand runnable scans would delay Raft's goroutines
// for long enough to cause an election. A scan therefore runs only while it holds one of a few
// slots. It gives up its slot during every send and after every turn of work, so scans take turns
// and a slow reader does not delay the others. It must not wait for anything else with a slot.

// scanSlots holds one semaphore per kind of call. Tablet servers need feeds to keep their leases,
// and routing needs reads, so neither waits behind lists and watches.
type scanSlots struct{ feeds, reads, streams chan struct{} }

func newScanSlots() scanSlots {
	n := max(2, runtime.GOMAXPROCS(0))
	return scanSlots{feeds: make(chan struct{}, n), reads: make(chan struct{}, n), streams: make(chan struct{}, n)}
}

func (c *Call) slots() chan struct{} {
	switch {
	case c.Method == pb.Placement_Feed_FullMethodName:
		return c.server.scans.feeds
	case c.info.IsServerStream && !c.info.IsClientStream:
		return c.server.scans.streams
	}
	return c.server.scans.reads
}

// startScan waits for a slot. The slot is released by stopScan, or when the handler returns. Only
// the call's handler may use the methods in this file.
func (c *Call) startScan(ctx context.Context) error {
	c.stopScan()
	slots := c.slots()
	select {
	case slots <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}

	c.scanning = true
	c.work = 0
	if len(slots) == cap(slots) {
		// Scans that wake each other stay in the scheduler's local queues, which take precedence over
		// the global queue, where goroutines woken by the network wait. Move behind those.
		runtime.Gosched()
	}
	return nil
}

// stopScan releases the call's slot, if it has one.
func (c *Call) stopScan() {
	if c.scanning {
		c.scanning = false
		<-c.slots()
	}
}

// Pace implements server.Meter. A turn is the time for which a call holds a slot.
func (c *Call) Pace(ctx context.Context, work int) error {
	c.work += work
	withinTurn := c.scanning && c.work < server.TurnWork
	if c.work < server.FreeWork || withinTurn {
		return nil
	}
	return c.startScan(ctx)
}

// Idle implements server.Meter.
func (c *Call) Idle() {
	c.stopScan()
	c.work = 0
}

// Scans returns the number of calls that hold a slot.
func (s *Server) Scans() int { return len(s.scans.feeds) + len(s.scans.reads) + len(s.scans.streams) }
