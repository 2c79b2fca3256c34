package raftnode

import (
	"sync"
	"time"

	"github.com/stavedb/stave/catalog/state"
)

const (
	// slowScan is the duration above which the result of a scan for violations is reused.
	slowScan = 50 * time.Millisecond
	// scanPause is how long it is reused, as a multiple of the scan's duration.
	scanPause = 20
)

// violationScanner limits the CPU time that status requests and metrics spend on the placement goals. A
// state remembers its own violations, but a busy cluster has a new state for every request.
type violationScanner struct {
	mu         sync.Mutex // held during a scan, so that only one runs at a time
	last       []state.Violation
	reuseUntil time.Time
}

func (v *violationScanner) scan(s *state.State) []state.Violation {
	v.mu.Lock()
	defer v.mu.Unlock()

	start := time.Now()
	if start.Before(v.reuseUntil) {
		return v.last
	}

	v.last = s.Violations()
	if took := time.Since(start); took > slowScan {
		v.reuseUntil = time.Now().Add(scanPause * took)
	}
	return v.last
}

// Violations returns the result of [state.State.Violations] for a recent state of this node. After a scan
// that took more than 50 ms, it returns the same result for 20 times as long as the scan took.
func (m *Monitor) Violations(s *state.State) []state.Violation { return m.violations.scan(s) }
