// Package repo checks the imports and documents of the repository.
package repo

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"strings"
	"sync"
	"testing"
)

// chdirRoot changes the working directory to the repository root for the duration of a test. Doing
// this in TestMain would hide the change from the go command, which would then reuse cached test
// results after files are modified.
func chdirRoot(t *testing.T) {
	t.Helper()
	t.Chdir("../..")
}

// sourceFile is a parsed Go file.
type sourceFile struct {
	path   string // relative to the repository root, with slashes
	syntax *ast.File
}

func (f sourceFile) dir() string { return path.Dir(f.path) }

func (f sourceFile) isTest() bool { return strings.HasSuffix(f.path, "_test.go") }

// sourcePositions has the positions of the files that parseSources returns.
var sourcePositions = token.NewFileSet()

// parseSources parses the Go files of the repository, whatever their module or build tags. Call chdirRoot first.
// The tests share the result, and must not change it.
var parseSources = sync.OnceValues(func() ([]sourceFile, error) {
	var files []sourceFile
	err := fs.WalkDir(os.DirFS("."), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() && !mayContainSources(name) {
			return fs.SkipDir
		}
		if entry.IsDir() || path.Ext(name) != ".go" {
			return nil
		}

		syntax, err := parser.ParseFile(sourcePositions, name, nil, parser.ParseComments|parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		files = append(files, sourceFile{path: name, syntax: syntax})
		return nil
	})
	return files, err
})

func mayContainSources(dir string) bool {
	base := path.Base(dir)
	hidden := dir != "." && strings.HasPrefix(base, ".")
	buildOutput := dir == "bin" || dir == "dist"
	return !hidden && !buildOutput && base != "testdata"
}
