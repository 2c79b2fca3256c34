package raftlog

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/stavedb/stave/internal/base/latency"
)

// writeLimit is how long a write may take on a fast disk before it is reported as stalled. If the
// limit were much higher, a leader that cannot write would stay in place for too long.
const writeLimit = 2 * time.Second

// maxSyncsPerWrite is the maximum number of serial fsyncs in one write. The maximum is reached when
// an append waits for a segment rotation. The stall timer allows for this many fsyncs at the
// measured latency. Otherwise, a consistently slow disk would be reported as stalled in every
// election, even though it can commit entries.
const maxSyncsPerWrite = 8

// Fault describes a disk fault that prevents the stores from writing.
type Fault struct {
	// Op is the operation that is hung or failing.
	Op Op
	// Err is the operation's error, or nil if the operation is hung; see writeLimit.
	Err error
}

func (f Fault) String() string {
	if f.Err == nil {
		return fmt.Sprintf("%s is stalled", f.Op)
	}
	return fmt.Sprintf("%s: %v", f.Op, f.Err)
}

// health reports disk faults, once when writes start to hang or fail and once when they succeed
// again. It does not log, because the log output may be on the same disk.
type health struct {
	cfg     *Config
	changed chan struct{}    // capacity 1
	syncs   latency.Estimate // latency of one fsync
	writes  latency.Meter    // see Stores.WriteUsage
	mu      struct {
		sync.Mutex
		fault    *Fault
		fatal    error // the first fatal write or read error
		ioErrors int
	}
}

// notify invokes the callbacks until the closing channel is closed.
func (h *health) notify(closing <-chan struct{}) {
	var faulty, fatal bool
	for {
		select {
		case <-h.changed:
		case <-closing:
			return
		}

		h.mu.Lock()
		fault := h.mu.fault
		err := h.mu.fatal
		h.mu.Unlock()
		if faulty != (fault != nil) {
			faulty = fault != nil
			h.cfg.OnFault(fault)
		}
		if err != nil && !fatal {
			fatal = true
			h.cfg.OnFatal(err)
		}
	}
}

// update changes the state and wakes the goroutine that invokes the callbacks.
func (h *health) update(change func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	change()
	select {
	case h.changed <- struct{}{}:
	default:
	}
}

// watch starts the stall timer for a write. The write is reported as stalled unless the returned
// function is called before the timer fires.
func (h *health) watch(op Op) (stop func()) {
	finished := false
	start := time.Now()
	if op == OpAppend || op == OpSet {
		h.writes.Start()
	}
	t := time.AfterFunc(max(writeLimit, maxSyncsPerWrite*h.syncs.Get()), func() {
		h.update(func() {
			if !finished { // the write may have completed just as the timer fired
				h.mu.fault = &Fault{Op: op}
			}
		})
	})

	return func() {
		switch op {
		case OpAppend:
			h.syncs.Add(time.Since(start))
			h.writes.Stop()
		case OpSet:
			h.syncs.Add(time.Since(start) / 2) // this operation performs two serial fsyncs; see stableFile
			h.writes.Stop()
		default: // other operations perform a varying number of fsyncs
		}
		if !t.Stop() {
			h.update(func() { finished = true })
		}
	}
}

// recordSuccess clears the current fault after a successful write.
func (h *health) recordSuccess() {
	h.mu.Lock()
	faulty := h.mu.fault != nil
	h.mu.Unlock()
	if faulty {
		h.update(func() { h.mu.fault = nil })
	}
}

// transientErrors are the errors that can resolve on their own and do not corrupt stored data: a
// full or read-only disk, and too many open files in the process or system.
var transientErrors = []error{syscall.ENOSPC, syscall.EDQUOT, syscall.EROFS, syscall.EMFILE, syscall.ENFILE}

// recordFailure records a failed write and reports whether the write may be retried. Transient
// errors are always retried. An I/O error or unknown error is retried once during the lifetime of
// the stores. A write that fails because of corruption is never retried.
func (h *health) recordFailure(op Op, err error) (retry bool) {
	h.update(func() {
		if errors.Is(err, ErrCorrupt) {
			return
		}
		h.mu.fault = &Fault{Op: op, Err: err}
		retry = slices.ContainsFunc(transientErrors, func(e error) bool { return errors.Is(err, e) })
		if !retry {
			h.mu.ioErrors++
			retry = h.mu.ioErrors == 1
		}
	})

	if !retry {
		h.setFatal(fmt.Errorf("%s: %w", op, err))
	}
	return retry
}

// setFatal records a fatal error, after which calls from hashicorp/raft block until Close.
func (h *health) setFatal(err error) {
	h.update(func() {
		if h.mu.fatal == nil {
			h.mu.fatal = err
		}
	})
}
