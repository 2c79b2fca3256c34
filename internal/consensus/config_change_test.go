package consensus

import (
	"errors"
	"syscall"
	"testing"
)

// hashicorp/raft passes on log store errors, and the store may have written the entry before it
// failed.
func TestConfigChangeError_StoreErrorIsUnknown(t *testing.T) {
	if err := configChangeError(syscall.EIO, "add n4"); !errors.Is(err, ErrOutcomeUnknown) {
		t.Errorf("got %v, want ErrOutcomeUnknown", err)
	}
}
