package watch

import (
	"errors"
	"fmt"

	"github.com/stavedb/stave/catalog"
)

// ErrClosed is returned by Next and Subscribe when the subscription or the
// history was closed.
var ErrClosed = errors.New("watch: closed")

// SlowError is returned when a reader falls so far behind that its next matching event is no
// longer retained. Subscription.Err also returns it when the reader's lag exceeds Config.MaxPending.
//
// The subscription has neither delivered nor skipped any event after revision Last. If Last is at
// least Oldest-1, a new subscription from Last resumes without a gap. Otherwise, the caller must
// read the current state. SlowError wraps catalog.ErrCompacted.
type SlowError struct {
	// Last is the revision up to which everything was delivered.
	Last catalog.Revision
	// Oldest is the first revision that can still be delivered.
	Oldest catalog.Revision
}

// Error implements the error interface.
func (e *SlowError) Error() string {
	return fmt.Sprintf("%s: the reader is too slow, at revision %d; the oldest retained revision is %d",
		catalog.ErrCompacted, e.Last, e.Oldest)
}

// Unwrap returns catalog.ErrCompacted.
func (e *SlowError) Unwrap() error { return catalog.ErrCompacted }
