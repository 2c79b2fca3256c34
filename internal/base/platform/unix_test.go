//go:build linux || darwin

package platform

import (
	"errors"
	"os"
	"syscall"
	"testing"
)

func TestTryLock_DistinguishesContentionFromFailure(t *testing.T) {
	dir := t.TempDir()
	var f *os.File
	for _, want := range []bool{true, false} {
		var err error
		f, err = os.Open(dir)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		if got, err := TryLock(f); got != want || err != nil {
			t.Errorf("TryLock() = %t, %v; want %t, nil", got, err, want)
		}
	}

	f.Close()
	if got, err := TryLock(f); got || !errors.Is(err, syscall.EBADF) {
		t.Errorf("TryLock() of a closed file = %t, %v; want false, EBADF", got, err)
	}
}
