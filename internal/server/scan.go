package server

import (
	"cmp"
	"context"
	"runtime"

	"github.com/stavedb/stave/catalog"
)

// A scan is a stream that converts a state, or a large event, to messages. Each message takes
// milliseconds of CPU time. The Go scheduler has no priorities, so a burst of a thousand runnable
// scans would delay Raft's goroutines for long enough to cause an election. A scan therefore runs
// only while it holds one of a few slots. It gives up its slot during every send, so scans take
// turns and a slow reader does not delay the others. Nothing else may block while it holds a slot.

// newScanSlots returns the semaphore for scans. It has at least two slots, so that one scan that
// finds few rows to send does not block all others.
func newScanSlots() chan struct{} { return make(chan struct{}, max(2, runtime.GOMAXPROCS(0))) }

// startScan waits for a slot. The slot is released by stopScan, or when the handler returns. Only
// the call's handler may use these two methods.
func (c *call) startScan(ctx context.Context) error {
	select {
	case c.server.scans <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	c.scanning = true
	if len(c.server.scans) == cap(c.server.scans) {
		// Scans that wake each other stay in the scheduler's local queues, which take precedence over
		// the global queue, where goroutines woken by the network wait. Move behind those.
		runtime.Gosched()
	}
	return nil
}

// stopScan releases the call's slot, if it has one.
func (c *call) stopScan() {
	if c.scanning {
		c.scanning = false
		<-c.server.scans
	}
}

// scan runs f as a scan of the stream in ctx.
func scan(ctx context.Context, f func() error) error {
	c := callOf(ctx)
	if err := c.startScan(ctx); err != nil {
		return err
	}
	defer c.stopScan()
	return f()
}

// largeEvent is the number of rows and buckets at which encoding an event counts as a scan.
const largeEvent = 128

func isLarge(ev *catalog.Event) bool {
	n := len(ev.Changes)
	for i := 0; i < len(ev.Changes) && n < largeEvent; i++ {
		switch row := cmp.Or(ev.Changes[i].After, ev.Changes[i].Before).(type) {
		case *catalog.Partition:
			n += row.Placement.Len()
		case *catalog.Table:
			n += row.Placement.Len()
		}
	}
	return n >= largeEvent
}
