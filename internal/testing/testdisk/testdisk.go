// Package testdisk injects disk faults into a node's log and stable store.
package testdisk

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/stavedb/stave/internal/consensus/raftlog"
)

// Mode names a common state of a disk.
type Mode string

// Modes.
const (
	Healthy  Mode = "good"
	Full     Mode = "full"      // writes fail with ENOSPC, but deletions succeed
	ReadOnly Mode = "read-only" // writes fail with EROFS
	Broken   Mode = "broken"    // writes fail with EIO, which soon makes the node exit
	Stalled  Mode = "stall"     // writes block
	// Frozen is like Stalled. A harness that gives the node its own file system freezes that instead.
	Frozen Mode = "frozen"
)

var modeErrors = map[Mode]error{
	Healthy: nil, Full: syscall.ENOSPC, ReadOnly: syscall.EROFS, Broken: syscall.EIO, Stalled: nil, Frozen: nil,
}

// Disk is a raftlog.Faults whose operations can hang, fail or be slow. The zero value is a healthy disk.
// Its methods are safe for concurrent use, and work in virtual time.
type Disk struct {
	mu       sync.Mutex    // protects the fields below
	repaired chan struct{} // closed when the current hang ends, or nil
	err      error
	syncTime time.Duration
	affected []raftlog.Op // nil means every write
	counts   Counts
}

// Counts contains the number of writes that faults have affected.
type Counts struct {
	Full, Stalled int64
	// Lost counts the writes that were in flight at a crash, and did not reach the file.
	Lost int64
}

// Counts returns the totals since the disk was created.
func (d *Disk) Counts() Counts {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.counts
}

// Set replaces the effects of Affect, Hang and Fail.
func (d *Disk) Set(m Mode) error {
	err, isKnown := modeErrors[m]
	if !isKnown {
		return fmt.Errorf("unknown disk mode %q", m)
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	d.err = err
	d.affected = []raftlog.Op{raftlog.OpOpen, raftlog.OpAppend, raftlog.OpSet, raftlog.OpMeta}
	if m != Full {
		d.affected = append(d.affected, raftlog.OpDelete)
	}
	d.setHungLocked(m == Stalled || m == Frozen)
	return nil
}

// Affect selects the operations to which Hang and Fail apply. By default, they apply to all but
// raftlog.OpOpen.
func (d *Disk) Affect(ops ...raftlog.Op) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.affected = ops
}

// Hang blocks operations until repair is called. Further calls to repair have no effect.
func (d *Disk) Hang() (repair func()) {
	d.setHung(true)
	return sync.OnceFunc(func() { d.setHung(false) })
}

func (d *Disk) setHung(isHung bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.setHungLocked(isHung)
}

func (d *Disk) setHungLocked(isHung bool) {
	wasHung := d.repaired != nil
	switch {
	case isHung && !wasHung:
		d.repaired = make(chan struct{})
	case wasHung && !isHung:
		close(d.repaired)
		d.repaired = nil
	}
}

// Fail makes operations fail with err, without writing anything, until repair is called.
func (d *Disk) Fail(err error) (repair func()) {
	d.setError(err)
	return func() { d.setError(nil) }
}

func (d *Disk) setError(err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.err = err
}

// SetSyncTime sets the duration of an fsync. An append takes one, and a write to the stable store two.
// The bytes reach the file when half of that time has passed.
func (d *Disk) SetSyncTime(syncTime time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.syncTime = syncTime
}

// The other operations take no time, because hashicorp/raft runs them under a lock, and virtual time does
// not advance while a goroutine waits for a lock.
var syncsPerOp = map[raftlog.Op]int{raftlog.OpAppend: 1, raftlog.OpSet: 2}

// Before implements raftlog.Faults.
func (d *Disk) Before(op raftlog.Op) error { return d.Until(nil).Before(op) }

// After implements raftlog.Faults.
func (d *Disk) After(op raftlog.Op) error { return d.Until(nil).After(op) }

// AwaitHalfSync waits for half of the sync time. It returns EIO as soon as the channel is closed.
func (d *Disk) AwaitHalfSync(crashed <-chan struct{}) error {
	return d.Until(crashed).After(raftlog.OpAppend)
}

// Until returns the disk as one process sees it. Once the channel is closed, no more bytes reach the files,
// so the writes in the first half of their sync are lost. Those writes and all later ones fail with EIO.
func (d *Disk) Until(crashed <-chan struct{}) raftlog.Faults {
	return access{disk: d, crashed: crashed}
}

type access struct {
	disk    *Disk
	crashed <-chan struct{}
}

func (a access) Before(op raftlog.Op) error {
	if a.hasCrashed() {
		return syscall.EIO
	}

	a.awaitHalfSync(op)
	for !a.hasCrashed() {
		repaired, err := a.disk.admit(op)
		if repaired == nil {
			return err
		}
		select {
		case <-repaired:
		case <-a.crashed:
		}
	}

	a.disk.mu.Lock()
	defer a.disk.mu.Unlock()
	a.disk.counts.Lost++
	return syscall.EIO
}

func (a access) After(op raftlog.Op) error {
	a.awaitHalfSync(op)
	if a.hasCrashed() {
		return syscall.EIO
	}
	return nil
}

func (a access) awaitHalfSync(op raftlog.Op) {
	a.disk.mu.Lock()
	duration := time.Duration(syncsPerOp[op]) * a.disk.syncTime / 2
	a.disk.mu.Unlock()

	if duration > 0 {
		select {
		case <-time.After(duration):
		case <-a.crashed:
		}
	}
}

func (a access) hasCrashed() bool {
	select {
	case <-a.crashed:
		return true
	default:
		return false
	}
}

// admit returns the result of an operation, or a channel to wait for before trying again.
func (d *Disk) admit(op raftlog.Op) (repaired <-chan struct{}, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()

	switch {
	case !d.isAffectedLocked(op):
		return nil, nil
	case d.repaired != nil:
		d.counts.Stalled++
		return d.repaired, nil
	case errors.Is(d.err, syscall.ENOSPC):
		d.counts.Full++
	}
	return nil, d.err
}

func (d *Disk) isAffectedLocked(op raftlog.Op) bool {
	if d.affected == nil {
		return op != raftlog.OpOpen
	}
	return slices.Contains(d.affected, op)
}

// AfterWrite is a raftlog.Faults that calls itself after each write, for example to count or delay it.
type AfterWrite func(raftlog.Op)

// Before implements raftlog.Faults.
func (AfterWrite) Before(raftlog.Op) error { return nil }

// After implements raftlog.Faults.
func (f AfterWrite) After(op raftlog.Op) error {
	f(op)
	return nil
}
