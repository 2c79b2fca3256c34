package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stavedb/stave/internal/testing/testkit"
)

const (
	// mutantEnv names the mutant that is active in a process of a mutantBuild, and in its children.
	mutantEnv = "STAVE_MUTANT"
	// noMutant is the value of mutantEnv that runs the original code.
	noMutant = ""
	// selectorSource is a file that is added to each package that has a mutant.
	selectorSource = "package %s\n\nimport \"os\"\n\nvar activeMutant = os.Getenv(%q)\n"
)

// mutantBuild builds programs that contain all mutants, so that each package is compiled only once. A mutated
// function starts with a branch to its mutated copy, which is taken if mutantEnv names the mutant. See Untch, Offutt
// and Harrold, "Mutation Analysis Using Mutant Schemata" (1993).
type mutantBuild struct {
	dir     string
	overlay string // the file for the flag -overlay
}

// newMutantBuild writes the changed sources to a temporary directory. It compiles nothing yet.
func newMutantBuild(t *testing.T, mutants []mutant) *mutantBuild {
	t.Helper()
	byFile := map[string][]mutant{}
	for _, m := range mutants {
		path := testkit.Must(filepath.Abs(filepath.Join(rootDir, m.file)))(t)
		byFile[path] = append(byFile[path], m)
	}

	sources := map[string][]byte{}
	for path, ofFile := range byFile {
		file := testkit.Must(parseSource(path))(t)
		sources[path] = testkit.Must(file.withMutants(ofFile))(t)

		selector := filepath.Join(filepath.Dir(path), "active_mutant.go")
		sources[selector] = fmt.Appendf(nil, selectorSource, file.syntax.Name.Name, mutantEnv)
	}

	b := &mutantBuild{dir: t.TempDir()}
	b.writeOverlay(t, sources)
	return b
}

func (b *mutantBuild) writeOverlay(t *testing.T, sources map[string][]byte) {
	t.Helper()
	replacements := map[string]string{}
	for path, source := range sources {
		replacement := filepath.Join(b.dir, fmt.Sprint(len(replacements), "-", filepath.Base(path)))
		testkit.NoError(t, os.WriteFile(replacement, source, 0o644))
		replacements[path] = replacement
	}

	text := testkit.Must(json.Marshal(map[string]any{"Replace": replacements}))(t)
	b.overlay = filepath.Join(b.dir, "overlay.json")
	testkit.NoError(t, os.WriteFile(b.overlay, text, 0o644))
}

// chaos returns a command that runs stave-chaos in virtual time, with one mutant active.
func (b *mutantBuild) chaos(ctx context.Context, t *testing.T, mutant string, args ...string) *exec.Cmd {
	t.Helper()
	program := b.buildOnce(t, "stave-chaos", "cmd/stave-chaos", "build")
	cmd := exec.CommandContext(ctx, program, append(args, "--net=sim", "--fail-fast", "--report", t.TempDir())...)
	cmd.Env = append(cmd.Environ(), mutantEnv+"="+mutant)
	return cmd
}

// test returns a command that runs the tests of a package whose names start with prefix, with one mutant active.
func (b *mutantBuild) test(t *testing.T, mutant, pkg, prefix string) *exec.Cmd {
	t.Helper()
	program := b.buildOnce(t, pkg+".test", pkg, "test", "-c", "-vet=off")
	cmd := exec.CommandContext(t.Context(), program, "-test.failfast", "-test.timeout=10m", "-test.run=^"+prefix)
	cmd.Dir = filepath.Join(rootDir, pkg)
	cmd.Env = append(cmd.Environ(), mutantEnv+"="+mutant)
	return cmd
}

func (b *mutantBuild) buildOnce(t *testing.T, name, pkg string, command ...string) string {
	t.Helper()
	path := filepath.Join(b.dir, "bin", name)
	if _, err := os.Stat(path); err == nil {
		return path
	}

	args := append(command, "-overlay", b.overlay, "-o", path, "./"+pkg)
	build := exec.CommandContext(t.Context(), "go", args...)
	build.Dir = rootDir
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build %s with all mutants: %v\n%s", name, err, out)
	}
	return path
}

// source is a parsed Go file.
type source struct {
	text   []byte
	syntax *ast.File
}

func parseSource(path string) (source, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return source{}, err
	}

	syntax, err := parser.ParseFile(token.NewFileSet(), path, text, parser.SkipObjectResolution)
	return source{text: text, syntax: syntax}, err
}

func (s source) offset(pos token.Pos) int { return int(pos - s.syntax.FileStart) }

// withMutants returns the text of the file with a branch for each mutant.
func (s source) withMutants(mutants []mutant) ([]byte, error) {
	branches := map[*ast.FuncDecl]string{}
	for _, m := range mutants {
		function, body, err := s.mutate(m)
		if err != nil {
			return nil, fmt.Errorf("mutant %s: %w", m.name, err)
		}
		branches[function] += s.branch(m, function, body)
	}

	// An insertion moves the code after it, so start at the end.
	text := slices.Clone(s.text)
	for _, declaration := range slices.Backward(s.syntax.Decls) {
		if function, ok := declaration.(*ast.FuncDecl); ok && branches[function] != "" {
			text = slices.Insert(text, s.offset(function.Body.Lbrace)+1, []byte(branches[function])...)
		}
	}
	return text, nil
}

// mutate returns the function that a mutant changes, and its changed body.
func (s source) mutate(m mutant) (function *ast.FuncDecl, body string, err error) {
	if n := bytes.Count(s.text, []byte(m.old)); n != 1 {
		return nil, "", fmt.Errorf("the old code occurs %d times in %s, want once", n, m.file)
	}
	start := bytes.Index(s.text, []byte(m.old))
	end := start + len(m.old)

	for _, declaration := range s.syntax.Decls {
		function, ok := declaration.(*ast.FuncDecl)
		if !ok || function.Body == nil {
			continue
		}

		bodyStart := s.offset(function.Body.Pos())
		bodyEnd := s.offset(function.Body.End())
		if bodyStart <= start && end <= bodyEnd {
			return function, string(s.text[bodyStart:start]) + m.new + string(s.text[end:bodyEnd]), nil
		}
	}
	return nil, "", fmt.Errorf("the old code is not within the body of one function of %s", m.file)
}

// branch returns a statement that runs the mutated body instead of the function's own. The body becomes a function
// literal, so that it has its own labels and named results.
func (s source) branch(m mutant, function *ast.FuncDecl, body string) string {
	call := fmt.Sprintf("func() %s()\nreturn", body)
	if results := function.Type.Results; results != nil {
		call = fmt.Sprintf("return func() %s %s()", s.text[s.offset(results.Pos()):s.offset(results.End())], body)
	}
	return fmt.Sprintf("\nif activeMutant == %q {\n%s\n}\n", m.name, call)
}
