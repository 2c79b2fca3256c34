// Package testsize keeps "go test ./..." quick by leaving exhaustive and slow tests to "make
// test-full", which is part of "make check". To run one of them, set STAVE_FULL_TESTS=1.
//
// Use this package only in the body of a Test or Fuzz function, because that is how
// tools/fulltests.sh finds the tests.
package testsize

import (
	"os"
	"testing"
)

const fullEnv = "STAVE_FULL_TESTS"

// FullOnly skips the test unless this is a full run.
func FullOnly(t testing.TB) {
	t.Helper()
	if Pick(true, false) {
		t.Skip("run it with 'make test-full' or " + fullEnv + "=1")
	}
}

// Pick returns full in a full run, and quick otherwise.
func Pick[T any](quick, full T) T {
	if os.Getenv(fullEnv) == "" {
		return quick
	}
	return full
}
