package fsm

import (
	"fmt"
	"strings"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
)

// After each scanSlice of work, an audit pauses for scanPause, so that it does not keep commands waiting
// for a CPU. Snapshots are not paced: they are shorter and more frequent, and spreading them out delays
// more commands than it spares.
const (
	scanSlice = time.Millisecond
	scanPause = 4 * time.Millisecond
)

// InvariantError reports that a state violates an invariant, because of a bug or faulty memory.
type InvariantError struct {
	Revision catalog.Revision
	// Cause lists the violations, one per line.
	Cause error
}

// Error implements the error interface. It names only the first violation.
func (e *InvariantError) Error() string {
	first, _, _ := strings.Cut(e.Cause.Error(), "\n")
	return fmt.Sprintf("the state at revision %d violates an invariant: %s", e.Revision, first)
}

// Unwrap returns the cause.
func (e *InvariantError) Unwrap() error { return e.Cause }

// Violation returns a violation that was found by Audit, by Verify, or in the rows that an entry changed.
// It returns nil if there is none, or if a later state has passed Audit. A violation does not stop the
// FSM: every node would stop at the same entry, and nobody could read the data.
func (f *FSM) Violation() *InvariantError { return f.violation.Load() }

// Audit checks all invariants of the published state, and updates Violation. It takes seconds for a
// large state, and is safe for concurrent use.
func (f *FSM) Audit() {
	known := f.violation.Load()
	st := f.State()
	check := func() error { return st.CheckPaced(f.newPacer()) }
	if f.scan(st, check) == nil {
		f.violation.CompareAndSwap(known, nil) // one that was found meanwhile may be in a later state
	}
}

// Verify returns an *InvariantError, and updates Violation, if a snapshot of st could not be loaded. It
// is faster than Audit, and is safe for concurrent use.
func (f *FSM) Verify(st *state.State) error { return f.scan(st, st.CheckRows) }

// scan runs a check of st, and records its violations.
func (f *FSM) scan(st *state.State, check func() error) (err error) {
	defer func() {
		if v := recover(); v != nil { // nothing can be assumed about a corrupt state
			err = f.recordViolation(st, fmt.Errorf("the check panicked: %v", v))
		}
	}()

	return f.recordViolation(st, check())
}

// newPacer returns a function that a scan must call frequently, and that pauses when it is time to.
//
//nolint:forbidigo // the clock only paces the scan, which changes no state
func (f *FSM) newPacer() func() {
	resumed := time.Now()
	return func() {
		if time.Since(resumed) < scanSlice {
			return
		}
		select {
		case <-time.After(scanPause):
		case <-f.closed:
		}
		resumed = time.Now()
	}
}

// recordViolation records and wraps the error of a check of st. It returns nil if cause is nil.
func (f *FSM) recordViolation(st *state.State, cause error) error {
	if cause == nil {
		return nil
	}
	e := &InvariantError{Revision: st.Revision(), Cause: cause}
	f.violation.Store(e)
	return e
}
