package repo

import (
	"io/fs"
	"os"
	"regexp"
	"strings"
	"testing"
)

// Every system in docs/internals/systems.md lists its code and a test.
func TestSystems_HaveTests(t *testing.T) {
	chdirRoot(t)
	page, err := os.ReadFile("docs/internals/systems.md")
	if err != nil {
		t.Fatal(err)
	}

	named := regexp.MustCompile(`\bTest\w+`)
	rows := 0
	for line := range strings.Lines(string(page)) {
		if !strings.HasPrefix(line, "| ") || strings.HasPrefix(line, "| ---") || strings.HasPrefix(line, "| system |") {
			continue
		}
		rows++
		cells := strings.Split(strings.Trim(strings.TrimSpace(line), "|"), "|")
		if len(cells) != 3 || strings.TrimSpace(cells[0]) == "" || strings.TrimSpace(cells[1]) == "" ||
			!named.MatchString(cells[2]) {
			t.Errorf("a cell is missing or empty: %s", line)
		}
	}

	if rows == 0 {
		t.Error("the page has no systems")
	}
}

// Every test that the documentation mentions exists.
func TestPages_NamedTestsExist(t *testing.T) {
	chdirRoot(t)
	exists := declaredTests(t)
	name := regexp.MustCompile(`\bTest[A-Z]\w*`)
	named := 0
	for _, file := range markdownFiles(t) {
		page, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, test := range name.FindAllString(string(page), -1) {
			named++
			if !exists[test] {
				t.Errorf("%s: test %s does not exist", file, test)
			}
		}
	}

	if named == 0 {
		t.Error("no page mentions a test")
	}
}

// declaredTests returns the names of all tests of the repository.
func declaredTests(t *testing.T) map[string]bool {
	t.Helper()
	exists := map[string]bool{}
	declared := regexp.MustCompile(`(?m)^func (Test\w+)\(`)
	err := fs.WalkDir(os.DirFS("."), ".", func(name string, _ fs.DirEntry, err error) error {
		hasTests := strings.HasSuffix(name, "_test.go") || strings.HasPrefix(name, "stavetest/")
		if err != nil || !hasTests {
			return err
		}
		src, err := os.ReadFile(name)
		for _, m := range declared.FindAllSubmatch(src, -1) {
			exists[string(m[1])] = true
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return exists
}
