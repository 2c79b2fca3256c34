package cluster

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/stavedb/stave/internal/consensus/raftlog"
)

// DiskMode selects the fault that a disk injects.
type DiskMode string

// Disk modes.
const (
	DiskHealthy  DiskMode = "good"
	DiskFull     DiskMode = "full"      // appends fail with ENOSPC without writing anything
	DiskReadOnly DiskMode = "read-only" // every write fails with EROFS
	DiskBroken   DiskMode = "broken"    // every write fails with EIO, which soon makes the node exit
	DiskStall    DiskMode = "stall"     // appends block until the mode changes
	// DiskFrozen freezes the node's file system. It acts like DiskStall if the node has no separate
	// file system.
	DiskFrozen DiskMode = "frozen"
)

// Disk injects disk faults. It implements raftnode.Faults.
type Disk struct {
	mu            sync.Mutex
	mode          DiskMode
	changed       chan struct{} // closed by the next call to Set
	full, stalled atomic.Int64
}

// NewDisk returns a disk without faults.
func NewDisk() *Disk { return &Disk{mode: DiskHealthy, changed: make(chan struct{})} }

// Set changes the mode and wakes up any blocked writes.
func (d *Disk) Set(m DiskMode) error {
	all := []DiskMode{DiskHealthy, DiskFull, DiskReadOnly, DiskBroken, DiskStall, DiskFrozen}
	if !slices.Contains(all, m) {
		return fmt.Errorf("disk mode %q: want one of %v", m, all)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mode = m
	close(d.changed)
	d.changed = make(chan struct{})
	return nil
}

// Before implements raftnode.Faults.
func (d *Disk) Before(op raftlog.Op) error {
	counted := false
	for {
		d.mu.Lock()
		mode := d.mode
		changed := d.changed
		d.mu.Unlock()

		switch {
		case mode == DiskFull && op != raftlog.OpDelete:
			d.full.Add(1)
			return syscall.ENOSPC
		case mode == DiskReadOnly:
			return syscall.EROFS
		case mode == DiskBroken:
			return syscall.EIO
		case mode == DiskStall || mode == DiskFrozen:
			if !counted {
				d.stalled.Add(1)
				counted = true
			}
			<-changed
		default:
			return nil
		}
	}
}

// After implements raftnode.Faults.
func (d *Disk) After(raftlog.Op) error { return nil }

// Clock is a raftnode.Clock whose wall time can jump.
type Clock struct {
	origin time.Time
	offset atomic.Int64
}

// NewClock returns a clock with the correct time.
func NewClock() *Clock { return &Clock{origin: time.Now()} }

// Jump moves the wall clock.
func (c *Clock) Jump(by time.Duration) { c.offset.Add(int64(by)) }

// Wall implements raftnode.Clock.
func (c *Clock) Wall() time.Time { return time.Now().Add(time.Duration(c.offset.Load())) }

// Monotonic implements raftnode.Clock.
func (c *Clock) Monotonic() time.Duration { return time.Since(c.origin) }
