package cli

import (
	"strings"
	"testing"

	"google.golang.org/grpc/codes"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
)

// A table cell shows the whole string and escapes any terminal control characters.
func TestOneLine(t *testing.T) {
	for in, want := range map[string]string{
		"dt=2026-12-17 é 表":          "dt=2026-12-17 é 表",
		"a\nb\tc\r":                  `a\nb\tc\r`,
		"\x1b[2J\x1b]0;title\a":      `\x1b[2J\x1b]0;title\a`,
		"it's \\ as it is\u202egnp.": `it's \ as it is\u202egnp.`,
	} {
		if got := oneLine(in); got != want {
			t.Errorf("oneLine(%q) = %q, want %q", in, got, want)
		}
	}
}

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

// If the connection is lost during a restore, the error reports whether the state may have changed.
func TestRestoreOutcome(t *testing.T) {
	broken := &api.RPCError{Status: codes.Unavailable, Message: "connection reset"}
	for whole, want := range map[bool]catalog.Code{false: catalog.ErrUnavailable, true: catalog.ErrOutcomeUnknown} {
		if got := api.CodeOf(restoreOutcome(broken, whole)); got != want {
			t.Errorf("restoreOutcome(whole=%t) code = %s, want %s", whole, got, want)
		}
	}
	if got := api.CodeOf(restoreOutcome(catalog.ErrBusy, true)); got != catalog.ErrBusy {
		t.Errorf("restoreOutcome changed the node's error code to %s, want it unchanged", got)
	}
}
