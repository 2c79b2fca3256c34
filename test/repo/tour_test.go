package repo

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

// Every function that docs/internals/tour.md mentions exists in the stated file.
func TestTour_NamesExist(t *testing.T) {
	chdirRoot(t)
	page, err := os.ReadFile("docs/internals/tour.md")
	if err != nil {
		t.Fatal(err)
	}

	rows := regexp.MustCompile(`(?m)^\| .* \| (\S+\.go) \| (\w+) \|$`).FindAllStringSubmatch(string(page), -1)
	if len(rows) == 0 {
		t.Fatal("the page has no rows")
	}

	for _, row := range rows {
		src, err := os.ReadFile(row[1])
		if err != nil {
			t.Error(err)
		} else if !regexp.MustCompile(`(?m)^func (\([^)]*\) )?` + row[2] + `[(\[]`).Match(src) {
			t.Errorf("%s has no function %s", row[1], row[2])
		}
	}

	if n := strings.Count(string(page), ".go |"); n != len(rows) {
		t.Errorf("only %d of the %d rows that mention a file have the expected format", len(rows), n)
	}
}
