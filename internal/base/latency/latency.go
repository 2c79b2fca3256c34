// Package latency estimates how long a recurring operation takes, for timeouts that adapt to
// slow disks and links. It also limits how long a batch waits for more callers.
package latency

import (
	"sync"
	"time"
)

// Estimate is the smaller of the last two samples. It tracks a sustained increase after two
// samples, but ignores a single outlier such as an operation that hung for an hour. A moving
// average would stay inflated for a long time after such an outlier.
//
// The zero value is an estimate of 0. An Estimate is safe for concurrent use.
type Estimate struct {
	mu             sync.Mutex
	previous, last time.Duration
}

// Add records a sample.
func (e *Estimate) Add(sample time.Duration) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.previous = e.last
	e.last = sample
}

// Get returns the estimate.
func (e *Estimate) Get() time.Duration {
	e.mu.Lock()
	defer e.mu.Unlock()
	return min(e.previous, e.last)
}

// Last returns the last sample.
func (e *Estimate) Last() time.Duration {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.last
}
