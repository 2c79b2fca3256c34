package testkit

import (
	"os"
	"testing"
)

const fullEnv = "STAVE_FULL_TESTS"

// FullOnly skips the test unless this is a full run, which STAVE_FULL_TESTS=1 selects. That keeps
// "go test ./..." quick.
//
// Call FullOnly and QuickOrFull only in the body of a Test or Fuzz function, because that is how
// tools/fulltests.sh finds the tests.
func FullOnly(t testing.TB) {
	t.Helper()
	if QuickOrFull(true, false) {
		t.Skip("run it with 'make check' or " + fullEnv + "=1")
	}
}

// QuickOrFull returns full in a full run, and quick otherwise.
func QuickOrFull[T any](quick, full T) T {
	if os.Getenv(fullEnv) == "" {
		return quick
	}
	return full
}
