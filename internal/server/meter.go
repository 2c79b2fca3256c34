package server

import (
	"cmp"
	"context"

	"github.com/stavedb/stave/catalog"
)

// Work is measured in visited rows, which take about 100 ns each.
const (
	// convertWork is the work of converting and encoding one row or bucket.
	convertWork = 16
	// freeWork is the work that a call may do without a slot, and turnWork is the length of a turn.
	freeWork, turnWork = 2048, 32_768
)

// paceRead waits for a slot if a response is about to convert many rows or buckets.
func (v view) paceRead(rows int) error {
	if convertWork*rows < freeWork || v.call.scanning {
		return nil
	}
	return v.call.startScan(v.ctx)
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

// watchPacer makes a watch a scan while it is catching up. It implements watch.Pacer.
type watchPacer struct {
	call *call
	ctx  context.Context //nolint:containedctx // the context of the watch's stream
}

// Filtering implements watch.Pacer.
func (p watchPacer) Filtering(changes int) error { return p.call.pace(p.ctx, changes) }

// Idle implements watch.Pacer.
func (p watchPacer) Idle() {
	p.call.stopScan()
	p.call.work = 0
}

// encodingWork returns the work of converting and encoding an event.
func encodingWork(ev *catalog.Event) int {
	n := len(ev.Changes)
	for _, c := range ev.Changes {
		switch row := cmp.Or(c.After, c.Before).(type) {
		case *catalog.Partition:
			n += row.Placement.Len()
		case *catalog.Table:
			n += row.Placement.Len()
		}
	}
	return convertWork * n
}

// chargeResponse charges n bytes for a response that is being built. The bytes are released by
// releaseResponse or when the call finishes. Only the sending goroutine may call chargeResponse.
func (c *call) chargeResponse(n int64) error {
	err := c.charge(n, c.responsePriority())
	if err == nil {
		c.building += n
	}
	return err
}

// releaseResponse releases everything that chargeResponse has charged.
func (c *call) releaseResponse() {
	c.memory.Shrink(c.building)
	c.building = 0
}
