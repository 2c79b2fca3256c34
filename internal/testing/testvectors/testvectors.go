// Package testvectors reads the results in testdata/vectors, which were recorded from Fluss.
package testvectors

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"
)

// Rows returns the rows of the file with the given name, which has no extension.
func Rows[T any](t *testing.T, name string) []T {
	t.Helper()
	var file struct {
		Count int `json:"count"`
		Rows  []T `json:"rows"`
	}
	Read(t, name, &file)
	if len(file.Rows) == 0 || len(file.Rows) != file.Count {
		t.Fatalf("%s has %d rows but declares %d", name, len(file.Rows), file.Count)
	}
	return file.Rows
}

// Read decodes the whole file with the given name.
func Read(t *testing.T, name string, into any) {
	t.Helper()
	raw, err := os.ReadFile(filepath.Join(moduleRoot(t), "testdata", "vectors", name+".json"))
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(raw, into); err != nil {
		t.Fatalf("%s: %v", name, err)
	}
}

// moduleRoot returns the nearest directory above the test's own that has a go.mod file.
func moduleRoot(t *testing.T) string {
	t.Helper()
	dir, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}

	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return dir
		}
	}
	t.Fatal("the test does not run inside a module")
	return ""
}
