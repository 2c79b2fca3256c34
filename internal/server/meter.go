package server

import (
	"cmp"
	"context"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
)

// Meter accounts for the memory and CPU time of one call. It is the only way in which handlers
// take part in admission control. The transport charges for the call itself, its requests and its
// encoded responses, and releases everything when the call finishes.
//
// Release is safe for concurrent use, and so are Charge and AwaitStart on a client stream. Only the goroutine
// that sends the call's responses may use the other methods.
type Meter interface {
	// Charge reserves n bytes of memory, or returns BUSY or TOO_LARGE.
	Charge(n int64) error
	// Release returns n bytes that were charged.
	Release(n int64)
	// AwaitStart waits until the node has the CPU time to start a batch of a client stream. It fails if ctx is done
	// or the deadline passes first. The zero deadline never passes.
	AwaitStart(ctx context.Context, deadline time.Time) error
	// IsStarved reports whether the node has recently had work, but only a small fraction of a CPU.
	IsStarved() bool
	// InputDelay returns how long the latest input of the call's connection has waited to be parsed.
	InputDelay() time.Duration
	// Pace records work that the call is about to do. After FreeWork, and then after every
	// TurnWork, it waits for a turn. Until the next send or Idle, the call must not block.
	Pace(ctx context.Context, work int) error
	// Idle ends the call's turn, if it has one.
	Idle()
	// Pin records that the call keeps st in memory, in place of any earlier state. Pin(nil) removes
	// the record. The transport may abort a call that keeps a state for too long.
	Pin(st *state.State)
}

// Work is measured in visited rows, which take about 100 ns each.
const (
	// convertWork is the work of converting and encoding one row or bucket.
	convertWork = 16
	// FreeWork is the work that a call may do without a turn.
	FreeWork = 2048
	// TurnWork is the length of a turn.
	TurnWork = 32_768
)

// Estimates of the memory that messages use.
const (
	// ItemBytes is the charge for one command or read on a shared stream, including a small
	// response.
	ItemBytes = 1 << 10
	// ValueBytes is the minimum charge for a nested message. It covers both the decoded message and
	// the catalog struct that it is converted to. An empty message takes only two bytes on the wire.
	ValueBytes = 256
	// Copies is the ratio of a request's memory use to its encoded size. It accounts for the
	// decoded message, the command and the log entry.
	Copies = 4
	// ObjectFactor is the ratio between a response's in-memory size, as Go objects, and its encoded
	// size. It is based on bucket lists, which are the worst case.
	ObjectFactor = 8
)

// paceRead waits for a turn if a response is about to convert many rows or buckets.
func (v view) paceRead(rows int) error {
	if convertWork*rows < FreeWork || v.call.Meter == nil {
		return nil
	}
	return v.call.Meter.Pace(v.ctx, convertWork*rows)
}

// scan waits for a turn for the stream in ctx, and runs f.
func scan(ctx context.Context, f func() error) error {
	m := CallOf(ctx).Meter
	if err := m.Pace(ctx, TurnWork); err != nil {
		return err
	}
	defer m.Idle()
	return f()
}

// watchPacer makes a watch take turns while it is catching up. It implements watch.Pacer.
type watchPacer struct {
	Meter
	ctx context.Context // the context of the watch's stream
}

// Filtering implements watch.Pacer.
func (p watchPacer) Filtering(changes int) error { return p.Pace(p.ctx, changes) }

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

// ChargeResponse charges n bytes for a response that is being built. The bytes are released by
// ReleaseResponse or when the call finishes. Only the sending goroutine may call ChargeResponse.
func (c *Call) ChargeResponse(n int64) error {
	if c.Meter == nil {
		return nil
	}
	if err := c.Meter.Charge(n); err != nil {
		return err
	}
	c.responseBytes += n
	return nil
}

// ReleaseResponse releases everything that ChargeResponse has charged.
func (c *Call) ReleaseResponse() {
	c.Meter.Release(c.responseBytes)
	c.responseBytes = 0
}
