package command

import (
	"testing"

	"github.com/stavedb/stave/catalog"
)

func TestParseIncarnation(t *testing.T) {
	for _, i := range []catalog.Incarnation{{}, {Number: 1_764_500_000_000, Random: 1<<64 - 1}, {Number: 1}, {Random: 1}} {
		if got, err := parseIncarnation(Incarnation(i).String()); err != nil || got != i {
			t.Errorf("parseIncarnation() = %v, %v, want %v", got, err, i)
		}
	}
	for _, s := range []string{
		"1", "1-", "-1", "1-2", "01-0000000000000002", "1-000000000000000A", "1-0000000000000002 ",
	} {
		if got, err := parseIncarnation(s); err == nil {
			t.Errorf("parseIncarnation(%q) = %v, want an error", s, got)
		}
	}
}
