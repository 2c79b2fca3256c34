package repo

import (
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave/internal/base/healthcode"
)

func TestHealthCodes_AreDocumented(t *testing.T) {
	chdirRoot(t)
	severities := map[string]healthcode.Severity{
		"Problem": healthcode.Problem, "Condition": healthcode.Problem, "Advice": healthcode.Advice,
	}

	page := readFile(t, "docs/reference/health.md")
	critical := regexp.MustCompile(`(?s)is \*critical\*.*?\.`).FindString(page)

	documented := map[string]healthcode.Severity{}
	codesByAction := map[string]string{}
	var severity healthcode.Severity
	for line := range strings.Lines(page) {
		cells := strings.Split(strings.Trim(line, "| \n"), " | ")
		if len(cells) != 3 || cells[0] == "---" {
			continue
		}
		if ofTable, isHeader := severities[cells[0]]; isHeader {
			severity = ofTable
			continue
		}

		code := cells[0]
		action := cells[2]
		if other := codesByAction[action]; other != "" {
			t.Errorf("%s and %s have the same action; merge them", other, code)
		}
		codesByAction[action] = code
		documented[code] = severity
		if regexp.MustCompile(`\b` + code + `\b`).MatchString(critical) {
			documented[code] = healthcode.Critical
		}
	}

	if diff := cmp.Diff(healthcode.Table, documented); diff != "" {
		t.Errorf("the codes differ (-healthcode.Table +health.md):\n%s", diff)
	}
}

func TestHealthCodes_AreInTable(t *testing.T) {
	chdirRoot(t)
	source := readFile(t, "internal/base/healthcode/healthcode.go")
	for _, constant := range regexp.MustCompile(`= "([A-Z_]+)"`).FindAllStringSubmatch(source, -1) {
		if code := constant[1]; healthcode.Table[code] == "" {
			t.Errorf("%s is missing from healthcode.Table", code)
		}
	}
}
