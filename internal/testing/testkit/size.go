package testkit

import (
	"flag"
	"os"
	"strings"
	"testing"
)

const fullEnv = "STAVE_FULL_TESTS"

// Slow skips the test in a plain "go test". Use it for a test that takes more than about 0.2 s, unless it is the only
// end-to-end test of a feature. The test still runs in a full run, which STAVE_FULL_TESTS=1 selects, with -run, and
// with a flag of its package such as -update.
//
// Call Slow and QuickOrFull only in the body of a Test or Fuzz function, because that is how
// tools/fulltests.sh finds the tests.
func Slow(t testing.TB) {
	t.Helper()
	if !isFullRun() && !isTargetedRun() {
		t.Skip("run it with -run, 'make check' or " + fullEnv + "=1")
	}
}

// QuickOrFull returns full in a full run, and quick otherwise.
func QuickOrFull[T any](quick, full T) T {
	if isFullRun() {
		return full
	}
	return quick
}

func isFullRun() bool { return os.Getenv(fullEnv) != "" }

// isTargetedRun reports whether the command line selects tests, or has a flag that is not one of package testing.
func isTargetedRun() bool {
	isTargeted := false
	flag.Visit(func(f *flag.Flag) {
		if f.Name == "test.run" || !strings.HasPrefix(f.Name, "test.") {
			isTargeted = true
		}
	})
	return isTargeted
}
