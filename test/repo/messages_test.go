package repo

import (
	"go/scanner"
	"go/token"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// An application that embeds Stave has none of the binary's flags, so only the CLI may mention them.
func TestLibraries_DoNotNameFlags(t *testing.T) {
	chdirRoot(t)
	flag := regexp.MustCompile(`[ ('"]--[a-z]`)
	for dir := range allowedImports {
		files, err := filepath.Glob(filepath.Join(dir, "*.go"))
		if err != nil {
			t.Fatal(err)
		}

		for _, name := range files {
			if strings.HasSuffix(name, "_test.go") {
				continue
			}
			var s scanner.Scanner
			text := readFile(t, name)
			s.Init(token.NewFileSet().AddFile(name, -1, len(text)), []byte(text), nil, 0)
			for _, tok, literal := s.Scan(); tok != token.EOF; _, tok, literal = s.Scan() {
				if tok == token.STRING && flag.MatchString(literal) {
					t.Errorf("%s: %s names a command-line flag", name, literal)
				}
			}
		}
	}
}
