package consensus

import (
	"errors"
	"syscall"
	"testing"
)

// Raft returns the error of the log store, which may have written the entry before it failed.
func TestConfigured_StoreErrorIsUnknown(t *testing.T) {
	if err := configured(syscall.EIO, "add n4"); !errors.Is(err, ErrOutcomeUnknown) {
		t.Errorf("got %v, want ErrOutcomeUnknown", err)
	}
}
