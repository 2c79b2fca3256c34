package command

import "testing"

// A table cell shows the whole string and escapes any terminal control characters.
func TestOneLine(t *testing.T) {
	for in, want := range map[string]string{
		"dt=2026-12-17 é 表":          "dt=2026-12-17 é 表",
		"a\nb\tc\r":                  `a\nb\tc\r`,
		"\x1b[2J\x1b]0;title\a":      `\x1b[2J\x1b]0;title\a`,
		"it's \\ as it is\u202egnp.": `it's \ as it is\u202egnp.`,
	} {
		if got := OneLine(in); got != want {
			t.Errorf("oneLine(%q) = %q, want %q", in, got, want)
		}
	}
}
