package testkit

import (
	"context"
	"testing"
	"time"
)

// Patience is how long a test in real time waits for something that must happen. It replaces the default
// timeouts of Stave, which a busy machine can exceed. It only costs time when a test fails.
const Patience = time.Minute

// Context returns a context that expires after Patience, or when the test finishes. A client does not apply
// its default timeout to a call that has a deadline.
func Context(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), Patience)
	t.Cleanup(cancel)
	return ctx
}
