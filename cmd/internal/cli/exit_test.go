package cli

import (
	"strings"
	"testing"
)

// Messages are escaped too, because they may contain a column name that another user chose.
func TestOneLine_Messages(t *testing.T) {
	t.Parallel()
	r, _ := newDev(t, 1)
	column := "a\x1b]0;title\a"
	r.must(t, "database", "create", "d")
	r.must(t, "table", "create", "d.t", "--column", column+" STRING", "--partition-key", column)
	r.must(t, "table", "create", "d.keyed", "--column", column+" INT", "--primary-key", column)
	for _, line := range [][]string{
		{"partition", "create", "d.t", "x=1"},
		{"route", "d.keyed", "--row", `{"a\u001b]0;title\u0007":1}`, "--explain"},
	} {
		o := r.run(t.Context(), line...)
		if text := o.out + o.errs; !strings.Contains(text, `a\x1b]0;title\a`) || strings.ContainsAny(text, "\x1b\a") {
			t.Errorf("%s: %q", line, text)
		}
	}
}
