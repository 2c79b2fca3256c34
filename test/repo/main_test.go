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
	"testing"

	"github.com/stavedb/stave/internal/testing/testkit"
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

// parseSources parses the Go files below the working directory, whatever their module or build tags.
func parseSources(t *testing.T, fset *token.FileSet) []sourceFile {
	t.Helper()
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

		syntax, err := parser.ParseFile(fset, name, nil, parser.ParseComments|parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		files = append(files, sourceFile{path: name, syntax: syntax})
		return nil
	})
	testkit.NoError(t, err)
	return files
}

func mayContainSources(dir string) bool {
	base := path.Base(dir)
	hidden := dir != "." && strings.HasPrefix(base, ".")
	buildOutput := dir == "bin" || dir == "dist"
	return !hidden && !buildOutput && base != "testdata"
}
