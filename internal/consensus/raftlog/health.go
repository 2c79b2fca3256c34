package raftlog

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/stavedb/stave/internal/latency"
)

// writeLimit is how long one write may take on a fast disk before it is reported as stalled.
// A limit of many seconds would leave a cluster with a leader that cannot write.
const writeLimit = 2 * time.Second

// maxSyncsPerWrite is the maximum number of serial fsyncs that one write needs: an append that
// waits for a segment rotation. A disk that is consistently slow gets time for that many. Otherwise
// it could commit entries, but would count as stalled in every election.
const maxSyncsPerWrite = 8

// Fault is the disk fault that keeps the stores from writing.
type Fault struct {
	// Op is the operation that hangs or fails.
	Op Op
	// Err is the error of the operation; nil while it hangs; see writeLimit.
	Err error
}

func (f Fault) String() string {
	if f.Err == nil {
		return fmt.Sprintf("%s hangs", f.Op)
	}
	return fmt.Sprintf("%s: %v", f.Op, f.Err)
}

// health reports disk faults: once when writes begin to hang or fail, and once when they
// succeed again. It logs nothing, because the log may be on the same disk.
type health struct {
	cfg     *Config
	changed chan struct{}    // cap 1
	syncs   latency.Estimate // of one fsync
	mu      struct {
		sync.Mutex
		fault    *Fault
		ended    error // the error that ended all writes, or a read by raft
		ioErrors int
	}
}

// notify calls the callbacks until closing.
func (h *health) notify(closing <-chan struct{}) {
	var faulty, ended bool
	for {
		select {
		case <-h.changed:
		case <-closing:
			return
		}
		h.mu.Lock()
		fault, err := h.mu.fault, h.mu.ended
		h.mu.Unlock()
		if faulty != (fault != nil) {
			faulty = fault != nil
			h.cfg.OnFault(fault)
		}
		if err != nil && !ended {
			ended = true
			h.cfg.OnFatal(err)
		}
	}
}

// update changes the state and wakes notify.
func (h *health) update(change func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	change()
	select {
	case h.changed <- struct{}{}:
	default:
	}
}

// watch reports a write as stalled unless it is stopped in time, and measures it.
func (h *health) watch(op Op) (stop func()) {
	over, start := false, time.Now()
	t := time.AfterFunc(max(writeLimit, maxSyncsPerWrite*h.syncs.Get()), func() {
		h.update(func() {
			if !over { // else the write ended while the timer fired
				h.mu.fault = &Fault{Op: op}
			}
		})
	})
	return func() {
		switch op {
		case OpAppend:
			h.syncs.Add(time.Since(start))
		case OpSet:
			h.syncs.Add(time.Since(start) / 2) // see stableFile
		default: // the number of fsyncs varies
		}
		if !t.Stop() {
			h.update(func() { over = true })
		}
	}
}

// recordSuccess records a write that succeeded.
func (h *health) recordSuccess() {
	h.mu.Lock()
	faulty := h.mu.fault != nil
	h.mu.Unlock()
	if faulty {
		h.update(func() { h.mu.fault = nil })
	}
}

// passing are the errors that can end by themselves and do not damage stored data: a
// disk that is full or read-only, and a process or machine with too many open files.
var passing = []error{syscall.ENOSPC, syscall.EDQUOT, syscall.EROFS, syscall.EMFILE, syscall.ENFILE}

// recordFailure records a failed write, and reports whether it may be tried again: always after
// one of the passing errors, once in the life of the stores after an I/O error or an
// unknown error, and never after damage.
func (h *health) recordFailure(op Op, err error) (retry bool) {
	h.update(func() {
		if errors.Is(err, ErrCorrupt) {
			return
		}
		h.mu.fault = &Fault{Op: op, Err: err}
		retry = slices.ContainsFunc(passing, func(e error) bool { return errors.Is(err, e) })
		if !retry {
			h.mu.ioErrors++
			retry = h.mu.ioErrors == 1
		}
	})
	if !retry {
		h.end(fmt.Errorf("%s: %w", op, err))
	}
	return retry
}

// end records the error after which calls of raft block until Close.
func (h *health) end(err error) {
	h.update(func() {
		if h.mu.ended == nil {
			h.mu.ended = err
		}
	})
}
