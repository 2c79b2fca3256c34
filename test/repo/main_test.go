// Package repo checks the imports and documents of the repository.
package repo

import "testing"

// chdirRoot changes to the root of the repository for the duration of a test. Doing this in
// TestMain would hide the directory change from the go command, which would then reuse cached
// results after files are modified.
func chdirRoot(t *testing.T) {
	t.Helper()
	t.Chdir("../..")
}
