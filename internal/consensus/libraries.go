package consensus

import (
	"path"
	"reflect"
	"runtime"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
)

// LibrarySources returns, by module path, the directories from which the Raft libraries were
// compiled. The paths use forward slashes.
func LibrarySources() map[string]string {
	return map[string]string{
		"github.com/hashicorp/raft":     sourceDir(raft.NewRaft),
		"github.com/hashicorp/raft-wal": sourceDir(wal.Open),
	}
}

// sourceDir returns the directory of the file that defines a function.
func sourceDir(function any) string {
	entry := reflect.ValueOf(function).Pointer()
	file, _ := runtime.FuncForPC(entry).FileLine(entry)
	return path.Dir(file)
}
