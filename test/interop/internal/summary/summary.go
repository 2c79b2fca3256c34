// Package summary collects one row per result for the table that "make suite NAME=interop" prints at the end. The
// packages run in separate processes, so the rows are appended to the file named by STAVE_INTEROP_SUMMARY.
// Nothing is recorded if that variable is not set.
package summary

import (
	"errors"
	"fmt"
	"os"
	"testing"
)

// Add records Stave's result for a check, together with the reference result. The reference is
// ZooKeeper or a library.
func Add(t testing.TB, check string, stave, reference any) {
	t.Helper()
	name := os.Getenv("STAVE_INTEROP_SUMMARY")
	if name == "" {
		return
	}

	f, err := os.OpenFile(name, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644)
	if err != nil {
		t.Errorf("record the result: %v", err)
		return
	}

	_, err = fmt.Fprintf(f, "| %s | %v | %v |\n", check, stave, reference)
	err = errors.Join(err, f.Close())
	if err != nil {
		t.Errorf("record the result: %v", err)
	}
}

// Verdict arranges to record whether the test passed when the test finishes.
func Verdict(t testing.TB, check string) {
	t.Cleanup(func() {
		if t.Failed() {
			Add(t, check, "FAILED", "")
		} else if !t.Skipped() {
			Add(t, check, "passed", "")
		}
	})
}
