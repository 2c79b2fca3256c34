// Package testdisk injects disk faults into a node's log and stable store.
package testdisk

import (
	"slices"
	"sync"
	"time"

	"github.com/stavedb/stave/internal/consensus/raftlog"
)

// Disk is a raftlog.Faults whose operations can hang, fail or be slow. The zero value is a healthy disk.
// Its methods are safe for concurrent use, and work in virtual time.
type Disk struct {
	mu       sync.Mutex    // protects the fields below
	repaired chan struct{} // closed when the current hang ends, or nil
	err      error
	syncTime time.Duration
	affected []raftlog.Op // nil means every write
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
	d.mu.Lock()
	defer d.mu.Unlock()

	repaired := make(chan struct{})
	d.repaired = repaired
	return sync.OnceFunc(func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.repaired = nil
		close(repaired)
	})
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
func (d *Disk) SetSyncTime(syncTime time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.syncTime = syncTime
}

var syncsPerOp = map[raftlog.Op]int{raftlog.OpAppend: 1, raftlog.OpSet: 2}

// Before implements raftlog.Faults.
func (d *Disk) Before(op raftlog.Op) error {
	d.mu.Lock()
	delay := time.Duration(syncsPerOp[op]) * d.syncTime
	affected := d.isAffectedLocked(op)
	repaired := d.repaired
	err := d.err
	d.mu.Unlock()

	time.Sleep(delay)
	if !affected {
		return nil
	}
	if repaired != nil {
		<-repaired
	}
	return err
}

func (d *Disk) isAffectedLocked(op raftlog.Op) bool {
	if d.affected == nil {
		return op != raftlog.OpOpen
	}
	return slices.Contains(d.affected, op)
}

// After implements raftlog.Faults.
func (*Disk) After(raftlog.Op) error { return nil }

// AfterWrite is a raftlog.Faults that calls itself after each write, for example to count or delay it.
type AfterWrite func(raftlog.Op)

// Before implements raftlog.Faults.
func (AfterWrite) Before(raftlog.Op) error { return nil }

// After implements raftlog.Faults.
func (f AfterWrite) After(op raftlog.Op) error {
	f(op)
	return nil
}
