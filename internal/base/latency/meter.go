package latency

import (
	"sync"
	"time"
)

// Meter measures how busy a resource is that performs one operation at a time. Unlike an Estimate, it
// notices an operation that never finishes. The zero value is idle. A Meter is safe for concurrent use.
type Meter struct {
	mu       sync.Mutex
	finished Usage
	since    time.Time // when the current operation started, or zero
}

// Usage is the reading of a Meter, or the difference between two readings.
type Usage struct {
	// Busy includes the current operation, but Operations does not.
	Busy       time.Duration
	Operations int64
	// Latest is the duration of the current or the previous operation, whichever is longer.
	Latest time.Duration
}

// Sub returns the usage since an earlier reading.
func (u Usage) Sub(earlier Usage) Usage {
	return Usage{Busy: u.Busy - earlier.Busy, Operations: u.Operations - earlier.Operations, Latest: u.Latest}
}

// Start records the start of an operation.
func (m *Meter) Start() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.since = time.Now()
}

// Stop records the end of the current operation.
func (m *Meter) Stop() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.finished.Latest = time.Since(m.since)
	m.finished.Busy += m.finished.Latest
	m.finished.Operations++
	m.since = time.Time{}
}

// Read returns the usage so far.
func (m *Meter) Read() Usage {
	m.mu.Lock()
	defer m.mu.Unlock()
	usage := m.finished
	if !m.since.IsZero() {
		current := time.Since(m.since)
		usage.Busy += current
		usage.Latest = max(usage.Latest, current)
	}
	return usage
}
